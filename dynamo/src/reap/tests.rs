//! Tests for tombstone garbage collection (reaping), on an in-memory cluster whose nodes finish every job immediately.

mod absence;
mod codec;
mod ring;
mod space;

use alloc::{string::ToString, sync::Arc, vec, vec::Vec};
use core::iter;

use super::{
    AFTER_MS_DEFAULT, Answer, Ask, AuditPlan, Candidate, Demotion, Filter, Horizon, JobResult,
    LOCK_OUT_AFTER_MS_DEFAULT, Mark, Next, Notes, PAGE_RECORDS_MAX, Participant, Policy, Purpose, Reply, Request,
    Rules, SETTING_AFTER, SETTING_LOCK_OUT_AFTER, Scope, Step, Strip, Sweep, Swept, Tally, Task, Ticket, admits_sender,
    leader, participants, unavailable,
};
use crate::{
    departures::{Departure, Departures},
    hlc::clock_of,
    ident::{NodeId, StoreKey},
    layout::{Layout, MemberState, NodeIndex},
    peer::PartitionStatus,
    settings::Settings,
};
use ring::{GRACE_MS, NOW_MS, Ring, expiring, key, plan, tombstone};

const LONG_AGO_MS: u64 = NOW_MS - 2 * GRACE_MS;

/// Four nodes and three replicas, with old tombstones of the keys below `count`.
fn ring_with_tombstones(count: u32) -> Ring {
    let mut ring = Ring::new(4);
    (0..count).for_each(|number| ring.store(number, tombstone(number, LONG_AGO_MS)));
    ring
}

fn open(ring: &mut Ring, node: usize) -> Ticket {
    let rules = Rules { custody_term: None, has_ordered_notes: true };
    match ring.answer(node, Request::Open { epoch: 1, region_term: 0, departures: Arc::default(), rules }) {
        Ok(Reply::Opened { ticket, .. }) => ticket,
        other => panic!("not opened: {other:?}"),
    }
}

fn sweep() -> Step {
    Step::Sweep { scope: Scope::All, horizon: Horizon::agreed(vec![NOW_MS], GRACE_MS), salt: 0, blocked: [].into() }
}

fn numbered(number: u64) -> StoreKey {
    let mut store_key = StoreKey([0; 32]);
    store_key.0[..8].copy_from_slice(&number.to_be_bytes());
    store_key
}

#[test]
fn an_audit_removes_what_has_been_dead_for_the_grace_period_from_every_owner() {
    let mut ring = ring_with_tombstones(20);
    ring.store(20, expiring(20, NOW_MS - GRACE_MS));
    ring.store(21, expiring(21, NOW_MS - GRACE_MS + 1));
    ring.store(22, tombstone(22, NOW_MS - GRACE_MS + 1));
    ring.store(23, expiring(23, NOW_MS + 1));
    ring.store(24, expiring(24, 0));
    let tally = ring.audit(plan()).unwrap();
    assert_eq!((tally.due, tally.removed, tally.removed_bytes), (21, 21, tally.due_bytes));
    assert_eq!((0..25).filter(|number| ring.copies(*number) > 0).collect::<Vec<_>>(), [21, 22, 23, 24]);
    assert_eq!(ring.audit(plan()), Ok(Tally::default()));

    assert_eq!(ring.audit(AuditPlan { grace_ms: 0, ..plan() }).unwrap().removed, 2, "an operator's audit");
    assert_eq!([ring.copies(23), ring.copies(24)], [3, 3]);
}

#[test]
fn the_requests_to_all_nodes_share_one_list_of_the_absent_ones() {
    let (mut ring, mut references) = (ring_with_tombstones(1), Vec::new());
    let audit = ring.audit_with(plan(), |_, step| {
        if let Step::FenceExcept { absent } = step {
            references.push(Arc::strong_count(absent));
        }
    });
    assert_eq!(audit.unwrap().removed, 1);
    assert_eq!(references, [ring.nodes.len()]);
}

#[test]
fn a_dry_run_removes_nothing_and_a_scope_only_its_own() {
    let mut ring = ring_with_tombstones(5);
    let tally = ring.audit(AuditPlan { is_dry_run: true, ..plan() }).unwrap();
    assert_eq!((tally.due, tally.removed), (5, 0));
    for (scope, removed) in
        [(Scope::Bucket("other".into()), 0), (Scope::Key(key(3)), 1), (Scope::Bucket("default".into()), 4)]
    {
        assert_eq!(ring.audit(AuditPlan { scope, ..plan() }).unwrap().removed, removed);
    }
}

#[test]
fn a_record_stays_while_an_owner_has_another_or_none() {
    for other in [Some(expiring(0, 0)), None] {
        let mut ring = ring_with_tombstones(1);
        let last = ring.owners(0)[2];
        ring.nodes[last].records = other.into_iter().map(|record| (key(0), record)).collect();
        let tally = ring.audit(plan()).unwrap();
        assert_eq!((tally.differing, tally.removed), (1, 0));
    }
}

#[test]
fn a_hint_or_a_former_owner_keeps_a_record() {
    let mut ring = ring_with_tombstones(2);
    let outsider = (0..4).find(|node| !ring.owners(0).contains(node)).unwrap();
    ring.nodes[outsider].hints.push(key(0));
    let tally = ring.audit(plan()).unwrap();
    assert_eq!((tally.noted, ring.copies(0), ring.copies(1)), (1, 3, 0));

    ring.nodes[outsider].hints.clear();
    let host = &mut ring.nodes[outsider].host;
    host.rows.push(PartitionStatus::new(host.layout.settled_view(host.layout.partition(&key(0).id()))));
    assert_eq!(ring.audit(plan()).unwrap().noted, 1);
    ring.nodes[outsider].host.rows.last_mut().unwrap().is_moved = true;
    assert_eq!(ring.audit(plan()).unwrap().removed, 1);
}

#[test]
fn a_hint_that_exists_at_only_one_step_is_noted() {
    for is_early in [true, false] {
        let mut ring = ring_with_tombstones(1);
        let tally = ring.audit_with(plan(), |ring, step| {
            let has_hint =
                if is_early { matches!(step, Step::Begin { .. }) } else { matches!(step, Step::FenceExcept { .. }) };
            ring.nodes[3].hints = has_hint.then(|| key(0)).into_iter().collect();
        });
        assert_eq!((tally.unwrap().noted, ring.copies(0)), (1, 3));
    }
}

#[test]
fn a_moving_partition_is_skipped() {
    let mut ring = ring_with_tombstones(1);
    let first = ring.owners(0)[0];
    ring.nodes[first].host.rows.iter_mut().for_each(|row| row.view.lo = 0);
    let tally = ring.audit(plan()).unwrap();
    assert_eq!((tally.moving, tally.removed), (1, 0));
}

#[test]
fn an_outage_a_restart_or_a_new_epoch_before_the_release_ends_the_audit() {
    let faults: [fn(&mut Ring); 3] = [
        |ring| ring.nodes[2].is_up = false,
        |ring| ring.nodes[2].participant = Participant::new(2),
        |ring| Arc::make_mut(&mut ring.nodes[2].host.layout).epoch = 2,
    ];
    for fault in faults {
        for faulty_step in 1..=4 {
            let (mut ring, mut steps) = (ring_with_tombstones(8), 0);
            let result = ring.audit_with(plan(), |ring, _| {
                steps += 1;
                if steps == faulty_step {
                    fault(ring);
                }
            });
            assert!(result.unwrap_err().nodes.contains(&NodeIndex(2)), "step {faulty_step}");
            assert!((0..8).all(|number| ring.copies(number) == 3), "step {faulty_step}");
        }
    }
}

#[test]
fn a_replaced_node_may_be_locked_out_only_if_nothing_else_is_wrong() {
    let (mut ring, replaced) = (Ring::new(5), NodeId(5));
    ring.nodes[4].is_up = false;
    let may_lock_out = |ring: &mut Ring| ring.audit(plan()).unwrap_err().may_lock_out;
    assert_eq!(may_lock_out(&mut ring), None, "it is only down");
    for node in &mut ring.nodes {
        Arc::make_mut(&mut node.host.layout).members[4].state = MemberState::Leaving;
        node.host.departures.note(replaced, Departure::Replaced);
    }
    assert_eq!(may_lock_out(&mut ring), Some(replaced));
    ring.nodes[1].is_up = false;
    assert_eq!(may_lock_out(&mut ring), None, "another node is down");
    ring.nodes[1].is_up = true;
    ring.nodes[1].host.rows[0].view.lo = 0;
    assert_eq!(may_lock_out(&mut ring), None, "a partition is moving");
    for node in &mut ring.nodes {
        node.host.departures.note(replaced, Departure::Rejected);
    }
    assert!(ring.audit(plan()).is_ok());
}

#[test]
fn steps_that_are_out_of_order_repeated_or_late_are_refused() {
    let mut ring = ring_with_tombstones(1);
    let first = ring.owners(0)[0];
    let (old, ticket) = (open(&mut ring, first), open(&mut ring, first));
    let steps = [
        sweep(),
        Step::Begin { salt: 0 },
        Step::DrainTo { number: 1 },
        Step::FenceExcept { absent: Arc::default() },
        Step::Release { notes: Notes::new(0).into() },
    ];
    for next in &steps {
        for step in &steps {
            assert!(ring.answer(first, Request::Start { ticket: old, step: step.clone() }).is_err());
            if step != next {
                assert!(ring.answer(first, Request::Start { ticket, step: step.clone() }).is_err(), "{step:?}");
            }
        }
        assert_eq!(ring.copies(0), 3);
        assert_eq!(ring.answer(first, Request::Start { ticket, step: next.clone() }), Ok(Reply::Working));
        assert!(ring.answer(first, Request::Poll { ticket: old }).is_err());
    }
    assert_eq!(ring.copies(0), 0);
}

#[test]
fn a_step_waits_for_its_job_and_a_late_result_counts_for_no_other_audit() {
    let mut ring = Ring::new(4);
    let (old, ticket) = (open(&mut ring, 0), open(&mut ring, 0));
    let node = &mut ring.nodes[0];
    let (participant, state) = (&mut node.participant, node.host.state());
    participant.start(ticket, sweep(), &state).unwrap();
    participant.finish(old, Ok(JobResult::Swept(Swept::default())), state.layout);
    assert_eq!(participant.poll(ticket), Ok(Reply::Working));
    assert!(participant.start(ticket, Step::Begin { salt: 0 }, &state).is_err());
    participant.finish(ticket, Ok(JobResult::Swept(Swept::default())), state.layout);
    participant.start(ticket, Step::Begin { salt: 0 }, &state).unwrap();
    participant.finish(ticket, Ok(JobResult::Noted(Notes::new(0))), state.layout);

    participant.start(ticket, Step::DrainTo { number: 1 }, &state).unwrap();
    assert_eq!(participant.mark().count, 0, "running work keeps the old mark");
    participant.finish(ticket, Ok(JobResult::Drained), state.layout);
    assert_eq!(participant.poll(ticket), Ok(Reply::Drained(Mark { process: 1, count: 1 })));

    participant.start(ticket, Step::FenceExcept { absent: Arc::default() }, &state).unwrap();
    participant.finish(ticket, Ok(JobResult::Noted(Notes::new(0))), &Layout { epoch: 2, ..state.layout.clone() });
    assert!(participant.poll(ticket).is_err(), "the ring changed during the job");
}

#[test]
fn the_fence_refuses_what_was_sent_before_the_drain() {
    let mut ring = ring_with_tombstones(1);
    let before = ring.nodes[1].participant.mark();
    assert!(ring.nodes[0].participant.admits(NodeId(2), before, 1));
    ring.audit(plan()).unwrap();
    let after = ring.nodes[1].participant.mark();
    open(&mut ring, 0);
    let receiver = &ring.nodes[0].participant;
    assert!(!receiver.admits(NodeId(2), before, 1) && !receiver.admits(NodeId(2), before, 2));
    assert!(receiver.admits(NodeId(2), after, 1));
    assert!(receiver.admits(NodeId(2), Mark { process: 2, ..after }, 1), "the sender has restarted");
    assert!(!receiver.admits(NodeId(2), Mark { process: 0, count: 9 }, 1), "an earlier process");
    assert!(!receiver.admits(NodeId(9), after, 1), "the audit did not wait for this node");
    assert!(receiver.admits(NodeId(9), Mark::default(), 2), "it has joined since");
}

#[test]
fn removed_nodes_neither_lead_nor_take_part_nor_write() {
    use MemberState::{Active, Gone, Leaving, Lost};
    let (mut layout, mut departures) = (Layout::round_robin(7, 0, 3), Departures::default());
    for (member, state) in layout.members.iter_mut().zip([Gone, Lost, Leaving, Leaving, Leaving, Leaving, Active]) {
        member.state = state;
    }
    for (id, departure) in [(3, Departure::Rejected), (4, Departure::Left), (5, Departure::Replaced)] {
        departures.note(NodeId(id), departure);
    }
    assert_eq!(leader(&layout), Some(NodeIndex(6)));
    assert_eq!(participants(&layout, &departures).map(|(index, _)| index.0).collect::<Vec<_>>(), [4, 5, 6]);
    let members = layout.members.iter();
    let admitted = members.map(|member| admits_sender(Some(member.state), || departures.of(member.id), (2, 1)));
    assert_eq!(admitted.collect::<Vec<_>>(), [false, false, false, true, true, true, true]);
    assert_eq!([1, 2, 3].map(|epoch| admits_sender(None, || None, (epoch, 2))), [false, false, true]);
}

#[test]
fn one_wrong_clock_never_moves_the_horizon_ahead() {
    let expired = |clocks_ms: &[u64]| Horizon::agreed(clocks_ms.to_vec(), 100).expired;
    for clocks_ms in [&[u64::MAX, 1_000][..], &[1_000, u64::MAX, 1_000], &[1_000, 0, 1_000], &[0, 1_000, 1_000, 1_000]]
    {
        assert_eq!(expired(clocks_ms), clock_of(900), "{clocks_ms:?}");
    }
    assert_eq!([expired(&[0, 1_000]), expired(&[99]), expired(&[])], [0; 3]);
    assert_eq!(Horizon::agreed(vec![1_000], 0), Horizon { expired: clock_of(1_000), written: u64::MAX });

    for wrong in 0..4 {
        let mut ring = Ring::new(4);
        ring.store(0, expiring(0, NOW_MS + 1));
        ring.nodes[wrong].host.wall_ms = 100 * NOW_MS;
        assert_eq!(ring.audit(AuditPlan { grace_ms: 0, ..plan() }), Ok(Tally::default()));
        let strip = Strip::new(&ring.nodes[wrong].host.state(), 1);
        assert_eq!(ring.run(wrong, strip), Ok(Tally::default()));
    }
}

#[test]
fn a_node_strips_its_own_expired_values_if_another_confirms_the_time() {
    let mut ring = Ring::new(3);
    (0..20).for_each(|number| ring.store(number, expiring(number, LONG_AGO_MS)));
    ring.store(20, expiring(20, NOW_MS - GRACE_MS + 1));
    let strip = |ring: &mut Ring| {
        let task = Strip::new(&ring.nodes[0].host.state(), GRACE_MS);
        ring.run(0, task).map(|tally| (tally.removed, tally.removed_bytes))
    };
    (ring.nodes[1].is_up, ring.nodes[2].is_up) = (false, false);
    assert!(strip(&mut ring).is_err());
    ring.nodes[1].is_up = true;
    assert_eq!(strip(&mut ring), Ok((20, 20 * 32)));
    assert_eq!(strip(&mut ring), Ok((0, 0)));
    assert_eq!((ring.nodes[0].records.len(), &ring.nodes[1].records), (21, &ring.nodes[2].records));
}

#[test]
fn a_damaged_record_is_never_selected() {
    let filter = Filter::new(Scope::All, Horizon::agreed(vec![NOW_MS], 0), Purpose::Remove);
    let record = tombstone(0, LONG_AGO_MS);
    assert!(filter.select(&key(0), &record).is_some());
    for at in 0..record.len() {
        let mut damaged = record.to_vec();
        damaged[at] ^= 4;
        assert_eq!([filter.select(&key(0), &damaged), filter.select(&key(0), &record[..at])], [None; 2], "byte {at}");
    }
}

#[test]
fn a_sweep_stops_at_its_limit_and_begins_where_the_salt_says() {
    for salt in 0..4 {
        let mut ring = Ring::new(1);
        (0..60).for_each(|number| ring.store(number, tombstone(number, LONG_AGO_MS)));
        ring.listed_max = 2;
        let tally = ring.audit(AuditPlan { salt, ..plan() }).unwrap();
        assert_eq!((tally.removed, tally.has_more), (2, true));
        let mut removed = (0..60).filter(|number| ring.copies(*number) == 0);
        assert!(removed.all(|number| u64::from(key(number).id().prefix(2)) == salt));
        ring.listed_max = 59;
        let tally = ring.audit(plan()).unwrap();
        assert_eq!((tally.removed, tally.has_more), (58, false));
    }
}

#[test]
fn a_sweep_reports_the_hidden_records_and_pins_that_exceed_its_limit() {
    for count in [2, 3] {
        let (ring, horizon) = (Ring::new(1), Horizon::agreed(vec![NOW_MS], GRACE_MS));
        let mut sweep = Sweep::new(&ring.nodes[0].host.state(), Scope::Key(key(0)), horizon, 0).with_limit(2);
        let live = |at| Candidate {
            store_key: key(at),
            digest: 0,
            bytes: 0,
            is_live: true,
            demotion: Demotion::Unneeded,
            needs_votes: false,
        };
        let page = Answer::Page { candidates: (0..count).map(live).collect(), next: None };
        let Next::End(Ok(swept)) = sweep.next(vec![page]) else { panic!("the sweep has only one page") };
        assert_eq!((swept.tally.has_more, swept.is_partial), (count > 2, false));
    }
}

#[test]
fn a_failed_scan_fails_the_sweep_also_after_pages_that_await_confirmation() {
    for (nodes, pages) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        let (ring, horizon) = (Ring::new(nodes), Horizon::agreed(vec![NOW_MS], GRACE_MS));
        let mut sweep = Sweep::new(&ring.nodes[0].host.state(), Scope::All, horizon, 0);
        let dead = Candidate {
            store_key: key(0),
            digest: 0,
            bytes: 0,
            is_live: false,
            demotion: Demotion::Unneeded,
            needs_votes: false,
        };
        let page = || vec![Answer::Page { candidates: vec![dead], next: Some(key(0)) }];
        for answers in iter::once(Vec::new()).chain(iter::repeat_with(page).take(pages)) {
            assert!(matches!(sweep.next(answers), Next::Ask(asks) if matches!(asks[..], [Ask::Scan { .. }])));
        }
        let next = sweep.next(vec![Answer::Failed(unavailable("the disk failed"))]);
        assert!(matches!(next, Next::End(Err(_))), "{nodes} nodes, {pages} pages");
    }
}

#[test]
fn a_release_removes_few_records_at_a_time_unless_space_is_short() {
    for (is_urgent, rounds) in [(false, &[256, 256, 256, 256, 76][..]), (true, &[1_100])] {
        let mut ring = Ring::new(1);
        (ring.page_records, ring.is_urgent) = (PAGE_RECORDS_MAX, is_urgent);
        (0..1_100).for_each(|number| ring.store(number, tombstone(number, LONG_AGO_MS)));
        assert_eq!(ring.audit(plan()).unwrap().removed, 1_100, "over 256 in a partition");
        assert!(ring.nodes[0].records.is_empty());
        assert_eq!(ring.rounds, rounds);
    }
}

#[test]
fn partitions_with_few_dead_records_share_their_round_trips_and_flushes() {
    let mut ring = Ring::with_layout(Layout::round_robin(3, 6, 3));
    ring.page_records = PAGE_RECORDS_MAX;
    (0..600).for_each(|number| ring.store(number, expiring(number, LONG_AGO_MS)));
    for node in 0..3 {
        let strip = Strip::new(&ring.nodes[node].host.state(), GRACE_MS);
        assert_eq!(ring.run(node, strip).unwrap().removed, 600);
    }
    assert_eq!(ring.rounds.drain(..).count(), 3 * 2, "each node strips 64 partitions in two rounds");
    assert_eq!(ring.audit(plan()).unwrap().removed, 600);
    assert_eq!(ring.rounds.len(), 3 * 2, "each node confirms its share in one round, and removes it in another");
}

#[test]
fn a_million_notes_cover_their_keys_and_one_in_nine_others() {
    const KEYS: u64 = 1_000_000;
    let (mut notes, mut odd) = (Notes::new(1), Notes::new(1));
    for number in 0..KEYS / 2 {
        notes.add_key(&numbered(2 * number));
        odd.add_key(&numbered(2 * number + 1));
    }
    notes.join(&odd);
    assert!((0..KEYS).step_by(101).all(|number| notes.covers(0, &numbered(number))));
    let others = (KEYS..KEYS + 10_000).filter(|number| notes.covers(0, &numbered(*number))).count();
    assert!((950..1_300).contains(&others), "{others}");
}

#[test]
fn another_salt_keeps_other_keys_needlessly() {
    let needless = |salt| {
        let mut notes = Notes::new(salt);
        (0..20_000).for_each(|number| notes.add_key(&numbered(number)));
        (20_000..40_000).filter(|number| notes.covers(0, &numbered(*number))).collect::<Vec<_>>()
    };
    let (first, second) = (needless(1), needless(2));
    assert!(first.len() > 10 && first.iter().filter(|number| second.contains(number)).count() < 5);
}

#[test]
fn the_policy_follows_the_settings() {
    let mut settings = Settings::default();
    let default = Policy { after_ms: AFTER_MS_DEFAULT, lock_out_after_ms: Some(LOCK_OUT_AFTER_MS_DEFAULT) };
    assert_eq!(Policy::of(&settings), Some(default));
    settings.set(SETTING_LOCK_OUT_AFTER, b"off", 1, NodeId(1));
    settings.set(SETTING_AFTER, u64::MAX.to_string().as_bytes(), 1, NodeId(1));
    assert_eq!(Policy::of(&settings), Some(Policy { after_ms: u64::MAX, lock_out_after_ms: None }));
    for (wall_ms, value) in (2..).zip([&b"off"[..], b"0", b"1h", b"\xff"]) {
        settings.set(SETTING_AFTER, value, wall_ms, NodeId(1));
        assert_eq!(Policy::of(&settings), None, "{value:?}");
    }
}

#[test]
fn the_interval_is_bounded_and_stripping_waits_for_three_missed_audits_or_a_full_disk() {
    let policy = |after_ms| Policy { after_ms, lock_out_after_ms: None };
    let intervals = [1, 1_506, 60_000, 3_600_006, u64::MAX].map(|after_ms| policy(after_ms).interval_ms());
    assert_eq!(intervals, [250, 251, 10_000, 600_000, 600_000]);
    assert_eq!([29_999, 30_000].map(|since_ms| policy(60_000).strip_grace_ms(since_ms, false)), [None, Some(60_000)]);
    assert_eq!([60_000, 500].map(|after_ms| policy(after_ms).strip_grace_ms(0, true)), [Some(1_000), Some(500)]);
}
