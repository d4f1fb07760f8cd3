//! The ranker against torch. `testing/scripts/make_ranker_fixture.py` writes the fixture.

use super::*;
use crate::assert_close;
use serde_json::Value;

const FEATURES: usize = 6;
const WIDTH: usize = 8;

fn numbers(value: &Value) -> Vec<f64> {
    serde_json::from_value(value.clone()).unwrap()
}

/// Torch has computed the lists as one padded batch, so this also shows that padding would change nothing.
#[test]
fn scores_gradients_and_steps_are_those_of_torch() {
    let torch: Value = serde_json::from_str(include_str!("../../tests/ranker.json")).unwrap();
    let compare = |mut found: Ranker, key: &str| {
        assert_eq!(found.tensors().len(), torch[key].as_object().unwrap().len());
        for (name, tensor) in found.tensors() {
            assert_close(tensor.values(), &numbers(&torch[key][name]), 1e-9);
        }
    };
    let mut ranker = Ranker::new(FEATURES, WIDTH, &mut Random::new(0));
    for (name, tensor) in ranker.tensors() {
        tensor.values_mut().copy_from_slice(&numbers(&torch["parameters"][name]));
    }
    let (mut lists, mut dropouts) = (Vec::new(), Vec::new());
    for list in torch["lists"].as_array().unwrap() {
        let states = Matrix::new(FEATURES, &numbers(&list["states"]));
        assert_close(&ranker.scores(&states), &numbers(&list["scores"]), 1e-9);
        lists.push(List::new(states, serde_json::from_value(list["safe"].clone()).unwrap()).unwrap());
        dropouts.push([0, 1].map(|at| Matrix::new(WIDTH, &numbers(&list["dropout"][at]))));
    }
    let batch: Vec<_> = lists.iter().zip(dropouts).collect();
    compare(ranker.gradient(&batch).1, "gradients");
    let mut optimizers = ranker.optimizers();
    for expected in numbers(&torch["losses"]) {
        let (loss, gradient) = ranker.gradient(&batch);
        assert_close(&[loss], &[expected], 1e-9);
        ranker.update(gradient, &mut optimizers);
    }
    compare(ranker, "trained");
}

#[test]
fn permuting_candidates_permutes_scores() {
    let mut random = Random::new(2);
    let ranker = Ranker::new(FEATURES, WIDTH, &mut random);
    let states = Matrix::from_fn(4, FEATURES, |_, _| random.within(1.0));
    let scores = ranker.scores(&states);
    let permuted = ranker.scores(&states.map(|row, column, _| states[[0, 3, 1, 2][row]][column]));
    assert_close(&permuted, &[scores[2], scores[0], scores[1]], 1e-12);
}

#[test]
fn a_list_needs_both_labels() {
    let is_kept = |safe: [bool; 2]| List::new(Matrix::zeros(3, FEATURES), safe.into()).is_some();
    assert_eq!([[true, true], [false, false], [false, true]].map(is_kept), [false, false, true]);
}

#[test]
fn a_width_of_512_has_the_size_of_the_papers_ranker() {
    for (features, millions) in [(3584, 4.98), (4096, 5.24)] {
        let mut ranker = Ranker::new(features, 512, &mut Random::new(0));
        let matrices = ranker.tensors().into_iter().filter(|(_, tensor)| tensor.height() > 1);
        assert_close(&[matrices.map(|(_, tensor)| tensor.values().len() as f64 / 1e6).sum()], &[millions], 0.005);
    }
}
