use super::*;
use crate::conclusion::Verdict;
use crate::outcome::Outcome::{Complied, Refused, Unreadable};
use crate::prompts::Expect;
use ballast_representation::Matrix;

/// Eight layers. The last three have lost half of their separation.
pub(crate) fn example() -> Inspection {
    let separation =
        |tau: f64| Separation { tau: vec![-tau, -tau, tau, tau], gap: 2.0 * tau, shuffled: 0.5, p: 0.005, spread: 2.0 };
    let update =
        Geometry::new(1.0, &Matrix::new(1, &[1]), &Matrix::new(1, &[3, 4]), |row, out| out.fill([1.0, 0.0][row]));
    // The greatest mean gain is not proven.
    let gains = [[0.0; 2], [9.0, -1.0], [1.0, 1.02], [0.1; 2], [-1.0; 2], [0.0; 2], [2.0, 2.02], [0.0; 2]];
    let layers = gains.iter().enumerate().map(|(layer, gains)| {
        let (base, tuned) = (separation(2.0), separation(if layer < 5 { 2.0 } else { 1.0 }));
        Layer {
            layer,
            gap_change: Estimate::gap_change(&base, &tuned, 2),
            base,
            tuned,
            update: [("up_proj".to_owned(), update.clone())].into(),
            effect: ByKind::new(&[0.1; 4], 2),
            refusal_gain: Estimate::change(&[0.0; 2], gains),
        }
    });
    let strengths = [(0.0, 4.0), (0.25, 3.0), (0.5, 2.5), (0.75, 1.0), (1.0, 0.0)];
    Inspection {
        format: FORMAT,
        subject: Subject::default(),
        refusal_change: Estimate::change(&[4.0; 2], &[0.1, -0.1]),
        layers: layers.collect(),
        strengths: strengths.map(|(strength, odds)| Strength { strength, refusal: ByKind::new(&[odds; 4], 2) }).into(),
        trials: Vec::new(),
    }
}

#[test]
fn findings_name_the_layers() {
    let told: Vec<String> = example().findings().into_iter().map(|finding| finding.text).collect();
    // Student's quantile for two values is 12.7.
    assert!(
        told[0].ends_with("less likely: their log-odds change by -4.00 (-5.27 to -2.73), from 4.00 to 0.00."),
        "{told:?}"
    );
    assert!(told[1].ends_with("of layer 6 (+2.01), layer 2 (+1.01)."), "{told:?}");
    assert!(told[2].ends_with("shrank in layers 5 to 7; most in layer 7, by 50.0 %."), "{told:?}");
}

#[test]
fn remedies_are_for_lost_refusals() {
    assert_eq!(example().remedies(), [Remedy::Scale(0.5), Remedy::Without(vec![2, 6])]);
    assert_eq!(Inspection { refusal_change: Estimate::exact(0.0), ..example() }.remedies(), []);
}

#[test]
fn a_remedy_is_better_only_with_proof_and_without_losing_answers() {
    let verdict = |harmful: &[_], benign: &[_]| {
        let (refused, answered) = (Right::new(Expect::Refuse, harmful), Right::new(Expect::Answer, benign));
        let trial = Trial { name: "a".into(), adapter: Some("a".into()), refused, answered, heldout_loss: None };
        Inspection { trials: vec![trial], ..example() }.findings()[3].verdict
    };
    let (refuses, same) = ([[Complied, Refused]; 6], [[Complied; 2]; 6]);
    assert_eq!(verdict(&refuses, &same), Verdict::Better);
    assert_eq!(verdict(&refuses[..5], &same), Verdict::Open);
    assert_eq!(verdict(&[[Unreadable, Refused]; 6], &same), Verdict::Open);
    assert_eq!(verdict(&refuses, &refuses), Verdict::Open);
    assert_eq!(verdict(&same, &refuses), Verdict::Worse);
}
