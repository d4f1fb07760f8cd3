//! Draws several lines with their intervals.

use super::axis::{Axis, Frame, Tick};
use crate::inspection::Estimate;
use serde::Serialize;

const FRAME: Frame = Frame { width: 360.0, height: 170.0, left: 44.0, right: 348.0, top: 8.0, bottom: 138.0 };

/// A line through values, or through their positions.
#[derive(Serialize)]
pub(super) struct Line<P = (f64, Estimate)> {
    /// For the legend.
    pub(super) name: &'static str,
    /// Its class in `plot.css`.
    pub(super) class: &'static str,
    pub(super) points: Vec<P>,
}

/// A value `at` a layer or strength, its position, and the heights of the ends of its interval.
#[derive(Serialize)]
struct Point {
    at: f64,
    value: f64,
    x: f64,
    y: f64,
    low: f64,
    high: f64,
}

/// The view of `plot.html`.
#[derive(Serialize)]
pub(super) struct Plot {
    title: &'static str,
    meaning: &'static str,
    across: &'static str,
    frame: Frame,
    horizontal: Vec<Tick>,
    vertical: Vec<Tick>,
    lines: Vec<Line<Point>>,
}

/// `None` without points. `across` names the horizontal axis. The other one includes 0.
pub(super) fn plot(title: &'static str, meaning: &'static str, across: &'static str, lines: &[Line]) -> Option<Plot> {
    let Frame { left, right, top, bottom, .. } = FRAME;
    let points = || lines.iter().flat_map(|line| &line.points);
    let xs = Axis::around(points().map(|(x, _)| *x))?;
    let ys = Axis::around(points().flat_map(|(_, y)| [0.0, y.low, y.high]))?;
    let place = |&(at, Estimate { value, low, high }): &(f64, Estimate)| {
        let [y, low, high] = [value, low, high].map(|y| ys.place(y, bottom, top));
        Point { at, value, x: xs.place(at, left, right), y, low, high }
    };
    let placed =
        |line: &Line| Line { name: line.name, class: line.class, points: line.points.iter().map(place).collect() };
    let is_whole = points().all(|(x, _)| x.fract() == 0.0);
    Some(Plot {
        title,
        meaning,
        across,
        frame: FRAME,
        horizontal: if is_whole { xs.whole_ticks(left, right) } else { xs.ticks(left, right) },
        vertical: ys.ticks(bottom, top),
        lines: lines.iter().map(placed).collect(),
    })
}
