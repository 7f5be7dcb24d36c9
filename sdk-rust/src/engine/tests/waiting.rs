//! Tests for operations whose owners are briefly unavailable. They either retry with growing backoff and within the
//! retry budget, or fail immediately.

use super::*;

/// Advances the time while every call is answered with this error, a millisecond after it was sent.
fn refuse_for(bench: &mut Bench, duration_ms: u64, failure: &Failure) {
    let reply = Reply { outcome: Outcome::Failed(failure.clone()), receipt: Receipt::default() };
    for _ in 0..duration_ms {
        bench.pass(1);
        (0..bench.calls.len()).for_each(|_| bench.answer(0, &reply));
    }
}

fn too_few() -> Failure {
    Failure { need: 2, got: 1, ..Failure::new(ErrorCode::Unavailable, "too few nodes; nothing was written") }
}

#[test]
fn an_operation_waits_for_owners_that_are_away_until_they_are_back() {
    let mut bench = Bench::with(3, 1024, None, false);
    bench.put("k", 5_000);
    refuse_for(&mut bench, 1_500, &too_few());
    assert_eq!(bench.notes.count(), 0);
    let asked = bench.sent.len();
    assert!((6..30).contains(&asked), "pauses grow: {asked} attempts in 1.5 s");
    while bench.calls.is_empty() {
        bench.pass(1);
    }
    bench.answer(0, &stored());
    assert!(bench.notes.only(1).is_ok());
    let ids: std::collections::BTreeSet<u64> = bench
        .sent
        .iter()
        .map(|(_, sent)| match sent[0].action {
            Action::Put { op_id, .. } => op_id.sequence,
            _ => 0,
        })
        .collect();
    assert_eq!(ids.len(), 1, "one operation, whatever happens");
}

#[test]
fn when_the_time_is_over_the_error_says_what_nodes_said_and_who_was_asked() {
    let mut bench = Bench::with(3, 1024, None, false);
    bench.put("k", 1_000);
    refuse_for(&mut bench, 1_001, &too_few());
    let error = bench.notes.only(1).unwrap_err();
    assert_eq!((error.code(), error.need_and_got(), error.maybe_applied()), ("unavailable", Some((2, 1)), false));
    assert!(error.elapsed() >= Duration::from_millis(999), "{error}");
    let text = error.to_string();
    assert!(["n0", "n1", "n2"].iter().all(|name| text.contains(name)), "{text}");
}

#[test]
fn who_is_to_fail_fast_asks_each_owner_once() {
    for nodes in [1_u16, 3] {
        let mut bench = Bench::with(nodes, 1024, None, true);
        bench.put("k", 5_000);
        refuse_for(&mut bench, 5, &too_few());
        let error = bench.notes.only(1).unwrap_err();
        assert_eq!((error.code(), error.attempts()), ("unavailable", u32::from(nodes)));
    }
}

#[test]
fn what_somebody_must_mend_ends_an_operation_soon() {
    for code in [ErrorCode::StorageFull, ErrorCode::Corrupt, ErrorCode::Overloaded] {
        let mut bench = Bench::with(3, 1024, None, false);
        bench.put("k", 5_000);
        refuse_for(&mut bench, 1_000, &Failure::new(code, "no"));
        assert_eq!(bench.notes.only(1).unwrap_err().attempts(), 3, "{code:?}");
    }
}

#[test]
fn one_full_node_does_not_end_a_write_that_waits_for_the_others() {
    let mut bench = Bench::with(3, 1024, None, false);
    bench.put("k", 60_000);
    while bench.sent.len() < 12 {
        bench.pass(1);
        if let Some(&(_, link)) = bench.calls.first() {
            let failure = if link == bench.sent[0].0 { Failure::new(ErrorCode::StorageFull, "no") } else { too_few() };
            bench.answer(0, &Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() });
        }
        assert_eq!(bench.notes.count(), 0);
    }
}

#[test]
fn an_outage_is_no_storm_and_all_go_on_when_it_is_over() {
    let mut bench = Bench::with(3, 256, None, false);
    for at in 0..256 {
        bench.put(&format!("{at}"), 60_000);
    }
    let operations = |bench: &Bench| bench.sent.iter().map(|(_, sent)| sent.len()).sum::<usize>();
    refuse_for(&mut bench, 20_000, &too_few());
    let before = operations(&bench);
    refuse_for(&mut bench, 20_000, &too_few());
    let later = operations(&bench) - before;
    // Without a budget each operation would make two attempts a second: 10,000.
    assert!((100..1_000).contains(&later), "{later} attempts in 20 s");
    assert_eq!(bench.notes.count(), 0);
    for _ in 0..5_000 {
        bench.pass(1);
        (0..bench.calls.len()).for_each(|_| bench.answer(0, &stored()));
    }
    assert_eq!(bench.notes.count(), 256, "five seconds after the outage");
}

#[test]
fn an_error_after_an_attempt_that_may_be_stored_denies_nothing() {
    let mut bench = Bench::with(3, 1024, None, true);
    bench.put("k", 5_000);
    let unclear = Failure { maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, "one of two has it") };
    bench.answer(0, &Reply { outcome: Outcome::Failed(unclear), receipt: Receipt::default() });
    refuse_for(&mut bench, 100, &too_few());
    let error = bench.notes.only(1).unwrap_err();
    assert!(error.maybe_applied());
    assert!(!error.to_string().contains("nothing was"), "{error}");
}

#[test]
fn a_client_that_ends_says_of_writes_under_way_that_they_may_be_stored() {
    let mut bench = Bench::with(3, 1024, None, false);
    bench.put("k", 5_000);
    bench.get("k", 5_000);
    bench.engine.fail_all(&Error::closed());
    bench.settle();
    let doubts = [1, 2].map(|token| bench.notes.only(token).unwrap_err().maybe_applied());
    assert_eq!(doubts, [true, false]);
}

#[test]
fn what_has_no_turn_on_a_sound_connection_is_late_and_its_node_not_unreachable() {
    let mut bench = Bench::with(3, 1024, None, false);
    bench.up = false;
    bench.put("k", 1_200);
    (0..1_201).for_each(|_| bench.pass(1));
    let error = bench.notes.only(1).unwrap_err();
    assert_eq!((error.code(), error.maybe_applied(), error.attempts()), ("timeout", false, 0), "{error}");
}
