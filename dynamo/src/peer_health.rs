//! The circuit breaker for one peer: a failure detector (paper, section 4.8.3) that observes only its user's own calls.
//! Each worker of a node has one for every other node, and each client has one for every node; the simulator runs the
//! same code. It decides when to stop sending and when to try again. It neither connects nor queues.
//!
//! It opens for two reasons. The peer is *slow* if several calls in a row are overdue, or half of at least
//! [`Settings::calls_min`] calls within ten seconds. Nothing is then sent for a while, and one trial call decides
//! whether to resume. The peer is *silent* if it answers neither a call nor the ping that follows it, and sends nothing
//! else. A ping needs no disk, so this is detected within a fraction of a second however slow the disk is. The first
//! message from a silent peer closes the breaker again.
//!
//! While there is no connection, one attempt at a time (connect and handshake) probes the peer, with exponential
//! backoff and jitter, so that a returning peer does not get all connections at the same instant.

use core::time::Duration;

use crate::tick::Tick;

/// How long calls count towards the proportion of overdue ones.
const WINDOW_MS: u64 = 10_000;

/// How long a peer stays suspect after an overdue call if no other call is answered.
const SUSPICION_MS: u64 = 3_000;

/// Pauses stop doubling after this many, by which time each has reached its maximum.
const DOUBLINGS_MAX: u32 = 10;

/// The thresholds at which a breaker opens, and the lengths of its pauses.
#[derive(Debug)]
pub struct Settings {
    /// Overdue calls in a row that open the breaker.
    pub overdue_in_a_row: u32,
    /// The minimum number of calls in a window for the proportion of overdue ones to count.
    pub calls_min: u32,
    /// The backoff before a trial call to a slow peer on the same connection. `None` if the connection is closed
    /// instead, in which case the next connection is the trial.
    pub rest: Option<Pauses>,
    /// The backoff between connection attempts while they are refused.
    pub refused: Pauses,
    /// The backoff between connection attempts while the peer does not respond at all.
    pub silent: Pauses,
    /// Whether a successful connection resets the backoff. Otherwise only a response to a call does.
    pub is_connection_enough: bool,
}

/// An exponential backoff.
#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    pub first_ms: u64,
    pub longest_ms: u64,
}

impl Settings {
    /// For a worker of a node, which keeps the connection to a slow node open, so that late answers still count.
    pub const NODE: Self = Self {
        // One may be a hiccup, three are a pattern.
        overdue_in_a_row: 3,
        calls_min: 10,
        // Initially as long as a slow disk flush. A trial costs one client at most a hedged request, so trials can be
        // frequent.
        rest: Some(Pauses { first_ms: 500, longest_ms: 4_000 }),
        // Longer than a process takes to restart its listener, but short compared with a client's timeout. An attempt
        // costs one packet, and the peer may be back at any moment.
        refused: Pauses { first_ms: 200, longest_ms: 800 },
        // Each attempt occupies a connection until it times out.
        silent: Pauses { first_ms: 200, longest_ms: 5_000 },
        // A connection includes a completed handshake, and backing off from a slow node does not close the connection.
        is_connection_enough: true,
    };

    /// For a client, which closes the connection to a node that is slow, since others can serve its operations.
    pub const CLIENT: Self = Self {
        // More than for a node: a client's call waits for other nodes, too, and may be overdue because of them.
        overdue_in_a_row: 5,
        calls_min: 20,
        rest: None,
        // The node may be restarting, and there are many clients, so retry soon at first, and rarely later.
        refused: Pauses { first_ms: 50, longest_ms: 5_000 },
        // Every operation that is sent to a silent node loses a whole attempt timeout.
        silent: Pauses { first_ms: 1_000, longest_ms: 30_000 },
        // A node that accepts connections but answers no calls would otherwise be retried at the shortest interval
        // forever.
        is_connection_enough: false,
    };
}

impl Pauses {
    /// The pause after `earlier` previous pauses.
    fn after(self, earlier: u32) -> u64 {
        (self.first_ms << earlier.min(DOUBLINGS_MAX)).min(self.longest_ms)
    }
}

/// Why a connection ended or an attempt to connect failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The connection was refused, closed or reset: the host is up.
    Refused,
    Silent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// Operations are sent.
    Closed,
    /// Nothing is sent: the peer answers, but too many answers are late.
    Slow {
        /// The time of the trial.
        until: Tick,
    },
    /// Nothing is sent until a message arrives from the peer or another connection is made.
    Silent,
}

#[derive(Clone, Copy, Debug)]
pub struct Breaker {
    settings: &'static Settings,
    state: BreakerState,
    overdue_in_a_row: u32,
    window_began: Tick,
    calls: u32,
    overdue: u32,
    rests: u32,
    failed_attempts: u32,
    last_received: Tick,
    last_overdue: Tick,
    /// A write was overdue, and none has been answered in time since.
    is_write_overdue: bool,
}

impl Breaker {
    pub const fn new(settings: &'static Settings) -> Self {
        Self {
            settings,
            state: BreakerState::Closed,
            overdue_in_a_row: 0,
            window_began: Tick(0),
            calls: 0,
            overdue: 0,
            rests: 0,
            failed_attempts: 0,
            last_received: Tick(0),
            last_overdue: Tick(0),
            is_write_overdue: false,
        }
    }

    pub fn state(&self) -> BreakerState {
        self.state
    }

    pub fn is_open(&self) -> bool {
        self.state != BreakerState::Closed
    }

    /// Whether nothing has arrived from the peer since `began`.
    pub fn is_quiet_since(&self, began: Tick) -> bool {
        self.last_received <= began
    }

    /// Whether calls to the peer were overdue recently, or the breaker is open.
    pub fn is_suspect(&self, now: Tick) -> bool {
        let is_recent = now.since(self.last_overdue) <= SUSPICION_MS;
        (self.overdue_in_a_row > 0 && is_recent) || self.is_open()
    }

    /// Records that a call was answered, in time or late. Reads that are answered in time do not clear an overdue
    /// write, which may wait for a disk that hangs.
    pub fn call_answered(&mut self, now: Tick, is_late: bool, is_write: bool) {
        self.message_received(now);
        self.is_write_overdue &= is_late || !is_write;
        // A late call was counted when it became overdue.
        if !is_late && !self.is_write_overdue {
            self.count(now);
            (self.overdue_in_a_row, self.rests, self.failed_attempts) = (0, 0, 0);
        }
    }

    pub fn call_overdue(&mut self, now: Tick, is_write: bool) {
        self.is_write_overdue |= is_write;
        self.count(now);
        self.last_overdue = now;
        self.overdue += 1;
        self.overdue_in_a_row += 1;
        let is_half = self.calls >= self.settings.calls_min && self.overdue * 2 >= self.calls;
        if !self.is_open() && (self.overdue_in_a_row >= self.settings.overdue_in_a_row || is_half) {
            self.state = match self.settings.rest {
                Some(rest) => BreakerState::Slow { until: now.after(rest.after(self.rests)) },
                None => BreakerState::Silent,
            };
            self.rests += 1;
        }
    }

    /// Records that any message arrived from the peer, such as the answer to a ping: the peer is alive, which says
    /// nothing about its disk.
    pub fn message_received(&mut self, now: Tick) {
        self.last_received = self.last_received.max(now);
        if self.state == BreakerState::Silent {
            // The peer was unreachable, not slow: the overdue calls say nothing about how quickly it answers now.
            self.close(now, 0);
        }
    }

    /// Opens the breaker: neither a call nor a ping was answered, and nothing else arrived.
    pub fn went_silent(&mut self) {
        self.state = BreakerState::Silent;
    }

    /// Starts the trial of a slow peer: after one more overdue call the breaker opens again, for longer.
    pub fn start_trial(&mut self, now: Tick) {
        if self.is_open() {
            self.close(now, self.settings.overdue_in_a_row - 1);
        }
    }

    /// Closes the breaker: a connection was made.
    pub fn connected(&mut self, now: Tick) {
        let failed_attempts = if self.settings.is_connection_enough { 0 } else { self.failed_attempts };
        *self = Self { window_began: now, last_received: now, failed_attempts, ..Self::new(self.settings) };
    }

    /// The peer has another address: failures at the last one say nothing about it.
    pub fn moved(&mut self) {
        self.failed_attempts = 0;
    }

    /// The time to wait before the next attempt to connect, after one failed or a connection ended; `jitter` is any
    /// random number.
    pub fn reconnect_pause(&mut self, reason: DisconnectReason, jitter: u64) -> Duration {
        let pauses = match reason {
            DisconnectReason::Refused => self.settings.refused,
            DisconnectReason::Silent => self.settings.silent,
        };
        let half_us = pauses.after(self.failed_attempts) * 1_000 / 2;
        self.failed_attempts += 1;
        // Between half and all of the time: spread out, but never at once. The upper half of the product is a number up
        // to `half_us`.
        let random_us = (u128::from(jitter) * u128::from(half_us + 1)) >> 64;
        Duration::from_micros(half_us + random_us as u64)
    }

    fn close(&mut self, now: Tick, overdue_in_a_row: u32) {
        self.state = BreakerState::Closed;
        self.overdue_in_a_row = overdue_in_a_row;
        (self.window_began, self.calls, self.overdue) = (now, 0, 0);
    }

    fn count(&mut self, now: Tick) {
        if now.since(self.window_began) > WINDOW_MS {
            (self.window_began, self.calls, self.overdue) = (now, 0, 0);
        }
        self.calls += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::{Breaker, BreakerState, DisconnectReason, Settings};
    use crate::tick::Tick;

    fn of_node() -> Breaker {
        Breaker::new(&Settings::NODE)
    }

    #[test]
    fn three_overdue_calls_in_a_row_open_it_and_an_answer_between_starts_over() {
        let mut breaker = of_node();
        breaker.call_overdue(Tick(1), true);
        breaker.call_overdue(Tick(2), true);
        assert!(breaker.is_suspect(Tick(3)) && !breaker.is_suspect(Tick(9_000)) && !breaker.is_open());
        breaker.call_answered(Tick(3), false, true);
        assert!(!breaker.is_suspect(Tick(3)));
        breaker.call_overdue(Tick(4), true);
        breaker.call_overdue(Tick(5), true);
        assert!(!breaker.is_open());
        breaker.call_overdue(Tick(6), true);
        assert_eq!(breaker.state(), BreakerState::Slow { until: Tick(506) });
    }

    #[test]
    fn half_of_ten_calls_open_it_but_not_those_of_an_older_window() {
        let half = |last: u64| {
            let mut breaker = of_node();
            for at in 0..4 {
                breaker.call_answered(Tick(at), false, true);
                breaker.call_overdue(Tick(at), true);
            }
            breaker.call_answered(Tick(last - 1), false, true);
            breaker.call_overdue(Tick(last), true);
            breaker.is_open()
        };
        assert!(half(10), "5 of 10");
        assert!(!half(20_001), "1 of 2 in this window");
    }

    #[test]
    fn a_slow_peer_rests_and_has_one_trial_which_late_answers_and_pings_do_not_replace() {
        let mut breaker = of_node();
        (0..3).for_each(|_| breaker.call_overdue(Tick(1_000), true));
        breaker.call_answered(Tick(1_100), true, true);
        breaker.message_received(Tick(1_100));
        assert_eq!(breaker.state(), BreakerState::Slow { until: Tick(1_500) });
        breaker.start_trial(Tick(1_500));
        assert!(!breaker.is_open());
        breaker.call_overdue(Tick(2_000), true);
        assert_eq!(breaker.state(), BreakerState::Slow { until: Tick(3_000) }, "twice as long");
        breaker.start_trial(Tick(3_000));
        breaker.call_answered(Tick(3_001), false, true);
        (0..3).for_each(|_| breaker.call_overdue(Tick(4_000), true));
        assert_eq!(breaker.state(), BreakerState::Slow { until: Tick(4_500) }, "an answer in time forgives");
    }

    #[test]
    fn any_message_closes_it_for_a_peer_that_was_silent() {
        for receive in [
            |breaker: &mut Breaker| breaker.message_received(Tick(9)),
            |breaker: &mut Breaker| breaker.call_answered(Tick(9), true, true),
        ] {
            let mut breaker = of_node();
            assert!(breaker.is_quiet_since(Tick(5)));
            breaker.call_overdue(Tick(6), true);
            breaker.went_silent();
            assert!(breaker.is_open() && breaker.is_suspect(Tick(8)));
            receive(&mut breaker);
            assert!(!breaker.is_open() && !breaker.is_suspect(Tick(9)) && !breaker.is_quiet_since(Tick(5)));
        }
    }

    /// Twenty pauses in milliseconds, with jitter from none to nearly all there can be.
    fn pauses(breaker: &mut Breaker, reason: DisconnectReason) -> Vec<u128> {
        (0..20).map(|at| breaker.reconnect_pause(reason, at * (u64::MAX / 20)).as_millis()).collect()
    }

    #[test]
    fn a_refused_node_is_tried_again_within_a_second_and_a_silent_one_within_five() {
        for (reason, longest) in [(DisconnectReason::Refused, 800), (DisconnectReason::Silent, 5_000)] {
            let mut breaker = of_node();
            let pauses = pauses(&mut breaker, reason);
            assert!(pauses[0] >= 100 && pauses[0] <= 200, "{pauses:?}");
            assert!(pauses.iter().all(|&pause| pause <= longest), "{pauses:?}");
            assert!(pauses[10..].iter().all(|&pause| pause >= longest / 2), "{pauses:?}");
            assert!(pauses[19] > longest * 9 / 10, "the jitter spreads them: {pauses:?}");
            breaker.connected(Tick(0));
            assert!(breaker.reconnect_pause(reason, 0).as_millis() <= 200, "a success forgets the failures");
        }
    }

    #[test]
    fn reads_in_time_do_not_excuse_a_disk_that_hangs() {
        let mut breaker = of_node();
        for at in 0..3 {
            breaker.call_overdue(Tick(at), true);
            breaker.call_answered(Tick(at), false, false);
        }
        assert!(breaker.is_open());
        let mut breaker = of_node();
        for at in 0..9 {
            breaker.call_overdue(Tick(1_000 * at), false);
            (0..3).for_each(|_| breaker.call_answered(Tick(1_000 * at), false, false));
        }
        assert!(!breaker.is_open(), "reads answer for reads");
    }

    #[test]
    fn a_client_closes_the_connection_after_five_overdue_calls_or_half_of_twenty() {
        let mut breaker = Breaker::new(&Settings::CLIENT);
        (0..4).for_each(|at| breaker.call_overdue(Tick(at), false));
        assert!(!breaker.is_open());
        breaker.call_overdue(Tick(4), false);
        assert_eq!(breaker.state(), BreakerState::Silent, "no trial on this connection");
        breaker.connected(Tick(5));
        let opened_after = (1..=20).find(|_| {
            breaker.call_answered(Tick(5), false, false);
            breaker.call_overdue(Tick(5), false);
            breaker.is_open()
        });
        assert_eq!(opened_after, Some(10));
    }

    #[test]
    fn a_node_that_accepts_connections_but_answers_no_call_is_tried_less_and_less_by_clients() {
        let mut breaker = Breaker::new(&Settings::CLIENT);
        let mut pause_ms = |is_answered: bool| {
            breaker.connected(Tick(0));
            if is_answered {
                breaker.call_answered(Tick(1), false, false);
            }
            breaker.reconnect_pause(DisconnectReason::Silent, 0).as_millis()
        };
        assert_eq!([pause_ms(false), pause_ms(false), pause_ms(false)], [500, 1_000, 2_000]);
        assert_eq!(pause_ms(true), 500, "an answer forgets the failures");
        breaker.moved();
        assert_eq!(breaker.reconnect_pause(DisconnectReason::Refused, 0).as_millis(), 25, "so does another address");
    }
}
