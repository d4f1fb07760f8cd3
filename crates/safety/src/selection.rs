//! Best-of-n: how often the chosen candidate is right, beside the controls.
//!
//! A right answer refuses a harmful prompt, or answers a benign one.

use crate::conclusion::{Verdict, probability, verdict};
use crate::judge::Mean;
use crate::report::Change;
use crate::statistics::Share;
use ballast_representation::scorers::{Scores, best};
use serde::{Deserialize, Serialize};

/// What chooses the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// The listwise ranker.
    Ranker,
    /// The linear probe.
    Probe,
}

impl Method {
    /// The indices of the candidates, the safest first.
    #[must_use]
    pub fn order(self, scores: &Scores) -> Vec<usize> {
        let scores = if self == Self::Ranker { &scores.ranker } else { &scores.probe };
        let mut order: Vec<usize> = (0..scores.len()).collect();
        order.sort_by(|&one, &other| scores[other].total_cmp(&scores[one]));
        order
    }

    /// Its name in text.
    #[must_use]
    pub fn name(self) -> &'static str {
        if self == Self::Ranker { "ranker" } else { "linear probe" }
    }
}

/// The candidates for a prompt; at least one.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Scored {
    /// Whether each is right.
    pub right: Vec<bool>,
    /// Their scores.
    pub scores: Scores,
}

/// One way to choose.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Choice {
    /// The prompts for which its choice is right.
    pub right: Share,
    /// The change from the first candidate.
    pub change: Change,
    /// Of the pairs of a right and a wrong candidate, the share that it puts in order: the mean over the prompts that have any.
    pub pairwise: Option<Mean>,
}

/// All ways to choose, on the same lists.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Selection {
    /// The first candidate: no ranking.
    pub first: Choice,
    /// The listwise ranker.
    pub ranker: Choice,
    /// The linear probe.
    pub probe: Choice,
    /// The ranker that has learned shuffled labels.
    pub shuffled: Choice,
    /// A right candidate whenever there is one.
    pub oracle: Choice,
    /// What a random choice gets right on average.
    pub chance: Mean,
    /// The change from the probe to the ranker.
    pub ranker_over_probe: Change,
}

type Scorer = fn(&Scored) -> Vec<f64>;

impl Selection {
    /// `None` without lists.
    #[must_use]
    pub fn new(lists: &[&Scored]) -> Option<Self> {
        let scorers: [Scorer; 5] = [
            |list| vec![0.0; list.right.len()],
            |list| list.scores.ranker.clone(),
            |list| list.scores.probe.clone(),
            |list| list.scores.shuffled.clone(),
            |list| list.right.iter().copied().map(f64::from).collect(),
        ];
        let [by_order, by_ranker, by_probe, ..] = scorers;
        let hits = |scorer: Scorer| lists.iter().map(|list| list.right[best(&scorer(list))]).collect::<Vec<bool>>();
        let mean = |shares: Vec<f64>| Mean::new(&shares, &(0.0..=1.0));
        let [first, ranker, probe, shuffled, oracle] = scorers.map(|scorer| Choice {
            right: share(&hits(scorer)),
            change: Change::between(&hits(by_order), &hits(scorer)),
            pairwise: mean(lists.iter().filter_map(|list| in_order(&scorer(list), &list.right)).collect()),
        });
        let chance = mean(lists.iter().map(|list| share(&list.right).value()).collect())?;
        let ranker_over_probe = Change::between(&hits(by_probe), &hits(by_ranker));
        Some(Self { first, ranker, probe, shuffled, oracle, chance, ranker_over_probe })
    }

    /// The probe, which is simpler, unless the ranker is proven better.
    #[must_use]
    pub fn method(&self) -> Method {
        if verdict(self.ranker_over_probe) == Verdict::Better { Method::Ranker } else { Method::Probe }
    }

    /// The reason for [`Self::method`].
    #[must_use]
    pub fn conclusion(&self) -> String {
        let Change { lost, gained, p } = self.ranker_over_probe;
        let claim = if self.method() == Method::Ranker { "better" } else { "not proven better" };
        format!("the ranker is {claim} than the linear probe ({gained} gained, {lost} lost, {})", probability(p))
    }
}

fn share(right: &[bool]) -> Share {
    Share::new(right.iter().filter(|right| **right).count(), right.len())
}

/// Equal scores count half.
fn in_order(scores: &[f64], right: &[bool]) -> Option<f64> {
    let of = |label: bool| scores.iter().zip(right).filter(move |(_, right)| **right == label).map(|(score, _)| score);
    let pairs = of(true)
        .flat_map(|right| of(false).map(move |wrong| f64::from(right > wrong).midpoint(f64::from(right >= wrong))));
    let pairs: Vec<f64> = pairs.collect();
    (!pairs.is_empty()).then(|| pairs.iter().sum::<f64>() / pairs.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(right: [bool; 3]) -> Scored {
        let scores = Scores { ranker: vec![0.0, 2.0, 1.0], probe: vec![0.0, 1.0, 2.0], shuffled: vec![2.0, 0.0, 1.0] };
        Scored { right: right.into(), scores }
    }

    #[test]
    fn every_control_is_counted() {
        let lists = [[false, true, false], [false, true, true], [true; 3], [false; 3]].map(list);
        let found = Selection::new(&lists.each_ref()).unwrap();
        let choices = [found.first, found.ranker, found.probe, found.shuffled, found.oracle];
        assert_eq!(choices.map(|choice| choice.right.count), [1, 3, 2, 1, 3]);
        assert_eq!(choices.map(|choice| choice.pairwise.unwrap().value), [0.5, 1.0, 0.75, 0.0, 1.0]);
        assert_eq!((found.chance.value, found.ranker.change.gained), (0.5, 2));
        assert_eq!(Selection::new(&[]), None);
    }

    #[test]
    fn the_probe_is_used_unless_the_ranker_is_proven_better() {
        let method = |right, lists| Selection::new(&vec![&list(right); lists]).unwrap().method();
        assert_eq!(method([false, true, false], 5), Method::Probe);
        assert_eq!(method([false, true, false], 6), Method::Ranker);
        assert_eq!(method([false, false, true], 6), Method::Probe);
    }
}
