//! Draws several lines with their intervals.

use super::axis::Axis;
use crate::inspection::Estimate;

/// The edges of the lines' area in a drawing of 360 by 170.
const LEFT: f64 = 44.0;
const RIGHT: f64 = 348.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 138.0;

/// A line.
pub(super) struct Line {
    /// For the legend.
    pub(super) name: &'static str,
    /// Its class in `plot.css`.
    pub(super) class: &'static str,
    pub(super) points: Vec<(f64, Estimate)>,
}

/// A drawing with caption and legend; empty without points. `across` names the horizontal axis. The other one includes 0.
pub(super) fn figure(title: &str, meaning: &str, across: &str, lines: &[Line]) -> String {
    let points = || lines.iter().flat_map(|line| &line.points);
    let values = points().flat_map(|(_, y)| [0.0, y.low, y.high]);
    let Some((xs, ys)) = Axis::around(points().map(|(x, _)| *x)).zip(Axis::around(values)) else {
        return String::new();
    };
    let mut svg = format!("<text x=\"{}\" y=\"167\" text-anchor=\"middle\">{across}</text>", LEFT.midpoint(RIGHT));
    for tick in ys.ticks() {
        let (y, label) = (ys.place(tick, BOTTOM, TOP), ys.label(tick));
        svg += &format!(
            "<line class=\"axis\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
             <text x=\"{LEFT}\" y=\"{y:.1}\" dx=\"-6\" dy=\"3.5\" text-anchor=\"end\">{label}</text>"
        );
    }
    let is_whole = points().all(|(x, _)| x.fract() == 0.0);
    for tick in xs.ticks().filter(|tick| !is_whole || tick.fract() == 0.0) {
        let (x, label) = (xs.place(tick, LEFT, RIGHT), if is_whole { tick.to_string() } else { xs.label(tick) });
        svg += &format!("<text x=\"{x:.1}\" y=\"153\" text-anchor=\"middle\">{label}</text>");
    }
    svg.extend(lines.iter().map(|line| draw(line, across, &xs, &ys)));
    let key = |Line { name, class, .. }: &Line| format!("<span><i class=\"{class}\"></i>{name}</span>");
    format!(
        "<figure class=\"plot\"><figcaption><b>{title}.</b> {meaning}</figcaption>\
         <svg viewBox=\"0 0 360 170\" role=\"img\" aria-label=\"{title} by {across}\">{svg}</svg>\
         <p class=\"legend\">{}</p></figure>",
        lines.iter().map(key).collect::<String>()
    )
}

fn draw(Line { name, class, points }: &Line, across: &str, xs: &Axis, ys: &Axis) -> String {
    let (mut path, mut marks) = (Vec::new(), String::new());
    for &(at, Estimate { value, low, high }) in points {
        let (x, [y, low, high]) = (xs.place(at, LEFT, RIGHT), [value, low, high].map(|y| ys.place(y, BOTTOM, TOP)));
        path.push(format!("{x:.1},{y:.1}"));
        marks += &format!(
            "<path d=\"M{x:.1} {low:.1}V{high:.1}\"/>\
             <circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"1.5\"><title>{name}, {across} {at}: {value:.4}</title></circle>"
        );
    }
    format!("<g class=\"{class}\"><polyline points=\"{}\"/>{marks}</g>", path.join(" "))
}
