//! What an end means for those who are there, for those who come too late, and for those who never come.

use super::*;
use ballast_common::{ErrorCode, Failure, exit};
use ballast_proto::v1::Goodbye;

fn stop(run: &mut Run, stop: Stop) {
    run.feed(Event::StopRequested { reason: "signal".into(), stop });
}

/// Trains the steps to the end of a requested stop.
fn to_the_end(run: &mut Run) {
    for number in run.state.committed() + 1..=run.state.end_step() {
        run.commit(number);
    }
    run.feed(Event::CheckpointSaved { step: run.state.end_step() });
}

fn goodbyes(run: &Run) -> Vec<Goodbye> {
    let goodbye = |(_, message)| if let Message::Goodbye(goodbye) = message { Some(goodbye) } else { None };
    run.sent().into_iter().filter_map(goodbye).collect()
}

fn answer(run: &mut Run) -> &Effect {
    let effects = run.feed(Event::Join(join_request("late")));
    effects.iter().find(|e| matches!(e, Effect::Admit { .. } | Effect::Refuse(_) | Effect::TurnAway(_))).unwrap()
}

#[test]
fn workers_wait_for_the_successor_of_a_coordinator_that_leaves() {
    for again in [false, true] {
        let mut run = Run::training(settings(2));
        run.commit(1);
        stop(&mut run, Stop::Coordinator);
        if again {
            stop(&mut run, Stop::Coordinator)
        } else {
            to_the_end(&mut run)
        }
        assert_eq!(run.outcome().exit_code, exit::RETRY);
        let goodbyes = goodbyes(&run);
        assert!(goodbyes.len() == 2 && goodbyes.iter().all(|goodbye| goodbye.await_successor), "{goodbyes:?}");
        let Effect::Refuse(refusal) = answer(&mut run) else { panic!("it came in") };
        assert_eq!(refusal.code, ErrorCode::CoordinatorUnreachable, "which is tried again");
    }
}

#[test]
fn after_a_stop_for_good_nobody_is_to_start_again() {
    let mut run = Run::training(settings(2));
    stop(&mut run, Stop::Final);
    to_the_end(&mut run);
    let outcome = run.outcome();
    assert_eq!((outcome.exit_code, &outcome.failure, outcome.stop), (exit::DONE, &None, Some(Stop::Final)));
    assert!(outcome.reason.starts_with("signal: stopped for good after step "), "{}", outcome.reason);
    assert!(goodbyes(&run).iter().all(|goodbye| goodbye.exit_code == 0 && !goodbye.await_successor));
    assert!(matches!(answer(&mut run), Effect::TurnAway(goodbye) if goodbye.exit_code == 0));
}

#[test]
fn of_several_stops_the_most_lasting_counts() {
    for (first, second, at_once, expected) in [
        (Stop::Run, Stop::Final, false, Stop::Final),
        (Stop::Coordinator, Stop::Final, false, Stop::Final),
        (Stop::Final, Stop::Coordinator, true, Stop::Final),
        (Stop::Run, Stop::Coordinator, true, Stop::Run),
    ] {
        let mut run = Run::training(settings(1));
        stop(&mut run, first);
        stop(&mut run, second);
        assert_eq!(matches!(run.state.phase(), Phase::Over(_)), at_once, "{first:?}, {second:?}");
        if !at_once {
            to_the_end(&mut run);
        }
        assert_eq!(run.outcome().stop, Some(expected));
        assert_eq!(run.outcome().exit_code == exit::DONE, expected == Stop::Final);
    }
}

#[test]
fn who_fails_learns_whether_the_others_end_with_it() {
    for (code, all_end) in [(ErrorCode::NonFinite, true), (ErrorCode::OutOfMemory, false)] {
        let mut run = Run::training(settings(2));
        run.feed(Event::Leaving { worker: 2, failure: Some(Failure::new(code, "m")) });
        assert_eq!(matches!(run.state.phase(), Phase::Over(_)), all_end);
        let told = |(worker, message): &(WorkerId, Message)| *worker == 2 && matches!(message, Message::Goodbye(_));
        assert_eq!(run.sent().iter().any(told), all_end, "{:?}", run.last);
    }
}

#[test]
fn who_was_admitted_before_the_end_is_told_in_its_session() {
    let mut run = Run::training(Settings { total_steps: 1, ..settings(2) });
    run.feed(Event::Disconnected { worker: 2 });
    let first = Generation::new(1, 1);
    run.back(1, first, 0);
    let late = run.join("late");
    run.commit(1);
    run.feed(Event::CheckpointSaved { step: 1 });
    assert!(run.state.awaits_session());
    run.feed(Event::Connected { worker: late });
    assert!(matches!(&goodbyes(&run)[..], [goodbye] if goodbye.exit_code == 0));
    assert!(!run.state.awaits_session());
}

#[test]
fn who_comes_during_the_evaluation_is_told_at_its_end() {
    let mut run = Run::training(Settings { total_steps: 1, evaluate: true, ..settings(2) });
    run.commit(1);
    run.feed(Event::CheckpointSaved { step: 1 });
    assert_eq!(*run.state.phase(), Phase::Evaluating);
    run.feed(Event::Disconnected { worker: 2 });
    let late = run.join("in its place");
    run.feed(Event::Connected { worker: late });
    run.feed(Event::EvaluationFinished);
    let told = |(worker, message): &(WorkerId, Message)| {
        *worker == late && matches!(message, Message::Goodbye(goodbye) if goodbye.exit_code == 0)
    };
    assert!(run.sent().iter().any(told), "{:?}", run.last);
    assert_eq!(run.state.missed_since(0), 0);
}

#[test]
fn who_was_lost_and_not_replaced_is_missed() {
    let mut run = Run::training(settings(3));
    run.now = 10;
    run.feed(Event::Disconnected { worker: 1 });
    run.now = 20;
    run.feed(Event::Disconnected { worker: 2 });
    assert_eq!([0, 15, 25].map(|since| run.state.missed_since(since)), [2, 1, 0]);
    run.join("in the place of worker 2");
    assert_eq!([0, 15].map(|since| run.state.missed_since(since)), [1, 0]);
    let unfit = Failure::new(ErrorCode::ModelMismatch, "another model");
    run.feed(Event::Breach { worker: 4, failure: unfit });
    assert_eq!(run.state.missed_since(0), 1, "its process is not started again");
}

#[test]
fn who_found_no_room_is_missed() {
    let mut run = Run::training(settings(1));
    for now in [10, 20] {
        run.now = now;
        assert!(matches!(answer(&mut run), Effect::Refuse(refusal) if refusal.code == ErrorCode::RunFull));
    }
    assert_eq!([0, 20, 21].map(|since| run.state.missed_since(since)), [1, 1, 0]);
    run.feed(Event::Disconnected { worker: 1 });
    run.join("late");
    assert_eq!(run.state.missed_since(0), 1, "the one that was lost");
}

#[test]
fn a_run_for_which_nobody_gets_ready_ends_when_it_is_told_to() {
    for (idle_ms, ends) in [(None, false), (Some(1000), true)] {
        let mut run = Run::new(Settings { idle_ms, head: 3, checkpoint: Some(3), ..settings(1) });
        run.now = 999;
        run.join("it never gets ready");
        run.feed(Event::Tick);
        assert_eq!(*run.state.phase(), Phase::Gathering);
        run.now = 1000;
        run.feed(Event::Tick);
        assert_eq!(matches!(run.state.phase(), Phase::Over(_)), ends);
        if ends {
            assert_eq!(
                (run.outcome().exit_code, run.outcome().failure.as_ref().unwrap().code),
                (1, ErrorCode::NoWorkers)
            );
            assert!(run.outcome().reason.ends_with("resume from the checkpoint of step 3"), "{}", run.outcome().reason);
        }
    }
    let mut run = Run::training(Settings { idle_ms: Some(1000), ..settings(1) });
    run.now = 5000;
    run.feed(Event::Heartbeat { worker: 1, heartbeat: heartbeat(1, ballast_proto::v1::Phase::Waiting) });
    run.feed(Event::Tick);
    run.feed(Event::Disconnected { worker: 1 });
    run.now = 5999;
    run.feed(Event::Tick);
    assert_eq!(*run.state.phase(), Phase::Gathering, "it counts from when there was one");
}

#[test]
fn a_stop_keeps_what_survivors_have_trained_beyond_its_last_step() {
    let mut run = Run::training(settings(2));
    let first = run.generation();
    run.report(1, 1, 1);
    stop(&mut run, Stop::Run);
    assert_eq!(run.state.end_step(), 2);
    run.report(2, 1, 1);
    run.feed(Event::GenerationFailed { worker: 1, generation: first, reason: "r".into(), unreached: None });
    run.back(2, first, 2);
    run.back(1, first, 3);
    assert_eq!((run.state.generation_start(), run.state.boundary()), (3, (3, true)));
    for step in 1..=3 {
        run.feed(Event::Committed { step });
    }
    run.feed(Event::CheckpointSaved { step: 3 });
    assert!(run.outcome().reason.contains("stopped as asked after step 3;"), "{:?}", run.outcome());
}
