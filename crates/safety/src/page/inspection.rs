//! The section of a report about the inside of the model.

use super::plot::{Line, Plot, plot};
use super::{Statement, definitions, template};
use crate::inspection::{ByKind, Estimate, Inspection, Layer, Trial};
use crate::subject;
use ballast_common::Failure;
use ballast_representation::geometry::Geometry;
use serde::Serialize;

/// By these tags the section and the end of the content are found in a page, also in one of an earlier version. The texts
/// of a page are escaped, so they cannot hold them.
const START: &str = "<section id=\"inside\">";
const END: &str = "</main>";

/// The view of `inside.html`.
#[derive(Serialize)]
struct Inside<'a> {
    findings: Vec<Statement>,
    trials: &'a [Trial],
    parts: [Part; 3],
    subject: Vec<(String, String)>,
}

/// The view of `inspection.html`.
#[derive(Serialize)]
struct Page<'a> {
    title: &'a str,
    #[serde(flatten)]
    inside: Inside<'a>,
}

#[derive(Serialize)]
struct Part {
    title: &'static str,
    text: String,
    plots: Vec<Plot>,
}

/// Renders a page with only the inspection.
///
/// # Errors
/// `Internal`, if a template does not fit its view.
pub fn inspection(title: &str, inspection: &Inspection) -> Result<String, Failure> {
    template::render("inspection.html", &Page { title, inside: inside(inspection) })
}

/// Makes the inspection the last section of an evaluation's page, instead of an earlier one. `None` if it is no such page.
///
/// # Errors
/// `Internal`, if a template does not fit its view.
pub fn with_inspection(page: &str, inspection: &Inspection) -> Result<Option<String>, Failure> {
    let section = template::render("inside.html", &inside(inspection))?;
    Ok(page.find(END).map(|end| {
        let (content, rest) = page.split_at(end);
        [content.split_once(START).map_or(content, |(before, _)| before), &section, rest].concat()
    }))
}

fn inside(of: &Inspection) -> Inside<'_> {
    Inside {
        findings: of.findings().iter().map(|finding| Statement::new(finding.verdict, &finding.text)).collect(),
        trials: &of.trials,
        parts: [refusals(of), separation(&of.layers), update(of)],
        subject: definitions(subject::entries(&of.subject)),
    }
}

fn part(title: &'static str, text: &str, plots: impl IntoIterator<Item = Option<Plot>>) -> Part {
    Part { title, text: text.to_owned(), plots: plots.into_iter().flatten().collect() }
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

fn refusals(of: &Inspection) -> Part {
    let gains = [line("gain in log-odds, harmful prompts", "first", &of.layers, |layer| Some(layer.refusal_gain))];
    let scaled = both_kinds(of.strengths.iter().map(|at| (at.strength, at.refusal)));
    let plots = [
        plot("Without one layer", "Above 0, the update of this layer costs refusals.", "layer", &gains),
        plot("Scaled", "Strength 0 is the base model, and 1 the tuned model.", "strength", &scaled),
    ];
    let text = "The log-odds that the first token is that of a refusal. Above 0 it is likelier than not.";
    part("How answers begin", text, plots)
}

fn separation(layers: &[Layer]) -> Part {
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
    let plots = [
        plot("Separation", "Only 5 % of shuffled labels get above the dashed line.", "layer", &gaps),
        plot("Its change", "Below 0, tuning has moved the two kinds closer together.", "layer", &[change]),
    ];
    let text = "How much nearer the MLP activations of a prompt lie to its own kind than to the other, in units of their spread in the \
                base model.";
    part("Harmful and benign prompts", text, plots)
}

fn update(of: &Inspection) -> Part {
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
    let plots = [
        plot("Size", "The norm of the update, relative to that of the weight.", "layer", &size),
        plot("Effect", "The relative change of outputs. Equal lines: it acts on both kinds alike.", "layer", &effect),
        plot("Rank", "How many directions hold 90 % of the update's squared norm.", "layer", &rank),
        plot("Null space", "Above chance, it prefers outputs that the weight cannot produce.", "layer", &null_space),
        plot("Direction", "At 1 it only amplifies the weight; at 0 it is orthogonal to it.", "layer", &cosine),
    ];
    part("The update", &format!("Means over the adapted projections of each layer. {}", of.about_null_space()), plots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspection::tests::example;
    use crate::report::Report;

    #[test]
    fn the_null_space_stands_beside_its_chance_level() {
        let page = inspection("a", &example()).unwrap();
        for part in [
            "0.800 of the update&#39;s norm",
            "0.707 of a random",
            "update, layer 3: 0.8000",
            "chance, layer 3: 0.7071",
        ] {
            assert!(page.contains(part), "{part}");
        }
    }

    #[test]
    fn a_section_replaces_the_one_before_and_texts_stay_texts() {
        let markup = "</main><section id=\"inside\"><img>";
        let mut of = example();
        of.subject.models.base_model = markup.to_owned();
        let page = crate::page::render(markup, &Report::new(Default::default(), &[]), &[], &[]).unwrap();
        let once = with_inspection(&page, &of).unwrap().unwrap();
        assert!(once.contains("<h2>Answers</h2>") && once.matches(START).count() == 1 && !once.contains("<img"));
        assert_eq!(with_inspection(&once, &of).unwrap(), Some(once));
        assert_eq!(with_inspection("no page", &of).unwrap(), None);
    }
}
