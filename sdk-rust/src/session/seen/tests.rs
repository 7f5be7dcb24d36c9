//! Randomized tests of a session's read-your-writes and monotonic-read guarantees, on simulated keys with three owners.

use std::collections::BTreeMap;

use dynamo::version::{Actor, CausalContext, Dot};

use super::{Answer, Asked, Evidence, Holders, SIZE_MAX, Seen, ShortId, Verdict};
use crate::random::Random;

/// The number of keys: enough that the session exceeds its size limit and drops some.
const KEYS: u64 = SIZE_MAX as u64 / 2;

/// One owner's record of a key.
#[derive(Clone, Debug, Default, PartialEq)]
struct Record {
    context: CausalContext,
    versions: Vec<(Dot, u64)>,
}

impl Record {
    fn merge(&mut self, other: &Self) {
        let is_left = |one: &Self, other: &Self, dot| {
            other.versions.iter().any(|(found, _)| *found == dot)
                || !other.context.covers(dot) && one.context.covers(dot)
        };
        let mut versions: Vec<_> =
            self.versions.iter().filter(|(dot, _)| is_left(self, other, *dot)).copied().collect();
        let new = other.versions.iter().filter(|(dot, _)| !self.context.covers(*dot));
        versions.extend(new);
        self.versions = versions;
        self.context.join(&other.context);
    }
}

struct Owners {
    records: BTreeMap<(u64, u64), Record>,
    clock: u64,
}

impl Owners {
    fn merged(&self, key: u64, owners: &[u64]) -> Record {
        let mut merged = Record::default();
        owners.iter().filter_map(|owner| self.records.get(&(key, *owner))).for_each(|record| merged.merge(record));
        merged
    }

    fn store(&mut self, key: u64, owners: &[u64], record: &Record) {
        owners.iter().for_each(|owner| self.records.entry((key, *owner)).or_default().merge(record));
    }

    /// Simulates a write that the first of `owners` coordinates and all of them store.
    fn write(&mut self, key: u64, owners: &[u64], beside: bool) -> (Dot, u64, Record) {
        self.clock += 1;
        let dot = Dot { actor: Actor(owners[0] + 1), seq: self.clock };
        let mut record = self.merged(key, &owners[..1]);
        if !beside {
            record.versions.clear();
        }
        record.versions.push((dot, self.clock));
        record.context.add(dot);
        self.store(key, owners, &record);
        (dot, self.clock, record)
    }
}

/// Returns a read's answer, dated long after all writes.
fn answer(context: &CausalContext, clocks: &[u64]) -> Answer {
    Answer { context: context.clone(), clocks: clocks.to_vec(), now_s: 1_000_000, ..Answer::default() }
}

fn evidence(is_on_majority: bool) -> Evidence {
    let holders = if is_on_majority { Holders::Majority } else { Holders::Owner };
    Evidence { holders, is_remote: false, is_absent: false, is_one_record: true }
}

/// Judges a read that overlaps no other operation.
fn read(seen: &mut Seen, key: ShortId, answer: Answer, asked: Asked) -> Verdict {
    let before = seen.keys.get(&key).cloned();
    seen.read(key, answer, asked, before.as_ref())
}

/// Some owners, in a random order.
fn some(random: &mut Random, count: usize) -> Vec<u64> {
    let mut owners = vec![0, 1, 2];
    while owners.len() > count {
        owners.swap_remove(random.below(owners.len() as u64) as usize);
    }
    let at = random.below(owners.len() as u64) as usize;
    owners.swap(0, at);
    owners
}

#[test]
fn no_answer_that_is_shown_lacks_anything_that_was_seen() {
    let (mut shown, mut behind, mut unsettled) = (0, 0, 0);
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let mut owners = Owners { records: BTreeMap::new(), clock: 0 };
        let (mut session, mut truth) = (Seen::default(), BTreeMap::<u64, CausalContext>::new());
        // Writes whose dots the session did not receive, by key.
        let mut unnamed = BTreeMap::<u64, Vec<(Dot, u64)>>::new();
        for _ in 0..3_000 {
            let key = random.below(KEYS);
            let id = ShortId(key);
            let known = truth.entry(key).or_default();
            match random.below(6) {
                // Another client deletes the key, and it is reaped.
                0 if random.below(4) == 0 => {
                    owners.records.retain(|(other, _), _| *other != key);
                    *known = CausalContext::new();
                    unnamed.remove(&key);
                }
                // Another client writes.
                0 | 1 => {
                    let (count, beside) = (1 + random.below(3) as usize, random.below(3) == 0);
                    let written_by = some(&mut random, count);
                    drop(owners.write(key, &written_by, beside));
                }
                2 => {
                    let (count, beside) = (1 + random.below(3) as usize, random.below(3) == 0);
                    let (dot, clock, record) = owners.write(key, &some(&mut random, count), beside);
                    let context = (record.versions.len() == 1).then_some(record.context);
                    match &context {
                        Some(context) => known.join(context),
                        None => unnamed.entry(key).or_default().push((dot, clock)),
                    }
                    session.wrote(id, context, clock, count > 1, evidence(count > 1));
                }
                _ => {
                    let mut asked = if session.needs_majority(id) { Asked::Majority } else { Asked::Some };
                    loop {
                        let answered = match asked {
                            Asked::Some => some(&mut random, 1),
                            Asked::Majority => some(&mut random, 2),
                            Asked::All => vec![0, 1, 2],
                        };
                        let record = owners.merged(key, &answered);
                        if asked == Asked::Majority {
                            owners.store(key, &answered, &record);
                        }
                        let clocks: Vec<u64> = record.versions.iter().map(|(_, clock)| *clock).collect();
                        let evidence = Evidence {
                            is_absent: clocks.is_empty(),
                            is_one_record: asked != Asked::All,
                            ..evidence(asked == Asked::Majority)
                        };
                        let answer = Answer { evidence, ..answer(&record.context, &clocks) };
                        match read(&mut session, id, answer, asked) {
                            Verdict::Shown => {
                                assert!(record.context.includes(known), "seed {seed}: {key} goes back");
                                for (dot, clock) in unnamed.remove(&key).unwrap_or_default() {
                                    let is_later =
                                        asked == Asked::Majority && clocks.iter().any(|other| *other > clock);
                                    assert!(record.context.covers(dot) || is_later, "seed {seed}: {key} lacks a write");
                                }
                                known.join(&record.context);
                                shown += 1;
                                break;
                            }
                            Verdict::Unsettled => {
                                assert!(asked != Asked::Majority, "it would be read for ever");
                                (asked, unsettled) = (Asked::Majority, unsettled + 1);
                            }
                            Verdict::Behind => {
                                assert!(asked != Asked::All, "seed {seed}: all owners have everything");
                                asked = if asked == Asked::Some { Asked::Majority } else { Asked::All };
                                behind += 1;
                            }
                        }
                    }
                }
            }
            if random.below(50) == 0 {
                session = super::super::token::parse(&super::super::token::to_text(&session)).unwrap();
            }
        }
        assert!(session.has_forgotten && session.size < 2 * SIZE_MAX);
    }
    assert!(shown > 10_000 && behind > 1_000 && unsettled > 0, "{shown}, {behind}, {unsettled}");
}

#[test]
fn a_write_that_no_owner_is_known_to_have_had_is_given_up_after_a_while() {
    let (mut seen, id) = (Seen::default(), ShortId(1));
    let context: CausalContext = [Dot { actor: Actor(1), seq: 1 }].into_iter().collect();
    seen.wrote(id, Some(context), 1, false, Evidence::default());
    for asked in [Asked::Some, Asked::Majority, Asked::All] {
        assert_eq!(read(&mut seen, id, answer(&CausalContext::new(), &[]), asked), Verdict::Behind);
    }
    assert_eq!(read(&mut seen, id, answer(&CausalContext::new(), &[]), Asked::Some), Verdict::Shown);

    // Shortly after the write, it may still be in flight.
    seen.wrote(
        id,
        Some([Dot { actor: Actor(1), seq: 1 }].into_iter().collect()),
        dynamo::hlc::clock_of(5_000),
        false,
        Evidence::default(),
    );
    for _ in 0..2 {
        assert_eq!(read(&mut seen, id, Answer { now_s: 6, ..Answer::default() }, Asked::All), Verdict::Behind);
    }
    assert_eq!(read(&mut seen, id, answer(&CausalContext::new(), &[]), Asked::All), Verdict::Behind);

    // Or written again since, under another actor.
    let (early, late) = (dynamo::hlc::clock_of(5_000), dynamo::hlc::clock_of(6_000));
    let again: CausalContext = [Dot { actor: Actor(2), seq: 1 }].into_iter().collect();
    let context: CausalContext = [Dot { actor: Actor(1), seq: 1 }].into_iter().collect();
    seen.wrote(id, Some(context), late, false, Evidence::default());
    for _ in 0..2 {
        assert_eq!(
            read(&mut seen, id, answer(&again, &[early]), Asked::All),
            Verdict::Behind,
            "what is older shows nothing"
        );
    }
    assert_eq!(read(&mut seen, id, answer(&again, &[late]), Asked::All), Verdict::Behind);
    assert_eq!(read(&mut seen, id, answer(&again, &[late]), Asked::Some), Verdict::Shown);
}

#[test]
fn a_session_is_refused_by_another_cluster_and_stays_a_cookie_however_much_it_writes() {
    let mut seen = Seen::default();
    seen.enter(2).unwrap();
    seen.enter(2).unwrap();
    assert!(seen.enter(4).is_err());
    let mut at = 0_u64;
    while !seen.is_full() {
        // Keys, and the actors of their partitions, are distributed like hashes.
        let (key, actor) = (at.wrapping_mul(0x9e37_79b9_7f4a_7c15), at.wrapping_mul(0xbf58_476d_1ce4_e5b9));
        let context = [Dot { actor: Actor(actor), seq: 1_000_000 }].into_iter().collect();
        seen.wrote(ShortId(key >> 16), Some(context), 1, false, evidence(false));
        at += 1;
    }
    assert!((100..200).contains(&at), "{at}");
    let length = super::super::token::to_text(&seen).len();
    assert!((3_000..4_000).contains(&length), "{length} characters");
}
