//! Tests for the checker of strong keys, with histories that a sequential register with expiry allows and ones that it
//! does not.

use super::{ClockError, EPOCH, Intent, NEVER, Response, StrongHistory};
use crate::random::Random;

const TTL_MS: u64 = 1_000;
const INCREMENT: Intent = Intent::Increment { ttl_ms: 0 };

/// Sequential calls, a millisecond apart.
#[derive(Default)]
struct Script {
    history: StrongHistory,
    now_ms: u64,
    clock: u64,
    /// Whether writes are acknowledged without their clocks.
    hides_clocks: bool,
}

impl Script {
    fn call(mut self, intent: Intent, response: Response) -> Self {
        let call = self.history.begin(intent, 1_000 * self.now_ms);
        self.history.succeed(call, response, 1_000 * self.now_ms);
        self.wait(1)
    }

    fn write(mut self, intent: Intent, value: Option<i64>) -> Self {
        self.clock += 1;
        let clock = if self.hides_clocks { 0 } else { self.clock };
        self.call(intent, Response { value, clock, expires_ms: None })
    }

    fn put(self, epoch: i64, ttl_ms: u64) -> Self {
        self.write(Intent::Put { epoch, if_absent: false, ttl_ms }, None)
    }

    fn lock(self, epoch: i64) -> Self {
        self.write(Intent::Put { epoch, if_absent: true, ttl_ms: TTL_MS }, None)
    }

    fn increments(self, sums: &[i64]) -> Self {
        sums.iter().fold(self, |script, sum| script.write(INCREMENT, Some(*sum)))
    }

    fn find(self, intent: Intent, value: i64, expires_ms: u64) -> Self {
        let response = Response { value: Some(value), clock: self.clock, expires_ms: Some(expires_ms) };
        self.call(intent, response)
    }

    fn miss(self) -> Self {
        self.call(Intent::Read, Response::default())
    }

    fn in_doubt(mut self, intent: Intent) -> Self {
        self.history.begin(intent, 1_000 * self.now_ms);
        self
    }

    fn wait(self, ms: u64) -> Self {
        Self { now_ms: self.now_ms + ms, ..self }
    }

    fn is_valid(&self) -> bool {
        self.history.judge(ClockError::default()).is_ok()
    }
}

#[test]
fn a_lock_has_one_holder_at_a_time() {
    for hides_clocks in [false, true] {
        let start = || Script { hides_clocks, ..Script::default() };
        assert!(!start().lock(1).lock(2).is_valid());
        assert!(!start().lock(1).wait(TTL_MS - 10).lock(2).is_valid());
        assert!(!start().put(1, 0).wait(TTL_MS).lock(2).is_valid());
        assert!(start().lock(1).wait(TTL_MS).lock(2).is_valid());
        assert!(start().lock(1).write(Intent::Delete, None).lock(2).is_valid());
    }
}

#[test]
fn only_one_of_two_concurrent_calls_gets_a_lock() {
    let mut history = StrongHistory::default();
    let calls = [1, 2].map(|epoch| history.begin(Intent::Put { epoch, if_absent: true, ttl_ms: TTL_MS }, 0));
    for (call, clock) in calls.into_iter().zip(1..) {
        history.succeed(call, Response::stored(clock), 0);
    }
    assert!(history.judge(ClockError::default()).is_err());
}

#[test]
fn a_touch_extends_a_lock() {
    let touched = || Script::default().lock(1).find(Intent::Touch, EPOCH, 3 * TTL_MS);
    assert!(!touched().wait(2 * TTL_MS).lock(2).is_valid());
    assert!(touched().wait(3 * TTL_MS).lock(2).is_valid());
}

#[test]
fn increments_count_one_by_one() {
    for hides_clocks in [false, true] {
        let start = || Script { hides_clocks, ..Script::default() };
        for sums in [&[1, 1, 7][..], &[1, 1], &[1, 7], &[2]] {
            assert!(!start().increments(sums).is_valid(), "{sums:?}");
        }
        assert!(!start().put(1, 0).increments(&[EPOCH + 1, EPOCH + 1]).is_valid());
        assert!(start().increments(&[1, 2, 3]).is_valid());
    }
}

#[test]
fn a_value_lives_as_long_as_its_ttl() {
    let put = || Script::default().put(1, TTL_MS);
    assert!(put().find(Intent::Read, EPOCH, TTL_MS).wait(TTL_MS).miss().is_valid());
    assert!(!put().miss().find(Intent::Read, EPOCH, TTL_MS).is_valid());
    assert!(!put().wait(2 * TTL_MS).find(Intent::Read, EPOCH, TTL_MS).is_valid());
    assert!(!put().find(Intent::Read, EPOCH, 2 * TTL_MS).is_valid());
    assert!(!Script::default().put(1, 0).wait(TTL_MS).miss().is_valid());
}

#[test]
fn a_write_in_doubt_takes_effect_at_most_once() {
    let deleted = Script::default().in_doubt(Intent::Delete).put(2, 0).miss().miss();
    assert!(deleted.is_valid());
    assert!(!deleted.put(4, 0).miss().is_valid());
    let counted = Script::default().in_doubt(INCREMENT).increments(&[1, 3]);
    assert!(counted.is_valid());
    assert!(!counted.increments(&[5]).is_valid());
}

#[test]
fn an_acknowledged_write_takes_effect_and_a_denied_one_does_not() {
    let deleted = Script::default().put(1, 0).call(Intent::Delete, Response::stored(0));
    assert!(!deleted.increments(&[EPOCH + 1]).is_valid());
    let mut counted = Script::default().in_doubt(INCREMENT).increments(&[2]);
    counted.history.deny(0);
    assert!(!counted.is_valid());
}

/// A correct register.
#[derive(Default)]
struct Register {
    value: Option<i64>,
    clock: u64,
    expires_ms: u64,
}

impl Register {
    /// `None` for a conflict. A swap expects the version with the clock `expected`.
    fn apply(&mut self, intent: Intent, expected: u64, now_ms: u64) -> Option<Response> {
        let live = self.value.filter(|_| now_ms < self.expires_ms);
        let after = |ttl_ms| if ttl_ms == 0 { NEVER } else { now_ms + ttl_ms };
        (self.value, self.expires_ms) = match (intent, live) {
            (Intent::Read | Intent::Touch, None) => return Some(Response::default()),
            (Intent::Put { if_absent: true, .. }, Some(_)) => return None,
            (Intent::Swap { .. }, _) if expected != self.clock => return None,
            (Intent::Read, _) => (live, self.expires_ms),
            (Intent::Touch, _) => (live, self.expires_ms.max(after(100))),
            (Intent::Put { epoch, ttl_ms, .. }, _) => (Some(epoch * EPOCH), after(ttl_ms)),
            (Intent::Swap { sum, ttl_ms }, _) => (Some(sum), after(ttl_ms)),
            (Intent::Increment { ttl_ms }, None) => (Some(1), after(ttl_ms)),
            (Intent::Increment { .. }, Some(value)) => (Some(value + 1), self.expires_ms),
            (Intent::Delete, _) => (None, NEVER),
        };
        self.clock += u64::from(!matches!(intent, Intent::Read | Intent::Touch));
        let is_shown = matches!(intent, Intent::Read | Intent::Touch | Intent::Increment { .. });
        Some(Response { value: self.value, clock: self.clock, expires_ms: is_shown.then_some(self.expires_ms) })
    }
}

fn random_history(random: &mut Random) -> StrongHistory {
    let (mut history, mut register) = (StrongHistory::default(), Register::default());
    let (mut sent, mut applied, mut last_read) = (Vec::new(), Vec::new(), (0, 0));
    let [in_doubt, clockless, expiring, touches, puts] = [(); 5].map(|()| *random.pick(&[0, 100, 500]));
    for now_ms in (0..2_000).step_by(10) {
        match random.below(3) {
            0 if !sent.is_empty() => {
                let (call, intent, expected) = sent.swap_remove(random.index(sent.len()));
                applied.push((call, intent, register.apply(intent, expected, now_ms), register.clock));
            }
            1 if !applied.is_empty() => match applied.swap_remove(random.index(applied.len())) {
                _ if random.chance(in_doubt) => {}
                (call, _, None, _) => history.deny(call),
                (call, intent, Some(mut response), clock) => {
                    if intent == Intent::Read {
                        last_read = (response.value.unwrap_or(0), clock);
                    } else if intent != Intent::Touch && random.chance(clockless) {
                        (response.clock, response.expires_ms) = (0, None);
                    }
                    history.succeed(call, response, 1_000 * now_ms);
                }
            },
            _ => {
                let ttl_ms = if random.chance(expiring) { random.between(1, 200) } else { 0 };
                let intent = match random.below(8) {
                    _ if random.chance(puts) => {
                        Intent::Put { epoch: history.next_epoch(), if_absent: random.chance(500), ttl_ms }
                    }
                    0 => Intent::Delete,
                    1 => Intent::Swap { sum: last_read.0 + 1, ttl_ms },
                    2..5 => Intent::Increment { ttl_ms },
                    _ if random.chance(touches) => Intent::Touch,
                    _ => Intent::Read,
                };
                sent.push((history.begin(intent, 1_000 * now_ms), intent, last_read.1));
            }
        }
    }
    history
}

#[test]
fn concurrent_calls_on_a_correct_register_are_accepted() {
    for seed in 0..500 {
        assert_eq!(random_history(&mut Random::new(seed)).judge(ClockError::default()), Ok(()), "seed {seed}");
    }
}
