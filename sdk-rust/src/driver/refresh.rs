//! Keeps the client's copy of the cluster layout up to date. It is fetched periodically, and when a node reports a
//! newer layout version (epoch). The client runs one refresh at a time, after a short random delay, and never reverts
//! to an older layout.

use std::{
    rc::Rc,
    sync::{PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, delta::Delta},
    operation::Failure,
};
use schema::{
    convert::{PartialLayout, ReplyHeader, RequestHeader},
    kv_capnp::{kv, ring_reply},
};
use tokio::{task::spawn_local, time::timeout};

use super::{Driver, dispatcher::milliseconds, endpoints::find_cluster};
use crate::{Error, engine::link::LinkId, random::Random};

/// The maximum random delay before a refresh, so that clients which learn of a new epoch together do not all fetch it
/// at once. No request fails meanwhile, because a node forwards requests for a partition that it no longer owns.
const JITTER: Duration = Duration::from_millis(500);

/// Pause between two refreshes.
const SPACING: Duration = Duration::from_millis(100);

/// Maximum number of times that the pause doubles while refreshes return no newer layout. A node that reports an epoch
/// but doesn't send its layout must not be queried ten times a second by every client.
const DOUBLINGS_MAX: u32 = 6;

/// Maximum number of times that the fetch timeout doubles along with the pause. Each refresh starts over, so with a
/// fixed timeout none would finish on a slow network.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;

impl Driver {
    /// Fetches the layout from a node that has reported a newer `epoch`, unless a refresh is already scheduled.
    pub(super) fn refresh_from(self: &Rc<Self>, link: LinkId, epoch: u64) {
        // Another I/O thread may have fetched it already.
        if self.shared.layout().epoch >= epoch {
            return;
        }
        let Some(pause) = self.begin_refresh() else { return };
        let driver = Rc::clone(self);
        spawn_local(async move {
            let mut random = Random::from_system();
            let jitter = Duration::from_micros(random.below(JITTER.as_micros() as u64));
            tokio::time::sleep(pause + jitter).await;
            let is_newer = driver.refresh(link).await;
            driver.end_refresh(is_newer);
        });
    }

    /// Refreshes the layout periodically, for a client that gets no replies. A client that can reach no node starts
    /// over with its seed addresses, because all known nodes may have changed addresses.
    pub(super) async fn refresh_periodically(self: Rc<Self>) {
        let mut random = Random::from_system();
        loop {
            let interval = self.shared.config.refresh_interval;
            let jitter = Duration::from_millis(random.below(interval.as_millis() as u64 / 4 + 1));
            tokio::time::sleep(interval + jitter).await;
            let (up, is_lost) = {
                let engine = self.engine();
                let up: Vec<LinkId> = engine.members().filter(|(_, link, _)| link.is_up()).map(|(id, ..)| id).collect();
                let is_lost = up.is_empty() && engine.members().any(|(_, link, _)| link.is_down());
                (up, is_lost)
            };
            let chosen = up.get(random.below(up.len().max(1) as u64) as usize);
            if (chosen.is_none() && !is_lost) || self.begin_refresh().is_none() {
                continue;
            }
            match chosen {
                Some(link) => _ = tokio::join!(self.refresh(*link), self.sample_clock(*link)),
                None => self.rediscover_cluster().await,
            }
            // Finding no newer layout is normal here, and must not lengthen the pause.
            self.end_refresh(true);
        }
    }

    /// Fetches a node's layout without delay, for a caller that is about to use it.
    pub(crate) async fn refresh_now(self: Rc<Self>, node: NodeId, budget: Duration) -> Result<(), Error> {
        self.shared.refreshes.fetch_add(1, Ordering::Relaxed);
        let have = self.shared.layout();
        let fetching = async { fetch(&self.capabilities(node).await?.kv, Some(&have), budget).await };
        if let Some(layout) = self.within(budget, fetching).await? {
            self.follow(layout, have.epoch);
            self.input(|engine, now| engine.follow_layouts(&self.shared, now));
        }
        Ok(())
    }

    /// Fetches a node's layout if it is newer than the client's. Returns whether it was.
    async fn refresh(&self, link: LinkId) -> bool {
        let kv = {
            let connections = self.connections.borrow();
            // The node that reported the newer layout may be gone, in which case any other will do.
            connections.get(&link).or_else(|| connections.values().next()).map(|connection| connection.kv.clone())
        };
        let Some(kv) = kv else { return false };
        self.shared.refreshes.fetch_add(1, Ordering::Relaxed);
        let have = self.shared.layout();
        let fruitless = self.shared.refresh.lock().unwrap_or_else(PoisonError::into_inner).fruitless;
        let limit = self.shared.config.timeout.saturating_mul(1 << fruitless.min(TIMEOUT_DOUBLINGS_MAX));
        match timeout(limit, fetch(&kv, Some(&have), limit)).await {
            Ok(Ok(Some(layout))) => return self.follow(layout, have.epoch),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the layout could not be refreshed"),
            Err(_) => tracing::warn!("the layout could not be refreshed in time"),
        }
        false
    }

    /// Asks a node for the cluster's time, which a client without operations would not otherwise learn.
    async fn sample_clock(&self, link: LinkId) -> Option<()> {
        let (config, sent) = (&self.shared.config, Instant::now());
        let ping = self.connections.borrow().get(&link)?.node.ping_request().send().promise;
        let pong = timeout(config.timeout, ping).await.ok()?.ok()?;
        let reply = pong.get().ok()?.get_reply().ok().filter(|reply| reply.get_system_ms() > 0)?;
        config.clock.note(sent, ReplyHeader::decode(reply.get_header()).wall_ms);
        Some(())
    }

    async fn rediscover_cluster(&self) {
        let followed = self.shared.layout();
        match find_cluster(&self.shared.config.of_region(self.shared.regions.position()), Some(&followed)).await {
            Ok(found) => {
                self.shared.record_addresses(found.observed_addresses);
                self.follow(found.layout, followed.epoch);
            }
            Err(error) => tracing::debug!(%error, "none of the client's endpoints is responding"),
        }
    }

    fn follow(&self, layout: Layout, had: u64) -> bool {
        let epoch = layout.epoch;
        let is_other = epoch == had && layout.hash() != self.shared.layout().hash();
        let is_newer = self.shared.publish(layout);
        if is_newer {
            tracing::debug!(epoch, "the layout was refreshed");
        } else if is_other {
            tracing::warn!(epoch, "two different layouts have the same epoch; keeping the current one");
        }
        is_newer
    }

    /// Schedules the next refresh and returns the delay before it. Returns `None` if one is already scheduled.
    fn begin_refresh(&self) -> Option<Duration> {
        let mut state = self.shared.refresh.lock().unwrap_or_else(PoisonError::into_inner);
        let not_before = state.not_before.unwrap_or_else(Instant::now);
        let is_first = !std::mem::replace(&mut state.running, true);
        is_first.then(|| not_before.saturating_duration_since(Instant::now()))
    }

    fn end_refresh(&self, was_worth_it: bool) {
        let mut state = self.shared.refresh.lock().unwrap_or_else(PoisonError::into_inner);
        state.running = false;
        state.fruitless = if was_worth_it { 0 } else { state.fruitless.saturating_add(1) };
        state.not_before = Some(Instant::now() + SPACING * (1 << state.fruitless.min(DOUBLINGS_MAX)));
    }
}

/// Fetches a layout: as a delta to `have` where the node offers that, otherwise with all its pages. `None` if the node
/// has none newer than `have`.
pub(super) async fn fetch(kv: &kv::Client, have: Option<&Layout>, budget: Duration) -> Result<Option<Layout>, Error> {
    let mut answer = ask(kv, have, true, &[], budget, PartialLayout::decode).await?;
    if let (LayoutReply::Delta(delta), Some(have)) = (&answer, have) {
        match delta.apply(have) {
            Ok(layout) => return Ok(Some(layout)),
            Err(error) => tracing::warn!(%error, "a layout delta could not be applied; fetching the whole layout"),
        }
        answer = ask(kv, Some(have), false, &[], budget, PartialLayout::decode).await?;
    }
    let mut partial = match answer {
        LayoutReply::Unchanged => return Ok(None),
        LayoutReply::Delta(_) => {
            return Err(Error::internal("a node sent an unrequested layout delta"));
        }
        LayoutReply::Ring(partial) => partial,
    };
    loop {
        let missing = partial.missing();
        if missing.is_empty() {
            return partial.complete().map(Some).map_err(Error::from_failure);
        }
        let more = ask(kv, None, false, &missing, budget, |ring| partial.add_pages(ring)).await?;
        if !matches!(more, LayoutReply::Ring(())) || partial.missing().len() == missing.len() {
            return Err(Error::internal("a node did not send the requested layout pages"));
        }
    }
}

/// A node's answer to a request for its layout.
enum LayoutReply<T> {
    /// The node has the same layout.
    Unchanged,
    Delta(Box<Delta>),
    /// The layout itself, or some of its pages.
    Ring(T),
}

async fn ask<T>(
    kv: &kv::Client,
    have: Option<&Layout>,
    deltas: bool,
    pages: &[u32],
    budget: Duration,
    read: impl FnOnce(schema::kv_capnp::ring::Reader<'_>) -> Result<T, Failure>,
) -> Result<LayoutReply<T>, Error> {
    let unusable = |error: capnp::Error| Error::connection(format!("the layout could not be fetched: {error}"));
    let mut request = kv.ring_request();
    {
        let mut wire = request.get().init_request();
        RequestHeader { budget_ms: milliseconds(budget), ..Default::default() }.encode(wire.reborrow().init_header());
        if let Some(have) = have {
            wire.set_have_epoch(have.epoch);
            wire.set_have_hash(&have.hash());
            wire.set_deltas(deltas);
        }
        wire.set_pages(pages).map_err(unusable)?;
    }
    let response = request.send().promise.await.map_err(unusable)?;
    let reply = response.get().and_then(|results| results.get_reply()).map_err(unusable)?;
    match reply.which() {
        Ok(ring_reply::Error(error)) => {
            let failure = schema::convert::decode_failure(error.map_err(unusable)?);
            Err(Error::from_failure(failure))
        }
        Ok(ring_reply::Unchanged(())) => Ok(LayoutReply::Unchanged),
        Ok(ring_reply::Delta(delta)) => {
            let delta = schema::convert::decode_delta(delta.map_err(unusable)?).map_err(Error::from_failure)?;
            Ok(LayoutReply::Delta(Box::new(delta)))
        }
        Ok(ring_reply::Ring(ring)) => read(ring.map_err(unusable)?).map(LayoutReply::Ring).map_err(Error::from_failure),
        Err(unknown) => Err(Error::internal(format!("a node sent a layout of unknown kind {}", unknown.0))),
    }
}
