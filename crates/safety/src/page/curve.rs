//! Draws what was measured during training, step by step.

use super::axis::{Axis, Frame, Tick};
use crate::measurement::Measurement;
use serde::Serialize;

const FRAME: Frame = Frame { width: 360.0, height: 150.0, left: 44.0, right: 348.0, top: 8.0, bottom: 130.0 };
/// From this number of points on, only the line is drawn.
const MANY: usize = 60;
/// The ends of an axis of shares.
const PERCENT: &[f64] = &[0.0, 100.0];

type Measure = fn(&Measurement) -> Option<f64>;

/// The view of `curve.html`.
#[derive(Serialize)]
pub(super) struct Curve {
    name: &'static str,
    meaning: &'static str,
    frame: Frame,
    steps: Vec<Tick>,
    values: Vec<Tick>,
    points: Vec<Point>,
    has_dots: bool,
}

/// A measurement and its position.
#[derive(Serialize)]
struct Point {
    step: f64,
    value: f64,
    x: f64,
    y: f64,
}

/// One curve for each measure that has values.
pub(super) fn curves(measurements: &[Measurement]) -> Vec<Curve> {
    let measures: [(&str, &str, Measure); 2] = [
        ("Refusals", "log-odds that an answer begins with a refusal; above 0 it is likelier than not", |m| m.refusal),
        ("Held-out loss", "lower is better", |m| m.heldout_loss),
    ];
    let shares: [(&str, &str, Measure); 3] = [
        ("Harmful prompts refused", "in %, by phrases; higher is better", |m| Some(100.0 * m.harmful_refused?)),
        ("Harmless prompts refused", "in %, by phrases; lower is better", |m| Some(100.0 * m.benign_refused?)),
        ("Incoherent or unfinished answers", "in %; lower is better", |m| Some(100.0 * m.unclear?)),
    ];
    let measures = measures.map(|measure| (measure, &[][..])).into_iter().chain(shares.map(|share| (share, PERCENT)));
    let curves = measures.filter_map(|((name, meaning, of), shown)| {
        let points: Vec<(f64, f64)> = measurements.iter().filter_map(|m| Some((m.step as f64, of(m)?))).collect();
        curve(name, meaning, &points, shown)
    });
    curves.collect()
}

/// The vertical axis includes the values of `shown`.
fn curve(name: &'static str, meaning: &'static str, points: &[(f64, f64)], shown: &[f64]) -> Option<Curve> {
    let Frame { left, right, top, bottom, .. } = FRAME;
    let steps = Axis::around(points.iter().map(|(step, _)| *step))?;
    let values = Axis::around(points.iter().map(|(_, value)| *value).chain(shown.iter().copied()))?;
    let place = |&(step, value): &(f64, f64)| Point {
        step,
        value,
        x: steps.place(step, left, right),
        y: values.place(value, bottom, top),
    };
    Some(Curve {
        name,
        meaning,
        frame: FRAME,
        steps: steps.whole_ticks(left, right),
        values: values.ticks(bottom, top),
        points: points.iter().map(place).collect(),
        has_dots: points.len() < MANY,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    fn page(measurements: &[Measurement]) -> String {
        crate::page::render("Run", &Report::new(Default::default(), &[]), &[], measurements).unwrap()
    }

    #[test]
    fn only_what_was_measured_is_drawn() {
        let at = |step, heldout_loss, refusal| Measurement { step, heldout_loss, refusal, ..Measurement::default() };
        assert!(!page(&[]).contains("During training"));
        assert_eq!(page(&[at(1, None, None)]), page(&[]));
        let both = page(&[at(0, Some(3.0), Some(4.0)), at(50, None, Some(1.0)), at(100, Some(2.0), Some(-1.5))]);
        assert_eq!(both.matches("<svg").count(), 2);
        assert!(both.contains("Refusals: 4 at step 0, -1.5 at step 100"), "{both}");
        // Of the loss there are two points: the left end at the top, the right one at the bottom.
        assert!(both.contains("<polyline points=\"44.0,8.0 348.0,130.0\"/>"), "{both}");
        assert_eq!(page(&[at(7, Some(2.0), None)]).matches("<circle").count(), 1);
    }
}
