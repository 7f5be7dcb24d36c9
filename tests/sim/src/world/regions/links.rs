//! Simulates RPCs between cross-region replicators. Calls within a region are subject to the faults of that ring's
//! network; links between regions have faults of their own.

use std::{fmt::Debug, rc::Rc};

use control::regions::{Call, Codec, Host, Origin, Phase, Query, Reply, Request, Response};
use dynamo::operation::{ErrorCode, Failure};

use super::{MultiRegionWorld, Place, Promise};
use crate::{invariant::Invariant, plan::Fault};

/// Maximum duration of a link fault, and maximum delay of a single call. That delay exceeds the timeout for replicating
/// a record to another region.
const EPISODE_MS_MAX: u64 = 10_000;
const LATE_MS_MAX: u64 = 20_000;

/// The longest extra delay on a slow link.
const SLOW_MS_MAX: u64 = 3_000;

/// The longest time until a connection that has lost a message is reset.
const RESET_MS_MAX: u64 = 1_000;

/// Probability per thousand that a message goes through the real encoder and decoder.
const ENCODED: u32 = 200;

#[derive(Debug, Default)]
pub(super) struct Links {
    pub(super) episodes: Vec<Episode>,
    /// When the last delayed call arrives.
    pub(super) late_until_us: u64,
}

#[derive(Debug)]
pub(super) struct Episode {
    fault: Fault,
    place: Place,
    /// The ring at the other end of the faulty link. If it is the ring of `place`, all other rings are affected.
    other: usize,
    until_us: u64,
}

impl Episode {
    fn hits(&self, from: Place, to: Place) -> bool {
        let leaves = |from: Place, to: Place| {
            from.ring == self.place.ring && to.ring != from.ring && [from.ring, to.ring].contains(&self.other)
        };
        match self.fault {
            Fault::RegionOneWayCut => leaves(from, to),
            Fault::UplinkCut => from.ring != to.ring && [from, to].contains(&self.place),
            Fault::ReplicatorCut => [from, to].contains(&self.place),
            _ => leaves(from, to) || leaves(to, from),
        }
    }
}

impl MultiRegionWorld {
    pub(super) fn disturb_link(&self, fault: Fault, place: Place) {
        let other = self.below(self.rings.len() as u64) as usize;
        let episode = Episode { fault, place, other, until_us: self.now_us() + 1_000 * self.below(EPISODE_MS_MAX) };
        self.log(|| format!("fault: {episode:?}"));
        let episodes = &mut self.links.borrow_mut().episodes;
        episodes.retain(|episode| episode.until_us > self.now_us());
        episodes.push(episode);
    }

    pub(super) fn cut_replicator(&self, place: Place) {
        let episode = Episode { fault: Fault::ReplicatorCut, place, other: place.ring, until_us: u64::MAX };
        self.links.borrow_mut().episodes.push(episode);
    }

    pub(super) fn is_cut(&self, from: Place, to: Place) -> bool {
        self.suffers(from, to, |fault| fault != Fault::SlowLink)
            || from.ring == to.ring && self.ring(from.ring).network.is_cut(from.node, to.node)
    }

    fn suffers(&self, from: Place, to: Place, is_kind: impl Fn(Fault) -> bool) -> bool {
        let links = self.links.borrow();
        links.episodes.iter().any(|it| it.until_us > self.now_us() && is_kind(it.fault) && it.hits(from, to))
    }

    pub(super) async fn call(
        self: &Rc<Self>,
        from: Place,
        to: Place,
        origin: Origin,
        call: &Call,
        timeout_ms: u64,
    ) -> Result<Response, Failure> {
        let Some(callee) = self.replicator(to) else {
            self.travel(from, to).await;
            return Err(unavailable("the connection was refused"));
        };
        let (call, result) = (self.transmit(call.clone()), Promise::new());
        let caller = result.clone();
        self.spawn(async move |globe| {
            if call.request != Request::Ping {
                globe.sleep(globe.hold_ms(Fault::LateCall, (from, to), &caller)).await;
            }
            let starts_join = call.list.as_ref().is_some_and(|list| list.phase(call.to) == Some(Phase::Joining));
            if starts_join && from.ring != to.ring && globe.has_rejoins() {
                globe.sleep(globe.below(SLOW_MS_MAX)).await;
            }
            // A connection ends with the process at its other end.
            if globe.travel(from, to).await && globe.replicator(to).is_some_and(|it| Rc::ptr_eq(&it, &callee)) {
                let starved_ms =
                    if is_import(&call) { globe.hold_ms(Fault::SlowGateway, (from, to), &caller) } else { 0 };
                let response = globe.serve(from, to, origin, call, starved_ms).await;
                if globe.travel(to, from).await {
                    return caller.set(response.map(|response| globe.transmit(response)));
                }
            }
            if globe.chance(900) {
                globe.sleep(globe.below(RESET_MS_MAX)).await;
                caller.set(None);
            }
        });
        let response = self.executor.timeout(timeout_ms * 1_000, result).await.flatten();
        response.ok_or_else(|| unavailable("no response").after_another())
    }

    /// With `starved_ms`, the callee's task gets no CPU for so long after it has begun.
    fn serve(&self, from: Place, to: Place, origin: Origin, call: Call, starved_ms: u64) -> Promise<Option<Response>> {
        self.log(|| format!("{to} serves {from} with list {:x}: {}", call.version, outline(&call.request)));
        self.run_on(to, async move |replicator| {
            let newer = replicator.host().membership().filter(|known| known.list.version > call.version);
            let must_refuse = is_import(&call) && newer.is_some_and(|known| known.list.region(call.from).is_none());
            let (globe, mut serving) = (&replicator.host().globe, Box::pin(replicator.receive(origin, call)));
            if starved_ms > 0 {
                if let Some(response) = globe.executor.timeout(0, &mut serving).await {
                    return response;
                }
                globe.sleep(starved_ms).await;
            }
            let response = serving.await;
            if must_refuse && matches!(response.reply, Ok(Reply::Answers { .. })) {
                globe.oracle().broken(Invariant::I3, format!("{to} imports from {from}, whose region no audit covers"));
            }
            globe.log(|| format!("{to} answers {from}: {}", outline(&response.reply)));
            response
        })
    }

    /// For how long a fault holds up a call between regions. Usually the caller's connection is reset meanwhile.
    fn hold_ms(&self, fault: Fault, (from, to): (Place, Place), caller: &Promise<Option<Response>>) -> u64 {
        if from.ring == to.ring || !self.has_active_faults.get() || !self.chance(self.plan.faults.rate(fault)) {
            return 0;
        }
        if self.chance(800) {
            caller.set(None);
        }
        let (held_ms, mut links) = (self.below(LATE_MS_MAX), self.links.borrow_mut());
        links.late_until_us = links.late_until_us.max(self.now_us() + 1_000 * held_ms);
        self.seen().region_late_calls += 1;
        held_ms
    }

    /// Waits while a message is in flight. Returns whether it arrives.
    async fn travel(&self, from: Place, to: Place) -> bool {
        let mut is_lost = self.is_cut(from, to);
        let delay_us = if from.ring == to.ring {
            let mut world = self.ring(from.ring);
            is_lost |= world.draw_fault(Fault::Loss);
            world.delay_us(from.node, to.node)
        } else {
            let jitter_ms = if self.suffers(from, to, |fault| fault == Fault::SlowLink) { SLOW_MS_MAX } else { 2 };
            1_000 * self.regions.latency_ms + self.below(1_000 * jitter_ms)
        };
        self.figures.borrow_mut().messages_lost += u64::from(is_lost);
        self.executor.sleep(delay_us).await;
        !is_lost
    }

    fn transmit<T: Codec + Debug + PartialEq>(&self, message: T) -> T {
        if self.chance(ENCODED) {
            assert_eq!(T::decode(&message.encode()).as_ref(), Ok(&message), "the codec changes a message");
        }
        message
    }
}

pub(super) fn unavailable(message: &'static str) -> Failure {
    Failure::new(ErrorCode::Unavailable, message)
}

fn is_import(call: &Call) -> bool {
    matches!(&call.request, Request::Records { queries, .. } if matches!(queries.first(), Some(Query::Import(..))))
}

fn outline(message: &impl Debug) -> String {
    format!("{message:?}").chars().take(400).collect()
}
