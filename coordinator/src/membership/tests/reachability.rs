//! Ring addresses that nobody can connect to: who is left out, and that the others go on.

use super::*;
use ballast_common::ErrorCode;

/// Who was left out by the last event, or is not any more, and what was said.
fn left_out(run: &Run) -> Vec<(WorkerId, Option<String>)> {
    let news = |e: &Effect| match e {
        Effect::LeftOut { worker, reason } => Some((*worker, reason.clone())),
        _ => None,
    };
    run.last.iter().filter_map(news).collect()
}

fn ranks(run: &Run) -> Vec<WorkerId> {
    run.formed().into_iter().map(|(worker, _)| worker).collect()
}

/// Time passes, in which all workers live and those that are to try do so.
fn wait(run: &mut Run, until: u64) {
    while run.now < until {
        run.now += 10;
        for worker in run.state.members().map(|member| member.worker).collect::<Vec<_>>() {
            let heartbeat = heartbeat(run.now, ballast_proto::v1::Phase::Compute);
            run.feed(Event::Heartbeat { worker, heartbeat });
        }
        run.feed(Event::Tick);
        if !left_out(run).is_empty() || run.last.iter().any(|e| matches!(e, Effect::Dismiss { .. })) {
            return;
        }
    }
}

/// The generation ends at its boundary, and all its ranks come back.
fn to_the_boundary(run: &mut Run) {
    let (generation, last) = (run.generation(), run.state.boundary().0);
    let ranks: Vec<_> = run.state.members().filter(|m| m.rank.is_some()).map(|m| m.worker).collect();
    (run.state.committed() + 1..=last).for_each(|step| run.commit(step));
    ranks.into_iter().for_each(|worker| run.back(worker, generation, last));
}

#[test]
fn a_newcomer_that_nobody_reaches_halts_nobody_and_enters_once_it_is_reached() {
    let mut run = Run::new(Settings { total_steps: 100, ..settings(3) });
    let (a, b) = (run.join("a"), run.join("b"));
    run.ready(a);
    run.ready(b);
    run.now = 50;
    run.feed(Event::Tick);
    assert_eq!(ranks(&run), [a, b]);
    run.commit(1);
    let c = run.join("c");
    run.unreachable.insert(c);
    run.ready(c);
    let (worker, reason) = left_out(&run).pop().unwrap();
    let reason = reason.unwrap();
    for words in ["worker 3 (c) is left out", "127.0.0.1:9", "worker 2 (b) cannot connect", "--ring-advertise"] {
        assert!(reason.contains(words), "{reason}");
    }
    assert_eq!(worker, c);
    assert!(run.sent().iter().any(|(to, m)| *to == c && matches!(m, Message::LeftOut(_))), "it is told");
    run.commit(2);
    assert_eq!(run.state.boundary(), (100, true), "the generation goes on");
    run.unreachable.clear();
    let now = run.now;
    wait(&mut run, now + 200);
    assert_eq!(left_out(&run), [(c, None)]);
    to_the_boundary(&mut run);
    assert_eq!(ranks(&run), [a, b, c]);
}

#[test]
fn who_is_not_reached_for_long_loses_its_place() {
    let mut run = Run::new(settings(2));
    let (a, b) = (run.join("a"), run.join("b"));
    run.unreachable.insert(b);
    run.ready(a);
    run.ready(b);
    assert_eq!(ranks(&run), [a], "nobody else can come");
    wait(&mut run, 1000);
    let lost = |e: &Effect| matches!(e, Effect::Dismiss { worker, failure } if (*worker, failure.code) == (b, ErrorCode::OutOfReach));
    assert!(run.last.iter().any(lost), "{:?}", run.last);
    assert!((500..600).contains(&run.now), "{}", run.now);
    assert_eq!((run.state.phase(), run.state.world_size()), (&Phase::Training, 1));
}

#[test]
fn a_connection_test_without_a_response_passes_after_two_leases() {
    let mut run = Run::new(Settings { total_steps: 100, ..settings(2) });
    let a = run.join("a");
    run.ready(a);
    run.now = 50;
    run.feed(Event::Tick);
    run.commit(1);
    let b = run.join("b");
    run.silent.insert(b);
    run.ready(b);
    let over = run.now + 2 * settings(2).timeouts.lease_ms;
    wait(&mut run, over - 10);
    assert_eq!(run.state.boundary(), (100, true), "the generation continues meanwhile");
    wait(&mut run, over);
    assert!(run.state.boundary().0 < 100);
    to_the_boundary(&mut run);
    assert_eq!(ranks(&run), [a, b]);
}

/// At the beginning nobody has anything to lose: whose address fails is left out, whoever was there first.
#[test]
fn a_first_worker_that_nobody_reaches_leaves_the_others_together() {
    let mut run = Run::new(settings(3));
    let workers = ["a", "b", "c"].map(|name| run.join(name));
    run.unreachable.insert(workers[0]);
    workers.into_iter().for_each(|worker| run.ready(worker));
    assert_eq!(ranks(&run), workers[1..]);
}

/// It trains alone and needs no ring. One other that does not reach it waits; two can train together, and take its state over.
#[test]
fn a_worker_that_trains_alone_gives_way_to_two_that_do_not_reach_it() {
    let mut run = Run::new(Settings { total_steps: 100, ..settings(3) });
    let a = run.join("a");
    run.unreachable.insert(a);
    run.ready(a);
    run.now = 50;
    run.feed(Event::Tick);
    run.commit(1);
    let b = run.join("b");
    run.ready(b);
    let (left, reason) = left_out(&run).pop().unwrap();
    assert!(left == b && reason.unwrap().contains("start worker 1 (a) with --ring-advertise"));
    assert_eq!(run.state.boundary(), (100, true));
    let c = run.join("c");
    run.ready(c);
    assert_eq!(left_out(&run)[0].0, a);
    let (last, kept) = run.state.boundary();
    assert!(last < 100 && kept, "a checkpoint keeps what it knows");
    to_the_boundary(&mut run);
    run.feed(Event::CheckpointSaved { step: last });
    let ranks = |run: &Run| run.state.members().filter(|m| m.rank.is_some()).map(|m| m.worker).collect::<Vec<_>>();
    assert_eq!(ranks(&run), [c], "at once");
    let now = run.now;
    wait(&mut run, now + 200);
    to_the_boundary(&mut run);
    assert_eq!(ranks(&run), [b, c]);
}

/// A ring that does not close, because rank 2 is not reached any more by anyone.
#[test]
fn ranks_that_were_reached_once_are_left_out_too() {
    let mut run = Run::training(Settings { total_steps: 100, ..settings(3) });
    run.commit(1);
    let first = run.generation();
    run.unreachable.insert(3);
    run.feed(Event::GenerationFailed {
        worker: 2,
        generation: first,
        reason: "not reached".into(),
        unreached: Some(2),
    });
    assert_eq!(left_out(&run)[0].0, 3);
    (1..=3).for_each(|worker| run.back(worker, first, 1));
    assert_eq!(ranks(&run), [1, 2]);
    run.commit(2);
}

/// The way was broken for a moment: everyone is reached when it is tried.
#[test]
fn a_ring_that_did_not_close_once_forms_again_when_all_reach_each_other() {
    let mut run = Run::training(Settings { total_steps: 100, ..settings(3) });
    let first = run.generation();
    run.feed(Event::GenerationFailed {
        worker: 2,
        generation: first,
        reason: "not reached".into(),
        unreached: Some(2),
    });
    (1..=3).for_each(|worker| run.back(worker, first, 0));
    assert_eq!(ranks(&run), [1, 2, 3]);
}

/// Rank 0 is reached by others: it is rank 2 that reaches nobody.
#[test]
fn who_does_not_reach_a_rank_that_others_reach_is_left_out_itself() {
    let mut run = Run::training(Settings { total_steps: 100, ..settings(3) });
    run.commit(1);
    let first = run.generation();
    run.walled_in.insert(3);
    run.feed(Event::GenerationFailed {
        worker: 3,
        generation: first,
        reason: "not reached".into(),
        unreached: Some(0),
    });
    (1..=3).for_each(|worker| run.back(worker, first, 1));
    assert_eq!(ranks(&run), [1, 2]);
    assert!(run.state.member(3).unwrap().left_out);
}

/// Something answers at the address, but it is not the worker.
#[test]
fn who_is_missed_again_and_again_although_it_can_be_connected_to_loses_its_place() {
    let mut run = Run::training(Settings { total_steps: 100, ..settings(2) });
    for round in 1..=3 {
        let generation = run.generation();
        assert_eq!(generation.number, round);
        run.feed(Event::GenerationFailed { worker: 1, generation, reason: "not reached".into(), unreached: Some(1) });
        run.back(1, generation, 0);
        run.back(2, generation, 0);
    }
    assert!(!run.state.is_member(2));
    assert_eq!((run.state.phase(), run.state.world_size()), (&Phase::Training, 1));
}

#[test]
fn who_is_alone_or_meets_over_nccl_needs_no_ring_address() {
    let mut run = Run::new(settings(1));
    let a = run.join("a");
    run.unreachable.insert(a);
    run.ready(a);
    assert_eq!(ranks(&run), [a]);
    let mut run = Run::new(settings(2));
    run.fingerprint.backend = "cuda".into();
    run.unreachable.extend([1, 2]);
    run = run.trained();
    assert_eq!(run.state.world_size(), 2);
}

/// A transfer may take long: the ranks meet when all have their state.
#[test]
fn ranks_meet_once_all_have_their_state() {
    let mut run = Run::training(settings(2));
    let generation = run.generation();
    run.feed(Event::Prepared { worker: 1, generation });
    run.feed(Event::Prepared { worker: 1, generation });
    assert!(run.sent().is_empty());
    run.now = 100;
    assert_eq!(run.state.awaited(100), "the state after step 0 to reach worker 2 (w1)");
    run.feed(Event::Prepared { worker: 2, generation });
    let told: Vec<_> =
        run.sent().into_iter().filter(|(_, m)| matches!(m, Message::AllPrepared(_))).map(|(w, _)| w).collect();
    assert_eq!(told, [1, 2]);
}

/// A worker takes few messages at once, and tries one address after the other.
#[test]
fn many_newcomers_are_tried_with_few_at_a_time_each() {
    let count = 300;
    let mut run = Run::new(settings(count));
    let workers: Vec<WorkerId> = (0..count).map(|n| run.join(&n.to_string())).collect();
    let mut asked = Vec::new();
    let ask = |effects: Vec<Effect>, asked: &mut Vec<(WorkerId, WorkerId)>| {
        asked.extend(effects.into_iter().filter_map(|effect| match effect {
            Effect::Send { worker, message: Message::TryAddress(other) } => Some((worker, other.worker_id)),
            _ => None,
        }));
        let most = workers.iter().map(|worker| asked.iter().filter(|(asked, _)| asked == worker).count()).max();
        assert!(most <= Some(8), "{most:?} at once");
    };
    for worker in workers.clone() {
        run.transit(Event::Connected { worker });
        let ready = ready(run.fingerprint.clone());
        ask(run.transit(Event::Ready { worker, ready, known: KnownStep::default() }), &mut asked);
    }
    let mut rounds = 0;
    while !asked.is_empty() {
        rounds += 1;
        for (worker, of) in std::mem::take(&mut asked) {
            ask(run.transit(Event::AddressTried { worker, of, error: String::new() }), &mut asked);
        }
    }
    assert_eq!(run.state.world_size(), count);
    assert!(rounds < 16, "{rounds} rounds of answers");
}
