//! What a run is computed with: who decides, and who is sent away.

use super::*;
use ballast_common::{ErrorCode, Failure};

/// Those who were sent away by the last event, and why.
fn dismissed(run: &Run) -> Vec<(WorkerId, Failure)> {
    let dismissed = |e: &Effect| match e {
        Effect::Dismiss { worker, failure } => Some((*worker, failure.clone())),
        _ => None,
    };
    run.last.iter().filter_map(dismissed).collect()
}

/// A worker that computes in its own way joins and gets ready.
fn comes(run: &mut Run, arithmetic: &str) -> WorkerId {
    let worker = run.join(arithmetic);
    run.fingerprint.arithmetic = arithmetic.into();
    run.ready(worker);
    worker
}

fn ranks(run: &Run) -> Vec<WorkerId> {
    run.formed().into_iter().map(|(worker, _)| worker).collect()
}

#[test]
fn whoever_is_ready_first_does_not_decide_against_the_others() {
    let mut run = Run::new(settings(3));
    let stray = comes(&mut run, "amx");
    let own = [comes(&mut run, "avx2"), comes(&mut run, "avx2")];
    let (refused, failure) = dismissed(&run).pop().unwrap();
    assert_eq!((refused, failure.code), (stray, ErrorCode::NumericsMismatch));
    let told = "its arithmetic is \"amx\", the run's is \"avx2\", as that of 2 of 3 ready workers";
    assert!(failure.message.contains(told), "{failure}");
    assert!(run.last.iter().any(|e| matches!(e, Effect::RecordNumerics(f) if f.arithmetic == "avx2")));
    // Its place is free: it is waited for, as long as for anyone.
    assert!(run.state.waiting().starts_with("workers: 2 ready of 3"), "{}", run.state.waiting());
    let third = comes(&mut run, "avx2");
    assert_eq!(ranks(&run), [own[0], own[1], third]);
}

#[test]
fn of_as_many_the_first_admitted_decide() {
    let mut run = Run::new(settings(2));
    let (first, second) = (run.join("first"), run.join("second"));
    run.fingerprint.arithmetic = "amx".into();
    run.ready(second);
    run.fingerprint.arithmetic = "avx2".into();
    run.ready(first);
    assert_eq!(dismissed(&run).pop().unwrap().0, second);
    run.now = 50;
    run.feed(Event::Tick);
    assert_eq!(ranks(&run), [first]);
}

#[test]
fn a_run_that_has_trained_keeps_its_arithmetic_and_one_that_has_not_decides_anew() {
    for trained in [false, true] {
        let mut run = Run::new(settings(2));
        let stray = comes(&mut run, "amx");
        run.now = 50;
        run.feed(Event::Tick);
        assert_eq!(ranks(&run), [stray]);
        if trained {
            run.commit(1);
        }
        run.feed(Event::Disconnected { worker: stray });
        let own = comes(&mut run, "avx2");
        let refused: Vec<_> = dismissed(&run).into_iter().map(|(worker, failure)| (worker, failure.code)).collect();
        assert_eq!(refused, if trained { vec![(own, ErrorCode::NumericsMismatch)] } else { vec![] });
    }
}

#[test]
fn who_holds_the_newest_state_outweighs_all_others() {
    let mut run = Run::new(settings(3));
    run.fingerprint.arithmetic = "amx".into();
    let trained = run.join("trained");
    run.ready_with(trained, held(Generation::new(1, 0), 1, 1));
    comes(&mut run, "avx2");
    comes(&mut run, "avx2");
    assert_eq!((dismissed(&run).len(), run.state.members().count()), (2, 1));
}

#[test]
fn another_model_is_refused_at_once_and_another_arithmetic_while_others_train() {
    let mut run = Run::new(settings(2));
    let a = run.join("a");
    run.feed(Event::Connected { worker: a });
    let other = NumericsFingerprint { weights_sha256: "other".into(), ..fingerprint() };
    run.feed(Event::Ready { worker: a, ready: ready(other), known: KnownStep::default() });
    assert_eq!(dismissed(&run)[0].1.code, ErrorCode::ModelMismatch);
    let b = comes(&mut run, "avx2");
    run.now = 50;
    run.feed(Event::Tick);
    assert_eq!(ranks(&run), [b]);
    let c = comes(&mut run, "avx512");
    let (worker, failure) = dismissed(&run).pop().unwrap();
    assert_eq!((worker, failure.code), (c, ErrorCode::NumericsMismatch));
    assert!(failure.message.ends_with("its arithmetic is \"avx512\", the run's is \"avx2\""), "{failure}");
    assert_eq!(*run.state.phase(), Phase::Training);
}

#[test]
fn the_arithmetic_of_a_resumed_run_is_the_one_on_record() {
    let recorded = NumericsFingerprint { arithmetic: "avx512".into(), ..fingerprint() };
    let mut run = Run::new(Settings { numerics: Some(recorded), ..settings(1) });
    let a = run.join("a");
    run.ready(a);
    assert_eq!(dismissed(&run)[0].1.code, ErrorCode::NumericsMismatch);
}

#[test]
fn an_upgraded_run_may_be_computed_in_another_way_but_on_no_other_kind_of_device() {
    let upgraded =
        || Run::new(Settings { earlier_backend: Some("cpu".into()), head: 4, checkpoint: Some(3), ..settings(1) });
    let mut run = upgraded();
    run.fingerprint.arithmetic = "avx512, in larger blocks".into();
    let a = run.join("a");
    run.ready(a);
    assert!(
        run.last.iter().any(|e| matches!(e, Effect::Rewind { to: 3 })),
        "from the newest checkpoint: {:?}",
        run.last
    );
    let mut run = upgraded();
    run.fingerprint.backend = "cuda".into();
    let a = run.join("a");
    run.ready(a);
    let failure = dismissed(&run).pop().unwrap().1;
    assert_eq!(failure.code, ErrorCode::NumericsMismatch);
    assert!(failure.message.contains("its backend is \"cuda\", the run's is \"cpu\""), "{failure}");
}
