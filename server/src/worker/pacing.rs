//! Slows clients that write in bulk while others wait for single writes. Where processors or disks are busy, a single write waits at
//! each step of its way, on this node and on the other owners. So bulk writes are held back where they begin, at their coordinator.
//!
//! The pauses are as long as they have to be: they grow with every single write that is late, and shrink with every other, so that
//! less than one in a hundred is late. With processors and disks to spare there are none.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A single write is late when it takes so many times as long as the quick ones: between two and three times the slowest of a hundred
/// on a quiet machine.
const LATE_TIMES_QUICK: f64 = 4.5;

/// Where writes differ much by themselves, it must also take so many times their 99th percentile without bulk writes. Clients wait
/// longer than a node sees, and the estimate is rough: so this is far from the three times that they are to wait at most.
const LATE_TIMES_TAIL: f64 = 1.4;

/// No single write is late before that: no client would notice.
const LATE_MIN: Duration = Duration::from_micros(400);

/// The share of single writes that count as quick: some find nothing in their way under any load.
const QUICK_SHARE: f64 = 0.05;

/// What quick writes are taken to need where bulk writes came first, and none was seen without them: the flush of a fast disk.
const QUICK_ASSUMED: Duration = Duration::from_micros(200);

/// How far an estimate of a percentile moves with one write, at most.
const STEP: f64 = 0.1;

/// The pause for one bulk write, in seconds. A call shortens its pauses so that it ends in time.
const PAUSE_MIN: f64 = 4e-6;
const PAUSE_MAX: f64 = 2e-3;

/// How much longer pauses get with a late write, and how much shorter with any other.
const GROWTH: f64 = 1.2;
const DECAY: f64 = 0.9988;

/// Where a late write follows the last one within so many, pauses grow faster: that is hardly chance, and the late writes until they are
/// long enough count for the slowest of a hundred, too.
const SWAMPED_WITHIN: u8 = 20;
const SWAMPED_GROWTH: f64 = 2.0;

/// They also shrink with time, to half within this: a few single writes a second are not worth most of the throughput.
const HALF_LIFE: Duration = Duration::from_secs(4);

/// What the longest pauses do not prevent has another cause, such as a distant replica. So more time is allowed with every write that is
/// late beside them, until none is and the pauses fade. After some minutes they are tried again.
const EXCUSED_GROWTH: f64 = 1.03;
const EXCUSED_FOR: Duration = Duration::from_secs(300);

/// How much of that time is left after a single write without bulk writes: the cause may have passed, and these show what is usual now.
const EXCUSED_DECAY: f64 = 0.99;

/// For how long after the last single write its client counts as present.
const PRESENT_FOR: Duration = Duration::from_millis(250);

/// The same for bulk writes. Their client may have all that it keeps in flight waiting at another node, and come back with many at once.
const BULK_PRESENT_FOR: Duration = Duration::from_secs(2);

/// By how much timers may be late. Bulk writes make up for that, so that a short pause does not become a long one.
const TIMER_SLACK: Duration = Duration::from_millis(1);

/// Shared by the workers of a node.
#[derive(Debug, Default)]
pub(crate) struct Pacing(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// How long quick single writes take, and the slowest of a hundred without bulk writes, in seconds.
    quick: f64,
    tail: f64,
    /// How long single writes take even beside the longest pauses, and until when that counts.
    excused: Option<(f64, Instant)>,
    pause: f64,
    /// For how many more writes a late one shows that they are swamped.
    swamped_for: u8,
    /// When the last single write ended.
    single_at: Option<Instant>,
    /// When the next bulk write may begin.
    bulk_at: Option<Instant>,
}

impl Pacing {
    /// A single write has taken so long.
    pub(super) fn note_single(&self, now: Instant, took: Duration) {
        let (state, took) = (&mut *self.lock(), took.as_secs_f64());
        let since = state.single_at.replace(now).map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let is_alone = !is_within(state.bulk_at, now, BULK_PRESENT_FOR);
        // Beside bulk writes it hardly rises: they must not pass for what is usual.
        let share = if is_alone { QUICK_SHARE } else { QUICK_SHARE / 10.0 };
        let first = if is_alone { took } else { took.min(QUICK_ASSUMED.as_secs_f64()) };
        state.quick = if state.quick > 0.0 { follow(state.quick, share, took) } else { first };
        if is_alone {
            // Within bounds, so that it neither begins at nothing nor remembers a stall for long.
            state.tail = follow(state.tail, 0.99, took).clamp(state.quick, 10.0 * state.quick);
            state.excused = state.excused.map(|(excused, until)| (excused * EXCUSED_DECAY, until));
        }
        let late = (LATE_TIMES_QUICK * state.quick).max(LATE_TIMES_TAIL * state.tail).max(LATE_MIN.as_secs_f64());
        let excused = state.excused.filter(|(_, until)| now < *until).map_or(0.0, |(excused, _)| excused);
        let (late, is_longest) = (late.max(excused), state.pause >= PAUSE_MAX / GROWTH);
        state.pause *= DECAY * 0.5_f64.powf(since.div_duration_f64(HALF_LIFE));
        if took <= late || is_alone {
            state.swamped_for = state.swamped_for.saturating_sub(1);
            return;
        }
        if is_longest {
            state.excused = Some((late * EXCUSED_GROWTH, now + EXCUSED_FOR));
        }
        let growth = if state.swamped_for > 0 { SWAMPED_GROWTH } else { GROWTH };
        (state.pause, state.swamped_for) = ((state.pause * growth).clamp(PAUSE_MIN, PAUSE_MAX), SWAMPED_WITHIN);
    }

    /// Bulk writes are about to begin. Returns whether they have to wait for [`Pacing::turn`].
    pub(super) fn note_bulk(&self, now: Instant) -> bool {
        let state = &mut *self.lock();
        state.bulk_at = state.bulk_at.max(now.checked_sub(TIMER_SLACK));
        state.pause >= PAUSE_MIN && is_within(state.single_at, now, PRESENT_FOR)
    }

    /// When so many bulk writes may begin, `latest` at the latest.
    pub(super) fn turn(&self, writes: usize, latest: Instant) -> Instant {
        let state = &mut *self.lock();
        let Some(turn) = state.bulk_at.filter(|turn| *turn < latest) else { return latest };
        state.bulk_at = Some(turn + Duration::from_secs_f64(state.pause * writes as f64));
        turn
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_within(at: Option<Instant>, now: Instant, time: Duration) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < time)
}

/// Moves an estimate so that it comes to rest where this share of all samples is below it.
fn follow(estimate: f64, share: f64, sample: f64) -> f64 {
    estimate * (1.0 + STEP * if sample > estimate { share } else { share - 1.0 })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{HALF_LIFE, PAUSE_MAX, PRESENT_FOR, Pacing};

    const QUICK: Duration = Duration::from_micros(300);
    const SLOW: Duration = Duration::from_micros(2_500);

    /// Single writes of which every tenth takes so long.
    fn write(pacing: &Pacing, now: Instant, count: usize, tenth: Duration) {
        (1..=count).for_each(|number| pacing.note_single(now, if number % 10 == 0 { tenth } else { QUICK }));
    }

    #[test]
    fn bulk_writes_pause_only_while_single_writes_are_late_and_never_too_long() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        assert!(!pacing.note_bulk(now));
        write(&pacing, now, 1_000, 2 * QUICK);
        assert!(!pacing.note_bulk(now));
        write(&pacing, now, 110, SLOW);
        assert!(pacing.note_bulk(now));
        let latest = now + Duration::from_millis(60);
        let turns = [(); 4].map(|()| pacing.turn(20, latest));
        assert!(turns[0] <= now);
        assert_eq!((turns[1] - turns[0], turns[2], turns[3]), (Duration::from_millis(40), latest, latest));
        assert!(!pacing.note_bulk(now + PRESENT_FOR), "the single writes have ended");
        write(&pacing, now, 10_000, QUICK);
        assert!(!pacing.note_bulk(now));
    }

    #[test]
    fn pauses_grow_quickly_while_all_single_writes_are_late_and_fade_with_time() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        pacing.note_single(now, QUICK);
        pacing.note_bulk(now);
        (0..12).for_each(|_| pacing.note_single(now, SLOW));
        assert_eq!(pacing.lock().pause, PAUSE_MAX);
        let later = now + 10 * HALF_LIFE;
        pacing.note_single(later, QUICK);
        assert!(!pacing.note_bulk(later));
    }

    #[test]
    fn bulk_writes_that_came_first_pause_too() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        pacing.note_bulk(now);
        (0..10).for_each(|_| pacing.note_single(now, SLOW));
        assert!(pacing.note_bulk(now));
    }

    #[test]
    fn what_is_late_while_bulk_writes_wait_at_another_node_does_not_pass_for_usual() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        write(&pacing, now, 1_000, QUICK);
        pacing.note_bulk(now);
        let later = now + Duration::from_secs(1);
        write(&pacing, later, 400, SLOW);
        assert!(pacing.note_bulk(later));
    }

    #[test]
    fn pauses_that_do_not_help_end() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        pacing.note_bulk(now);
        let is_slowed = |_: &usize| {
            write(&pacing, now, 100, 10 * SLOW);
            pacing.lock().pause > PAUSE_MAX / 50.0
        };
        assert!((1..300).contains(&(0..1_000).filter(is_slowed).count()));
    }

    #[test]
    fn a_slow_disk_that_has_recovered_excuses_nothing() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        pacing.note_bulk(now);
        write(&pacing, now, 20_000, 10 * SLOW);
        let later = now + 10 * HALF_LIFE;
        write(&pacing, later, 1_000, QUICK);
        assert!(!pacing.note_bulk(later));
        write(&pacing, later, 100, SLOW);
        assert!(pacing.note_bulk(later));
    }

    #[test]
    fn what_single_writes_take_by_themselves_is_not_held_against_bulk_writes() {
        let (pacing, now) = (Pacing::default(), Instant::now());
        write(&pacing, now, 1_000, SLOW);
        assert!(!pacing.note_bulk(now));
        write(&pacing, now, 1_000, SLOW);
        assert!(!pacing.note_bulk(now));
        write(&pacing, now, 1_000, 4 * SLOW);
        assert!(pacing.note_bulk(now));
    }

    #[test]
    fn less_than_one_single_write_in_a_hundred_is_late() {
        let (pacing, now, mut late) = (Pacing::default(), Instant::now(), 0);
        pacing.note_bulk(now);
        for number in 1_u32..100_000 {
            // As if every microsecond of pause made a late write rarer.
            let share = number.wrapping_mul(2_654_435_761) >> 16;
            let is_late = f64::from(share % 1_000) < 200.0 - pacing.lock().pause * 5e6;
            late += u32::from(is_late);
            pacing.note_single(now, if is_late { SLOW } else { QUICK });
        }
        assert!((300..1_000).contains(&late), "{late} of 100,000");
    }
}
