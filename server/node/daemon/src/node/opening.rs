//! Opens or creates a node's data directory, checks it against the configuration, and builds the shared state.

use std::{io, sync::Arc, time::Duration};

use control::state::reaping::ReapState;
use dynamo::{ident::NodeId, layout::Layout};
use server::{
    access::Access,
    config::{Config, MemoryLimit},
    gossip::{self, MembershipView},
    maintenance::{self, LatencyHistogram, MaintenanceHandle},
    membership::{
        Membership,
        founding::{cluster_id, differences, new_id, random_id},
        recall,
    },
    peer::Connector,
    process::{clock::Clock, lifecycle::Lifecycle},
    worker,
};
use store::{CompactionScope, Store, StoreConfig};
use wire::Tls;

use super::{
    Node, ServeError, StartCancellation, bucket_settings, joining,
    migrate::{self, Founding},
    waiting::Reservation,
};
use crate::{
    background::{discovery::is_restart_confirmed, secrets},
    identity::{address::choose_own_address, naming::resolve_name},
};

const LOG: &str = "server::node::opening";

/// How long a data file must be mostly free before the running node compacts it.
const COMPACT_AFTER: Duration = Duration::from_secs(30);

/// How often a node that compacts at startup checks for a shutdown signal.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    pub(super) fn open(mut config: Config, stop: &StartCancellation) -> Result<Self, ServeError> {
        fit_memory(&mut config)?;
        let tls = config.load_tls()?;
        let (id, founding) = match Store::read_identity(&config.data)? {
            Some(identity) => (identity.node, None),
            None => {
                choose_own_address(&mut config, None);
                found(&config, tls.as_ref(), stop)?
            }
        };
        let has_data = founding.is_none();
        let mut first_start = match &founding {
            Some(layout) => Founding::of(&config, tls.as_deref(), layout, id)?,
            None => migrate::check(&config, tls.as_deref(), id).map(|()| None)?,
        };
        store::wall_clock::set_trusted(false);
        let store = Store::open(&StoreConfig {
            directory: config.data.clone(),
            cluster: cluster_id(&config.cluster.name),
            node: id,
            initial_layout: founding.as_ref().map(Layout::encode),
            shards: (config.shards > 0).then_some(config.shards),
            max_bytes: (config.max_bytes > 0).then_some(config.max_bytes),
            cache_bytes: config.cache_bytes,
            overlay_bytes_max: config.memory.overlay_bytes(),
            queue_bytes_max: config.memory.queue_bytes(),
            ranking_bytes_max: config.memory.ranking_bytes(),
            recent_bytes: config.watch_bytes,
            busy_poll: config.polls(),
            value_bytes_max: u64::from(config.value_bytes_max),
            compact_after: Some(COMPACT_AFTER),
            is_filesystem_forced: config.any_filesystem,
        })?;
        let unusable = |detail: String| ServeError::Layout { path: config.data.clone(), detail };
        let ring = recall(&store).map_err(unusable)?;
        resolve_name(&mut config, ring.newest(), id);
        choose_own_address(&mut config, ring.newest().members.iter().find(|member| member.id == id));
        check_name(ring.newest(), id, &config)?;
        bucket_settings::check(ring.newest(), &config)?;
        let reservation = Reservation::read(&config)?;
        let is_founder = first_start.is_some();
        if has_data && config.join.found {
            tracing::warn!(target: LOG, "this node has a ring; remove --found, or it founds another if it loses its disk");
        }
        if has_data {
            joining::check_ring(&config, tls.as_deref(), ring.newest(), id)?;
            compact(&store, &config, stop)?;
        } else if is_founder && reservation.is_some() {
            tracing::info!(target: LOG, nodes = ring.newest().members.len(), "founded a new ring, as `quorate init` requested");
        } else if is_founder {
            log_founding(ring.newest(), &config);
        }
        let (config, store, clock) = (Arc::new(config), Arc::new(store), Clock::start());
        let random = getrandom::u64().map_err(|error| ServeError::System(io::Error::other(error)))?;
        // Before this start is counted, so that no copy has both its number and released writers.
        let were_writers_released = store.claim_writers()?;
        let membership = Membership::open(Arc::clone(&config), Arc::clone(&store), (id, ring), random)?;
        membership.adopt(&membership.ring_snapshot()).map_err(ServeError::Adopt)?;
        if has_data && Founding::was_interrupted(&config, &store, &membership) {
            first_start = Founding::of(&config, tls.as_deref(), &membership.layout(), id)?;
        }
        first_start.map_or(Ok(()), |founding| founding.store(&membership))?;
        migrate::raise(&membership)?;
        if let Some(reservation) = reservation {
            if let Some(action) = &reservation.autopilot
                && reservation.id == id.0
                && membership.me().is_some()
            {
                control::autopilot::requests::store(&membership, action).map_err(ServeError::Version)?;
            }
            store.end_reservation()?;
        }
        if let Err(failure) = membership.advance_version() {
            tracing::warn!(target: LOG, "{}", failure.message);
        }
        membership.warn_if_not_active();
        let membership = Arc::new(membership);
        let access = Arc::new(Access::open(Arc::clone(&store), Arc::clone(&membership), &config)?);
        let has_regions = membership.regions.role().is_linked;
        let node = Self::compose(config, tls, access, Arc::clone(&store), clock, membership);
        match secrets::rotates_itself(&node.maintenance.config) {
            true => joining::block_on(secrets::resume(&node.maintenance.connector))?,
            false => secrets::save(&node.maintenance.config, &node.maintenance.membership.secrets.known()),
        }
        // Another region may have updates that this directory lacks, and their dots must not be used again.
        let keeps_writers = !has_regions
            || were_writers_released && joining::block_on(is_restart_confirmed(&node.maintenance.connector))?;
        if !keeps_writers {
            tracing::info!(target: LOG, "this is not a rolling restart; counters, sets and maps get new writers");
        }
        store.resume_writers((!keeps_writers).then_some(random))?;
        Ok(node)
    }

    fn compose(
        config: Arc<Config>,
        tls: Option<Arc<Tls>>,
        access: Arc<Access>,
        store: Arc<Store>,
        clock: Clock,
        membership: Arc<Membership>,
    ) -> Self {
        let (lifecycle, view) = (Arc::new(Lifecycle::default()), Arc::new(MembershipView::default()));
        let gossip = gossip::NodeParts {
            config: Arc::clone(&config),
            store: Arc::clone(&store),
            lifecycle: Arc::clone(&lifecycle),
            membership: Arc::clone(&membership),
            view: Arc::clone(&view),
        };
        let connector = Connector::new(Arc::clone(&config), tls, Arc::clone(&membership), Arc::clone(&lifecycle));
        let workers = config.worker_count();
        let maintenance = Arc::new(maintenance::NodeParts {
            reaping: Arc::new(ReapState::new(
                membership.known_peers.me().start(),
                clock.uptime(),
                &membership.state.settings.get(),
            )),
            config,
            store,
            clock,
            lifecycle,
            membership,
            connector: Arc::new(connector),
            access,
            maintenance: Arc::new(MaintenanceHandle::default()),
            client_latencies: (0..workers).map(|_| LatencyHistogram::default()).collect(),
        });
        let workers = Arc::new(worker::NodeParts::new(&maintenance, view));
        Self { gossip: Arc::new(gossip), maintenance, workers }
    }
}

/// Compacts data files before the node serves. A file that can't be compacted is logged, and used as it is.
fn compact(store: &Store, config: &Config, stop: &StartCancellation) -> Result<(), ServeError> {
    if config.compact_at_startup {
        tracing::info!(target: LOG, "compacting all data files before serving");
    }
    store.compactor().request(if config.compact_at_startup { CompactionScope::All } else { CompactionScope::Quick });
    while store.compactor().wait(STOP_POLL_INTERVAL).is_running {
        if stop.is_requested() {
            return Err(ServeError::Stopped);
        }
    }
    Ok(())
}

/// Sizes the buffers for the memory that this process may use.
fn fit_memory(config: &mut Config) -> Result<(), ServeError> {
    let limit = MemoryLimit::of_process();
    config.fit_memory(limit)?;
    if limit.is_tight() {
        tracing::info!(target: LOG, limit_mib = limit.bytes() >> 20, "buffers are scaled down to the memory limit");
        // The allocator asks for huge pages, which are resident as a whole: under load they double a small node's memory.
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
            tracing::warn!(target: LOG, %error, "transparent huge pages can't be disabled; the node may exceed its memory limit");
        }
    }
    let chosen =
        config.cache_bytes.saturating_add(config.watch_bytes).saturating_add(config.admission.bytes_max as u64);
    if chosen > limit.bytes() / 2 {
        tracing::warn!(
            target: LOG,
            limit_mib = limit.bytes() >> 20,
            "cache_bytes, watch_bytes and admission.bytes_max add up to more than half of the memory limit; lower them"
        );
    }
    Ok(())
}

/// The identity and the first layout for a new data directory.
fn found(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    stop: &StartCancellation,
) -> Result<(NodeId, Option<Layout>), ServeError> {
    let knows_ring = config.join.found || !config.join.through.is_empty() || !config.cluster.members.is_empty();
    if config.is_on_network() && !knows_ring {
        return Err(ServeError::NoRing(config.data.clone()));
    }
    let me = match Reservation::read(config)?.filter(|_| !config.join.through.is_empty()) {
        Some(reservation) => NodeId(reservation.id),
        None => new_id(config).map_err(ServeError::System)?,
    };
    let found = match config.join.through.is_empty() {
        true => None,
        false => joining::newest_layout(config, tls, me, stop)?,
    };
    let layout = found.map_or_else(|| migrate::founders_layout(config, tls.map(Arc::as_ref), me), Ok)?;
    // A founder that has missed changes of its ring replaces itself, like any node with an empty disk.
    let me = if layout.epoch > 1 { random_id().map_err(ServeError::System)? } else { me };
    Ok((me, Some(layout)))
}

/// Warns of a new ring, so that an operator does not mistake it for the node's previous one.
fn log_founding(layout: &Layout, config: &Config) {
    let names: Vec<&str> = layout.members.iter().map(|member| &*member.name).collect();
    tracing::warn!(
        target: LOG,
        "FOUNDED A NEW RING of {} node(s) ({}) in the empty directory {}. It contains no earlier data. If this node \
         belongs to an existing ring (its disk is new, or --join was omitted), stop it now and restart it with \
         --join and the other nodes' addresses",
        names.len(),
        names.join(", "),
        config.data.display()
    );
}

/// Refuses the data directory of another node, and logs the settings that the ring overrides.
fn check_name(layout: &Layout, me: NodeId, config: &Config) -> Result<(), ServeError> {
    let member = layout.members.iter().find(|member| member.id == me);
    if let Some(member) = member.filter(|member| member.name != config.name) {
        let contradictions = vec![format!("name: {:?}, but the directory belongs to {:?}", config.name, member.name)];
        return Err(ServeError::Contradiction { path: config.data.clone(), contradictions });
    }
    for difference in differences(layout, me, config) {
        tracing::warn!(target: LOG, "{difference}. The value in the ring is used; `quorate ring stage` changes it");
    }
    Ok(())
}
