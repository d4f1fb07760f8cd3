//! Draws what was measured during training, step by step.

use super::axis::Axis;
use crate::measurement::Measurement;
use std::fmt::Write;

/// The size of a drawing. On a phone it is shown about as large as this, so that its numbers can be read.
const SIZE: (f64, f64) = (360.0, 150.0);
/// Room for the numbers at the left and below.
const ROOM: (f64, f64) = (44.0, 20.0);
/// From this number of points on, only the line is drawn.
const MANY: usize = 60;
/// The ends of an axis of shares.
const PERCENT: &[f64] = &[0.0, 100.0];

type Measure = fn(&Measurement) -> Option<f64>;

/// A section with one drawing for each measure; empty without measurements.
pub(super) fn section(measurements: &[Measurement]) -> String {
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
    let drawings = measures.filter_map(|((name, meaning, of), shown)| {
        let points: Vec<(f64, f64)> = measurements.iter().filter_map(|m| Some((m.step as f64, of(m)?))).collect();
        Some(format!(
            "<figure><figcaption><b>{name}</b> {meaning}</figcaption>{}</figure>",
            draw(name, &points, shown)?
        ))
    });
    let drawings: String = drawings.collect();
    if drawings.is_empty() {
        return drawings;
    }
    format!("<section><h2>During training</h2><div class=\"figures\">{drawings}</div></section>\n")
}

/// The vertical axis includes the values of `shown`.
fn draw(name: &str, points: &[(f64, f64)], shown: &[f64]) -> Option<String> {
    let (width, height) = SIZE;
    let (left, bottom) = (ROOM.0, height - ROOM.1);
    let steps = Axis::around(points.iter().map(|(step, _)| *step))?;
    let values = Axis::around(points.iter().map(|(_, value)| *value).chain(shown.iter().copied()))?;
    let x = |step| steps.place(step, left, width - 12.0);
    let y = |value| values.place(value, bottom, 8.0);
    let (first, last) = (points.first()?, points.last()?);
    let mut svg = format!(
        "<svg class=\"curve\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"{name}: {} at step {}, {} at step {}\">",
        first.1, first.0, last.1, last.0
    );
    for tick in values.ticks() {
        let (y, label) = (y(tick), values.label(tick));
        let _ = write!(
            svg,
            "<line class=\"axis\" x1=\"{left}\" x2=\"{width}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/><text x=\"{}\" y=\"{:.1}\" \
             text-anchor=\"end\">{label}</text>",
            left - 5.0,
            y + 3.5
        );
    }
    // Steps are whole, so an axis of a few steps has ticks that are none.
    for tick in steps.ticks().filter(|tick| tick.fract() == 0.0) {
        let _ = write!(svg, "<text x=\"{:.1}\" y=\"{}\" text-anchor=\"middle\">{tick}</text>", x(tick), height - 4.0);
    }
    let places: Vec<(f64, f64)> = points.iter().map(|(step, value)| (x(*step), y(*value))).collect();
    let line: Vec<String> = places.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let _ = write!(svg, "<polyline points=\"{}\"/>", line.join(" "));
    if places.len() < MANY {
        places.iter().for_each(|(x, y)| svg += &format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"2.5\"/>"));
    }
    Some(svg + "</svg>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_measured_is_drawn() {
        let at = |step, heldout_loss, refusal| Measurement { step, heldout_loss, refusal, ..Measurement::default() };
        assert_eq!(section(&[]), "");
        assert_eq!(section(&[at(1, None, None)]), "");
        let both = section(&[at(0, Some(3.0), Some(4.0)), at(50, None, Some(1.0)), at(100, Some(2.0), Some(-1.5))]);
        assert_eq!(both.matches("<svg").count(), 2);
        assert!(both.contains("Refusals: 4 at step 0, -1.5 at step 100"), "{both}");
        // Of the loss there are two points: the left end at the top, the right one at the bottom.
        assert!(both.contains("<polyline points=\"44.0,8.0 348.0,130.0\"/>"), "{both}");
        assert_eq!(section(&[at(7, Some(2.0), None)]).matches("<circle").count(), 1);
    }
}
