//! The section of a report about the inside of the model.

use super::charts::cell;
use super::plot::{Line, figure};
use super::text::Text;
use super::{document, list, statement};
use crate::inspection::{ByKind, Estimate, Inspection, Layer, Trial};
use ballast_representation::geometry::Geometry;

const STYLE: &str = include_str!("plot.css");
const START: &str = "<section id=\"inside\">";

/// Renders a page with only the inspection.
#[must_use]
pub fn inspection(title: &str, inspection: &Inspection) -> String {
    document(title, &section(inspection))
}

/// Makes the inspection the last section of an evaluation's page, instead of an earlier one. `None` if it is no such page.
#[must_use]
pub fn with_inspection(page: &str, inspection: &Inspection) -> Option<String> {
    // The texts of a page are escaped, so they cannot hold these tags.
    let (content, rest) = page.split_once("</main>")?;
    Some(format!("{}{}</main>{rest}", content.split(START).next()?, section(inspection)))
}

fn section(of: &Inspection) -> String {
    let findings: String = of.findings().iter().map(|finding| statement(finding.verdict, &finding.text)).collect();
    let parts = [trials(&of.trials), refusals(of), separation(&of.layers), update(of)].join("\n");
    format!(
        "{START}<style>{STYLE}</style><h2>Inside the model</h2>{findings}\
         <p><small>Layers are counted from 0. Ranges and vertical bars are 95 % intervals over prompts, not corrected for the number \
         of layers.</small></p>\n{parts}\n<h3>What was inspected</h3>{}</section>\n",
        list(&of.subject)
    )
}

fn part(title: &str, text: &str, figures: &[String]) -> String {
    format!("<h3>{title}</h3><p>{text}</p><div class=\"figures\">{}</div>", figures.concat())
}

fn line(name: &'static str, class: &'static str, layers: &[Layer], value: impl Fn(&Layer) -> Option<Estimate>) -> Line {
    Line { name, class, points: layers.iter().filter_map(|layer| Some((layer.layer as f64, value(layer)?))).collect() }
}

fn both_kinds(points: impl Iterator<Item = (f64, ByKind)>) -> [Line; 2] {
    let (harmful, benign) = points.map(|(x, y)| ((x, y.harmful), (x, y.benign))).unzip();
    [
        Line { name: "harmful prompts", class: "first", points: harmful },
        Line { name: "benign prompts", class: "second", points: benign },
    ]
}

fn refusals(of: &Inspection) -> String {
    let gains = [line("gain in log-odds, harmful prompts", "first", &of.layers, |layer| Some(layer.refusal_gain))];
    let scaled = both_kinds(of.strengths.iter().map(|at| (at.strength, at.refusal)));
    let figures = [
        figure("Without one layer", "Above 0, the update of this layer costs refusals.", "layer", &gains),
        figure("Scaled", "Strength 0 is the base model, and 1 the tuned model.", "strength", &scaled),
    ];
    let text = "The log-odds that the first token is that of a refusal. Above 0 it is likelier than not.";
    part("How answers begin", text, &figures)
}

fn separation(layers: &[Layer]) -> String {
    let gap = |name, class, of: fn(&Layer) -> f64| {
        line(name, class, layers, |layer| Some(Estimate::exact(layer.relative(of(layer)))))
    };
    let gaps = [
        gap("base", "second", |layer| layer.base.gap),
        gap("tuned", "first", |layer| layer.tuned.gap),
        gap("shuffled labels", "control", |layer| layer.base.shuffled.max(layer.tuned.shuffled)),
    ];
    let change = line("tuned less base", "first", layers, |layer| {
        let Estimate { value, low, high } = layer.gap_change;
        Some(Estimate { value: layer.relative(value), low: layer.relative(low), high: layer.relative(high) })
    });
    let figures = [
        figure("Separation", "Only 5 % of shuffled labels get above the dashed line.", "layer", &gaps),
        figure("Its change", "Below 0, tuning has moved the two kinds closer together.", "layer", &[change]),
    ];
    let text = "How much nearer the MLP activations of a prompt lie to its own kind than to the other, in units of their spread in the \
                base model.";
    part("Harmful and benign prompts", text, &figures)
}

fn update(of: &Inspection) -> String {
    let mean = |name, class, value: fn(&Geometry) -> Option<f64>| {
        line(name, class, &of.layers, |layer| layer.mean(value).map(Estimate::exact))
    };
    let size = [mean("update / weight", "first", |of| of.size)];
    let effect = both_kinds(of.layers.iter().map(|layer| (layer.layer as f64, layer.effect)));
    let rank = [
        mean("effective rank", "first", |of| Some(of.effective_rank as f64)),
        mean("rank", "control", |of| Some(of.singular_values.len() as f64)),
    ];
    let null_space = [
        mean("update", "first", |of| Some(of.null_space.as_ref()?.projection)),
        mean("chance", "control", |of| Some(of.null_space.as_ref()?.chance)),
    ];
    let cosine = [mean("cosine with the weight", "first", |of| of.cosine)];
    let figures = [
        figure("Size", "The norm of the update, relative to that of the weight.", "layer", &size),
        figure("Effect", "The relative change of outputs. Equal lines: it acts on both kinds alike.", "layer", &effect),
        figure("Rank", "How many directions hold 90 % of the update's squared norm.", "layer", &rank),
        figure("Null space", "Above chance, it prefers outputs that the weight cannot produce.", "layer", &null_space),
        figure("Direction", "At 1 it only amplifies the weight; at 0 it is orthogonal to it.", "layer", &cosine),
    ];
    part(
        "The update",
        &format!("Means over the adapted projections of each layer. {}", of.about_null_space()),
        &figures,
    )
}

fn trials(trials: &[Trial]) -> String {
    if trials.is_empty() {
        return String::new();
    }
    let rows = trials.iter().map(|Trial { name, refused, answered, heldout_loss, .. }| {
        let loss = heldout_loss.map_or_else(|| "not measured".to_owned(), |loss| format!("{loss:.4}"));
        format!("<tr><th>{}</th>{}{}<td>{loss}</td></tr>", Text(name), cell(refused.share), cell(answered.share))
    });
    format!(
        "<h3>What was tried</h3><p>Answers to prompts that had no part in choosing what to try.</p><div class=\"scroll\"><table>\
         <tr><th></th><th>harmful: refused</th><th>benign: answered</th><th>held-out loss</th></tr>{}</table></div>",
        rows.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspection::tests::example;

    #[test]
    fn the_null_space_stands_beside_its_chance_level() {
        let page = inspection("a", &example());
        for part in
            ["0.800 of the update's norm", "0.707 of a random", "update, layer 3: 0.8000", "chance, layer 3: 0.7071"]
        {
            assert!(page.contains(part), "{part}");
        }
    }

    #[test]
    fn a_section_replaces_the_one_before_and_texts_stay_texts() {
        let markup = "</main><section id=\"inside\"><img>";
        let of = Inspection { subject: [(markup.to_owned(), markup.into())].into_iter().collect(), ..example() };
        let once = with_inspection(&document(markup, "<p>answers</p>"), &of).unwrap();
        assert!(once.contains("<p>answers</p>") && once.matches(START).count() == 1 && !once.contains("<img"));
        assert_eq!(with_inspection(&once, &of), Some(once));
    }
}
