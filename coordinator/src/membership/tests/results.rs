//! Tests in which the state after another step than the last one becomes the result.

use super::*;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::v1::StateSource;

/// A run with two workers after its last step, the fourth, with checkpoints of steps 2 and 4.
fn trained(evaluate: bool) -> Run {
    let mut run = Run::training(Settings { total_steps: 4, selects: true, evaluate, ..settings(2) });
    for step in 1..=4 {
        run.commit(step);
        if step % 2 == 0 {
            run.feed(Event::CheckpointSaved { step });
        }
    }
    assert_eq!(run.last.last(), Some(&Effect::ChooseResult), "{:?}", run.last);
    run
}

/// Both workers return, and the ledger records the result.
fn return_to(run: &mut Run, step: u64) {
    let left = Generation::new(1, 1);
    run.back(1, left, 4);
    run.back(2, left, 4);
    assert!(run.last.contains(&Effect::Conclude { step }), "{:?}", run.last);
    run.feed(Event::Rewound { to: step });
}

#[test]
fn an_earlier_state_is_loaded_and_evaluated() {
    let mut run = trained(true);
    run.feed(Event::ResultChosen { step: 2, failure: None });
    assert_eq!(*run.state.phase(), Phase::Gathering);
    return_to(&mut run, 2);
    for (_, formed) in run.formed() {
        assert_eq!((formed.start_step, formed.state_source()), (2, StateSource::Checkpoint));
    }
    assert_eq!((run.formed().len(), run.state.phase()), (2, &Phase::Evaluating));
    // A worker that returns with a later state must load the result too.
    run.feed(Event::Disconnected { worker: 2 });
    run.feed(Event::EvaluationFinished);
    assert_eq!((run.outcome().exit_code, run.state.committed()), (exit::DONE, 2));
}

#[test]
fn a_worker_with_a_later_state_starts_from_the_result() {
    let mut run = trained(true);
    run.feed(Event::ResultChosen { step: 2, failure: None });
    run.feed(Event::Disconnected { worker: 2 });
    run.back(1, Generation::new(1, 1), 4);
    run.feed(Event::Rewound { to: 2 });
    let late = run.join("back");
    run.ready_with(late, held(Generation::new(1, 1), 4, 4));
    assert_eq!((run.state.phase(), run.state.committed()), (&Phase::Evaluating, 2));
}

#[test]
fn the_last_state_is_the_result_without_a_detour() {
    let mut run = trained(false);
    run.feed(Event::ResultChosen { step: 4, failure: None });
    assert_eq!((run.outcome().exit_code, run.state.committed()), (exit::DONE, 4));
}

#[test]
fn an_unsafe_end_has_its_own_exit_code_but_not_for_workers() {
    let mut run = trained(false);
    run.feed(Event::ResultChosen { step: 2, failure: Some(Failure::new(ErrorCode::SafetyFloor, "too low")) });
    return_to(&mut run, 2);
    let outcome = run.outcome().clone();
    assert_eq!((outcome.exit_code, outcome.reason.as_str()), (3, "too low; the result is the checkpoint of step 2"));
    assert_eq!(outcome.goodbye().exit_code, 0);
}

#[test]
fn training_ends_early_after_a_step_that_was_not_sent() {
    let mut run = Run::training(Settings { total_steps: 9, selects: true, ..settings(1) });
    run.commit(1);
    let last = run.state.horizon() + 1;
    run.feed(Event::TrainingEnded { reason: "enough".into() });
    assert_eq!(run.state.boundary(), (last, true));
    for step in 2..=last {
        run.commit(step);
    }
    run.feed(Event::CheckpointSaved { step: last });
    assert_eq!(run.last.last(), Some(&Effect::ChooseResult));
    run.feed(Event::TrainingEnded { reason: "again".into() });
    assert_eq!(run.state.end_step(), last);
}
