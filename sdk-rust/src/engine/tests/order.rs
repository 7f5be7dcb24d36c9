//! Tests that operations on one key take effect in submission order, even against a node that executes each batch in
//! random order.

use dynamo::{
    layout::Level,
    operation::{Increment, Sibling, value_hash},
};

use super::*;

/// A model of one key on a node that gives no ordering guarantee.
#[derive(Default)]
struct Register {
    value: Option<Bytes>,
    clock: u64,
}

impl Register {
    fn execute(&mut self, action: &Action) -> Reply {
        self.clock += 1;
        let outcome = match action {
            Action::Put { .. } | Action::Delete { .. } => {
                self.value = Some(Bytes::copy_from_slice(action.payload())).filter(|value| !value.is_empty());
                Outcome::Stored { context: Some("context".into()), siblings: 1, clock: self.clock }
            }
            Action::Increment { increment, .. } => match increment.apply(self.value.as_deref()) {
                Ok(sum) => found(self.value.insert(sum.to_string().into())),
                Err(failure) => Outcome::Failed(failure),
            },
            _ => self.value.as_ref().map_or(Outcome::NotFound { context: Bytes::new() }, found),
        };
        Reply { outcome, receipt: Receipt::default() }
    }
}

fn found(value: &Bytes) -> Outcome {
    let sibling = Sibling { value: value.clone(), value_bytes: 0, clock: 1, hash: value_hash(value), expires: 0 };
    Outcome::Found { siblings: vec![sibling], context: Bytes::new() }
}

/// The part of a result that a caller can observe.
fn shown(result: Result<Reply, Error>) -> Result<Option<Bytes>, &'static str> {
    match result.map_err(|error| error.code())?.outcome {
        Outcome::Found { siblings, .. } => Ok(Some(siblings[0].value.clone())),
        Outcome::NotFound { .. } | Outcome::Stored { .. } => Ok(None),
        Outcome::Failed(failure) => Err(Error::from_failure(failure).code()),
    }
}

const GET: Action = Action::Get { without_values: false };

fn put(number: u64) -> Action {
    Action::put(number.to_string().into(), Basis::Local, 0)
}

fn add(by: i64, bounds: Option<(i64, i64)>) -> Action {
    let increment = Increment { by, bounds, ..Increment::default() };
    Action::Increment { increment, op_id: OpId::NONE, seen_clock: 0, ttl_ms: 0 }
}

impl Bench {
    fn ordered(is_strong: bool, in_flight_max: usize) -> Self {
        let (mut bench, mut layout) = (Self::with(3, in_flight_max, None, false), layout(3));
        if is_strong {
            layout.buckets.entry("default".to_owned()).or_default().conflict_rule = crate::ConflictRule::Strong;
        }
        bench.engine.set_layout(Arc::new(layout), bench.now);
        Self { notes: Arc::new(Notes(Mutex::default(), true)), ..bench }
    }

    /// Answers a call. With `random`, it is executed in any order, and some of its operations are refused.
    fn serve(&mut self, register: &mut Register, mut random: Option<&mut Random>) {
        let mut draw = |end: usize| random.as_mut().map_or(0, |random| random.below(end as u64) as usize);
        self.settle();
        if self.calls.is_empty() {
            return self.pass(5);
        }
        let (call, _) = self.calls.remove(draw(self.calls.len()));
        let mut actions: Vec<_> = self.engine.operations(call).map(|it| it.0.action.clone()).enumerate().collect();
        let mut replies = vec![failed(ErrorCode::Unavailable); actions.len()];
        while !actions.is_empty() {
            let (at, action) = actions.remove(draw(actions.len()));
            if draw(20) != 1 {
                replies[at] = register.execute(&action);
            }
        }
        self.engine.answered(self.now, call, &ReplyHeader { epoch: 1, ..ReplyHeader::default() }, replies);
        self.settle();
    }

    /// The sizes of the calls that these actions take on a node that keeps their order.
    fn calls_for(mut self, actions: impl IntoIterator<Item = Action>) -> Vec<usize> {
        actions.into_iter().for_each(|action| self.submit("k", action, 60_000));
        let mut register = Register::default();
        while !self.engine.is_idle() {
            self.serve(&mut register, None);
        }
        self.sent.iter().map(|(_, operations)| operations.len()).collect()
    }
}

#[test]
fn random_operations_give_the_results_of_a_sequential_model() {
    for seed in 0..200 {
        let (mut random, is_strong) = (Random::new(seed), seed % 2 == 0);
        let mut bench = Bench::ordered(is_strong, [1, 7, 1_024][seed as usize % 3]);
        let (mut register, mut model, mut expected) = (Register::default(), Register::default(), Vec::new());
        for number in 0..150 {
            let action = match random.below(if is_strong { 30 } else { 10 }) {
                0 => Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 },
                1..5 => GET,
                5..10 => put(number),
                10..16 => add(random.below(9) as i64 - 4, None),
                _ => add(-30, Some((0, i64::MAX))),
            };
            expected.push(shown(Ok(model.execute(&action))));
            bench.submit("k", action, 600_000);
            if random.below(10) == 0 {
                bench.serve(&mut register, Some(&mut random));
            }
        }
        while !bench.engine.is_idle() {
            bench.serve(&mut register, Some(&mut random));
        }
        let results: Vec<_> = (1..=150).map(|token| shown(bench.notes.only(token))).collect();
        assert_eq!((results, register.value), (expected, model.value), "seed {seed}");
        assert!(bench.engine.load() == (0, 0) && bench.engine.queues.by_key.is_empty(), "seed {seed}");
        assert_eq!(bench.engine.take_released(), 150);
    }
}

#[test]
fn the_writes_of_a_hot_key_share_calls() {
    let calls = |is_strong, actions: Vec<Action>| Bench::ordered(is_strong, 1_024).calls_for(actions);
    assert_eq!(calls(false, (0..130).map(put).collect()), [1, 64, 64, 1]);
    assert_eq!(calls(false, (0..50).flat_map(|number| [put(number), GET]).collect()), [1, 1, 49]);
    assert_eq!(calls(true, vec![add(1, None); 5_000]), [1, 1]);
    assert_eq!(calls(true, vec![add(-1, Some((0, i64::MAX))); 5_000]), [1], "all are refused together");
}

#[test]
fn a_get_that_names_the_level_of_its_bucket_joins_the_pipeline() {
    let calls = |level, r| {
        let (mut bench, mut layout) = (Bench::ordered(false, 1_024), layout(3));
        layout.buckets.entry("default".to_owned()).or_default().r = r;
        bench.engine.set_layout(Arc::new(layout), bench.now);
        for (action, level) in [(put(1), None), (put(2), None), (GET, Some(level))] {
            bench.consistency.level = level;
            bench.submit("k", action, 60_000);
        }
        bench.consistency.level = None;
        bench.calls_for([put(3)])
    };
    assert_eq!(calls(Level::Available, 0), [1, 2]);
    assert_eq!([calls(Level::Quorum, 0), calls(Level::Available, 1)], [[1; 4]; 2]);
}

#[test]
fn a_put_without_a_response_delays_only_its_own_key_until_its_deadline() {
    let mut bench = Bench::ordered(false, 1_024);
    for (key, timeout_ms) in [("k", 100), ("k", 50), ("k", 1_000), ("k", 1_000), ("other", 1_000)] {
        bench.put(key, timeout_ms);
    }
    bench.engine.cancel(bench.now, &mut [3]);
    bench.pass(110);
    let [first, second] = [1, 2].map(|token| bench.notes.only(token).unwrap_err());
    assert!(first.maybe_applied() && second.maybe_applied() && second.message().contains("earlier calls"));
    let sent = bench.sent.iter().flat_map(|(_, operations)| operations);
    assert_eq!(sent.map(|it| it.action.op_id().unwrap().sequence).collect::<Vec<_>>(), [1, 5, 4]);
}

#[test]
fn a_get_behind_a_refused_put_is_sent_to_a_node() {
    let mut bench = Bench::ordered(false, 1_024);
    [put(1), put(2), GET].into_iter().for_each(|action| bench.submit("k", action, 1_000));
    let mut register = Register::default();
    bench.serve(&mut register, None);
    bench.answer(0, &failed(ErrorCode::TooLarge));
    bench.serve(&mut register, None);
    assert_eq!([2, 3].map(|token| shown(bench.notes.only(token))), [Err("too_large"), Ok(Some("1".into()))]);
}

#[test]
fn a_get_is_answered_although_the_put_before_it_is_canceled_in_flight() {
    let mut bench = Bench::ordered(false, 1_024);
    [put(1), put(2), GET, put(4)].into_iter().for_each(|action| bench.submit("k", action, 1_000));
    let mut register = Register::default();
    bench.serve(&mut register, None);
    bench.engine.cancel(bench.now, &mut [2]);
    bench.serve(&mut register, None);
    assert_eq!((shown(bench.notes.only(3)), bench.notes.count()), (Ok(Some("2".into())), 3));
}
