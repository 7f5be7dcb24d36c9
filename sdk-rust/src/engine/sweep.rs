//! Handles the client engine's timer and connection events: expired deadlines, attempts that time out, connections that
//! open or fail, and new cluster layouts.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{layout::Layout, peer_health::DisconnectReason};
use schema::convert::NodeLimits;

use super::{
    Effect, Engine,
    link::{Link, LinkId, LinkState},
    order::Place,
    send_queue::Traffic,
    table::Stage,
};
use crate::{retry::AttemptError, routing::Health};

/// How often the latency estimate of a node without traffic is halved, so that one slow moment does not exclude it
/// forever.
const FORGET_LATENCY: Duration = Duration::from_secs(1);

/// With more pending operations than this, sweeps (checks of all deadlines) are spaced out in proportion, so that they
/// take a small share of the thread's time.
const SWEEP_DELAY_THRESHOLD: usize = 2_048;
const SWEPT_PER_MS: usize = 512;

impl Engine {
    /// Handles everything that is due.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.check_silence(now);
        if self.next_event.is_none_or(|at| now < at) {
            return;
        }
        self.next_event = None;
        let (in_flight, waiting) = self.load();
        let excess = (in_flight + waiting).saturating_sub(SWEEP_DELAY_THRESHOLD);
        self.sweep_after = now + Duration::from_millis((excess / SWEPT_PER_MS) as u64);
        self.sweep_links(now);
        let mut due: Vec<_> = self
            .table
            .tickets()
            .filter(|(_, entry)| now >= entry.submission.deadline || now >= entry.due)
            .map(|(ticket, entry)| (ticket, entry.stage, now >= entry.submission.deadline, entry.prefer))
            .collect();
        // The puts of a pipeline are retried in their order.
        due.sort_by_key(|(ticket, ..)| match self.table.get(*ticket).map(|entry| &entry.place) {
            Some(Place::Pipelined(index)) => *index,
            _ => 0,
        });
        for (ticket, stage, out_of_time, prefer) in due {
            // Skip operations that were already rerouted because their node was marked down earlier in this loop.
            let Some(entry) = self.table.get(ticket).filter(|entry| entry.stage == stage) else { continue };
            match stage {
                _ if out_of_time => {
                    self.call_is_late(now, stage);
                    self.fail(now, ticket, true);
                }
                Stage::Waiting => {}
                Stage::Paused => self.resume(now, ticket, prefer),
                Stage::Gathered { link } if self.is_congested(now, link, self.traffic(entry)) => {
                    let due = now + self.attempt_timeout();
                    self.table.get_mut(ticket).into_iter().for_each(|entry| entry.due = due);
                }
                Stage::Gathered { .. } => self.attempt_failed(now, ticket, AttemptError::NotSent),
                Stage::Sent { .. } => {
                    // The first attempts keep a short timeout, to fail over quickly from a frozen node.
                    let sent = self.table.get(ticket).map_or(0, |entry| entry.sent);
                    self.allow_more_time(ticket, self.attempt_timeout().saturating_mul(sent.saturating_sub(1)));
                    self.call_is_late(now, stage);
                    self.attempt_failed(now, ticket, AttemptError::TimedOut);
                }
            }
        }
        self.start_waiting(now);
        let earliest = self.table.tickets().map(|(_, entry)| entry.due.min(entry.submission.deadline)).min();
        earliest.into_iter().for_each(|at| self.note(at));
    }

    /// Handles a connection that has completed its handshake, at `wall_ms` by the node's clock.
    pub(crate) fn connected(&mut self, now: Instant, link: LinkId, limits: &NodeLimits, wall_ms: u64) {
        self.links[link.0].clock = (now, wall_ms);
        self.links[link.0].connected(now, limits.calls_in_flight_max);
        self.end_silence(now, link, None);
        self.notify_health(link, true);
        self.refresh_health(now, link);
        self.mark_dirty(link);
        self.close_if_unwanted(now, link);
    }

    /// Bases the first stamps on the cluster's time. Nodes accept stamps that are slightly ahead, so they would never
    /// correct a fast system clock, and the client's versions would seem newer than they are.
    pub(crate) fn adopt_time(&mut self, now: Instant, wall: Duration) {
        self.stamps.adopt_time(now, wall);
    }

    /// Replaces all connections, each as soon as no call is in flight on it.
    pub(crate) fn renew_connections(&mut self, now: Instant) {
        for at in 0..self.links.len() {
            if self.links[at].is_up() {
                self.links[at].is_outdated = true;
                self.refresh_health(now, LinkId(at));
                self.close_if_unwanted(now, LinkId(at));
            }
        }
    }

    /// Closes a connection that has no operations and was not needed for `timeout`. The node stays usable.
    pub(crate) fn close_if_idle(&mut self, now: Instant, link: LinkId, timeout: Duration) {
        let target = &mut self.links[link.0];
        if target.is_up()
            && target.queues.iter().all(|queue| queue.calls == 0 && queue.gathered.is_empty())
            && now >= target.used_at + timeout
        {
            target.state = LinkState::Idle;
            self.effects.push(Effect::Disconnect(link));
        }
    }

    /// Records why connecting failed, for error messages.
    pub(crate) fn note_problem(&mut self, link: LinkId, problem: &str) {
        problem.clone_into(&mut self.links[link.0].problem);
    }

    /// Handles a failure to connect.
    pub(crate) fn unreachable(&mut self, now: Instant, link: LinkId) {
        self.notify_health(link, false);
        let until = self.links[link.0].disconnected(now, DisconnectReason::Refused, &mut self.random);
        self.note(until);
        self.refresh_health(now, link);
        self.reroute_gathered(now, link);
    }

    /// Handles a lost connection.
    pub(crate) fn disconnected(&mut self, now: Instant, link: LinkId) {
        if !self.links[link.0].is_up() {
            return;
        }
        self.notify_health(link, false);
        let until = self.links[link.0].disconnected(now, DisconnectReason::Refused, &mut self.random);
        self.note(until);
        self.refresh_health(now, link);
        self.link_lost(now, link, &AttemptError::ConnectionLost);
    }

    /// Switches to another layout. Links belong to nodes, not to node indexes or addresses, so they are kept.
    pub(crate) fn set_layout(&mut self, layout: Arc<Layout>, now: Instant) {
        let before: Vec<LinkId> = std::mem::take(&mut self.of_member);
        let health = std::mem::take(&mut self.health);
        let carried: HashMap<LinkId, Health> = before.iter().copied().zip(health).collect();
        before.iter().for_each(|link| self.links[link.0].member = None);
        for (at, member) in (0..).zip(&layout.members) {
            let id = *self.by_node.entry((layout.cluster, member.id)).or_insert_with(|| {
                self.links.push(Link::new(member.id, now));
                LinkId(self.links.len() - 1)
            });
            let link = &mut self.links[id.0];
            link.member = Some(dynamo::layout::NodeIndex(at));
            link.name.clone_from(&member.name);
            link.moved(&member.addresses, now);
            let near = self.settings.zone.as_ref().is_some_and(|zone| *zone == member.zone);
            let fresh = Health { usable: true, near, in_flight: 0, latency_micros: 0.0, load: 0 };
            self.health.push(Health {
                near,
                usable: link.is_usable(now),
                ..carried.get(&id).copied().unwrap_or(fresh)
            });
            self.of_member.push(id);
        }
        self.layout = layout;
        self.rank_subset();
        self.update_distance();
        self.table.forget_tried();
        for link in before {
            if self.links[link.0].member.is_none() {
                self.reroute_gathered(now, link);
            }
            self.close_if_unwanted(now, link);
        }
        // Nodes that have moved are tried at their new addresses at once.
        self.note(now);
    }

    pub(super) fn refresh_health(&mut self, now: Instant, link: LinkId) {
        let usable = self.links[link.0].is_usable(now);
        if let Some(health) = self.health_of(link) {
            health.usable = usable;
        }
    }

    /// Counts a timed-out call, once, and opens the link's circuit breaker if that reaches its threshold.
    fn call_is_late(&mut self, now: Instant, stage: Stage) {
        let Stage::Sent { link, call } = stage else { return };
        let Some(call) = self.calls.get_mut(&call) else { return };
        // Other large operations need not wait for it any longer.
        let queue = &mut self.links[link.0].queues[call.traffic];
        queue.large_bytes = queue.large_bytes.saturating_sub(std::mem::take(&mut call.large_bytes));
        let (was_late, traffic, sent_at) = (std::mem::replace(&mut call.late, true), call.traffic, call.sent_at);
        self.adjust_window(now, link, traffic, sent_at, 0);
        // A node that is working through a full window would only get the same calls again, after a handshake.
        let is_responding =
            self.links[link.0].queues.iter().any(|queue| queue.window.is_full() && queue.last_answered > sent_at);
        if !was_late && !is_responding && self.links[link.0].call_overdue(now, traffic) {
            self.abandon_connection(now, link);
        }
    }

    /// Closes the connection to a node that does not respond.
    pub(super) fn abandon_connection(&mut self, now: Instant, link: LinkId) {
        let until = self.links[link.0].disconnected(now, DisconnectReason::Silent, &mut self.random);
        self.note(until);
        self.refresh_health(now, link);
        self.effects.push(Effect::Disconnect(link));
        self.notify_health(link, false);
        self.link_lost(now, link, &AttemptError::TimedOut);
    }

    fn sweep_links(&mut self, now: Instant) {
        let halve = now >= self.latency_halved + FORGET_LATENCY;
        for at in 0..self.links.len() {
            let link = LinkId(at);
            let target = &mut self.links[at];
            match target.state {
                LinkState::Down { until } if now < until => self.note(until),
                LinkState::Down { .. } if target.member.is_some() => {
                    target.connecting(now);
                    self.effects.push(Effect::Connect(link));
                }
                LinkState::Up if target.is_to_be_closed() => self.close_if_unwanted(now, link),
                LinkState::Idle | LinkState::Connecting { .. } | LinkState::Up | LinkState::Down { .. } => {}
            }
            match self.links[at].avoid_until {
                Some(until) if now < until => self.note(until),
                Some(_) => self.links[at].avoid_until = None,
                None => {}
            }
            self.refresh_health(now, link);
            if halve
                && self.links[at].queues[Traffic::Reads].calls == 0
                && let Some(health) = self.health_of(link)
            {
                health.latency_micros /= 2.0;
            }
            if halve && self.links[at].queues[Traffic::Writes].calls == 0 {
                self.links[at].write_latency_micros /= 2.0;
            }
        }
        if halve {
            self.latency_halved = now;
        }
        self.note(self.latency_halved + FORGET_LATENCY);
    }

    /// Nodes that have left the ring cause no events.
    fn notify_health(&mut self, link: LinkId, up: bool) {
        if self.links[link.0].member.is_some() {
            self.effects.push(Effect::Health { link, up });
        }
    }

    /// Closes the connection of a node that has left or moved, once no call is in flight on it. A node that has moved
    /// gets a new one.
    pub(super) fn close_if_unwanted(&mut self, now: Instant, link: LinkId) {
        let target = &mut self.links[link.0];
        if !target.is_to_be_closed() {
            return;
        }
        target.state = LinkState::Idle;
        self.effects.push(Effect::Disconnect(link));
        if target.member.is_some() {
            target.connecting(now);
            self.effects.push(Effect::Connect(link));
            self.refresh_health(now, link);
        }
    }
}
