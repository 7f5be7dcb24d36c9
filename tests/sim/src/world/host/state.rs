//! Holds the control plane's state for a simulated process, and stores its tables on the node's simulated disk.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::BTreeMap,
    fmt,
    rc::Rc,
    sync::Arc,
    task::Waker,
};

use control::{
    ClusterState,
    members::Members,
    state::{State, reaping::ReapState},
    tables::{TableKind, TableStore},
};
use dynamo::{
    custody::Custody,
    departures::Departures,
    ident::NodeId,
    operation::Failure,
    peer::PartitionStatus,
    region_role::RegionRole,
    ring::Ring,
    settings::Settings,
    staging::StagedChanges,
    upgrade::{ClusterVersion, NodeVersions},
};
use reports::upgrade::{Program, UpgradeState};
use schema::convert::StageReply;

use crate::world::{Lent, World, ring::identity};

/// The cluster version. All simulated nodes run the newest release.
const VERSION: ClusterVersion = ClusterVersion::NEWEST;

/// The control plane state of one process. Event handlers may use its tables and its ring. Only tasks may call methods
/// that need [`Self::world`].
pub(in crate::world) struct Control {
    pub(in crate::world) node: usize,
    pub(in crate::world) reaping: ReapState,
    /// The custody setting (which nodes may hold a partition's data), and the timestamp at which it was set.
    pub(in crate::world) custody: Cell<(Custody, u64)>,
    pub(in crate::world) transactions: control::transactions::Shared,
    /// The tasks that wait for a layout.
    pub(super) ring_waiters: RefCell<Vec<Waker>>,
    state: State,
    members: RefCell<Arc<Members>>,
    tables: Tables,
    world: Lent,
}

/// A node's encoded tables. Writes are durable at once.
#[derive(Clone, Debug, Default)]
pub(in crate::world) struct Tables(Rc<RefCell<BTreeMap<TableKind, Vec<u8>>>>);

impl Control {
    pub(in crate::world) fn load(world: &World, node: usize) -> Self {
        let (stored, me) = (&world.nodes[node], identity(node));
        let tables = stored.tables.clone();
        Self {
            node,
            reaping: ReapState::new(world.incarnations, stored.uptime(world.now_us), &tables.settings()),
            custody: Cell::new(custody_of(&tables.settings())),
            transactions: Default::default(),
            ring_waiters: RefCell::default(),
            state: State::new(me, &stored.ring, tables.settings(), Ok(tables.staged()), tables.departures()),
            members: RefCell::new(Arc::new(
                Members::new(Arc::clone(&stored.ring), me).large_from(world.plan.large_from),
            )),
            tables,
            world: Rc::clone(&world.lent),
        }
    }

    pub(in crate::world) fn world(&self) -> RefMut<'_, World> {
        RefMut::map(self.world.borrow_mut(), |world| world.as_deref_mut().expect("a task is being polled"))
    }

    pub(in crate::world) fn adopt(&self, ring: &Arc<Ring>, large_from: usize) {
        self.follow_departures(&self.layout(), ring.newest());
        self.members.replace(Arc::new(Members::new(Arc::clone(ring), self.id()).large_from(large_from)));
        self.ring_waiters.take().into_iter().for_each(Waker::wake);
    }
}

impl Tables {
    pub(in crate::world) fn settings(&self) -> Settings {
        let mut settings = self.read(TableKind::Settings, |bytes| Settings::decode(bytes).expect("they were encoded"));
        settings.raise(VERSION);
        settings
    }

    pub(in crate::world) fn staged(&self) -> StagedChanges {
        self.read(TableKind::Staged, |bytes| StagedChanges::decode(bytes).expect("they were encoded"))
    }

    pub(in crate::world) fn departures(&self) -> Departures {
        self.read(TableKind::Departures, Departures::decode)
    }

    fn read<T: Default>(&self, kind: TableKind, decode: fn(&[u8]) -> T) -> T {
        self.0.borrow().get(&kind).map_or_else(T::default, |bytes| decode(bytes))
    }
}

impl World {
    /// Edits the settings of a node, whether or not it runs.
    pub(in crate::world) fn edit_settings(&self, node: usize, edit: impl FnOnce(&mut Settings)) {
        let node = &self.nodes[node];
        if let Some(process) = &node.process {
            process.control.edit_settings(None, edit).expect("tables are always saved");
        } else {
            let mut settings = node.tables.settings();
            edit(&mut settings);
            node.tables.0.borrow_mut().insert(TableKind::Settings, settings.encode());
        }
    }
}

impl TableStore for Control {
    fn save(&self, kind: TableKind, bytes: &[u8]) -> Result<(), String> {
        self.tables.0.borrow_mut().insert(kind, bytes.to_vec());
        Ok(())
    }
}

impl ClusterState for Control {
    fn id(&self) -> NodeId {
        identity(self.node)
    }

    fn wall_ms(&self) -> u64 {
        self.world().read_clock(self.node)
    }

    fn state(&self) -> &State {
        &self.state
    }

    fn members(&self) -> Arc<Members> {
        Arc::clone(&self.members.borrow())
    }

    fn region_role(&self) -> RegionRole {
        self.world().role(self.node)
    }

    fn partition_statuses(&self) -> Vec<PartitionStatus> {
        self.world().partition_statuses(self.node)
    }

    fn has_hints(&self) -> bool {
        self.world().hints(self.node) > 0
    }

    fn stage_reply(&self, staged: &StagedChanges) -> StageReply {
        StageReply {
            changes: staged.encode().into(),
            rebalance_report: self.rebalance_report(),
            departures: self.departures(),
            ..StageReply::default()
        }
    }

    fn own_versions(&self) -> NodeVersions {
        NodeVersions { supported: VERSION, prepared: VERSION, cluster: VERSION }
    }

    fn agreed_version(&self) -> ClusterVersion {
        VERSION
    }

    fn upgrade_state(&self, is_away: impl Fn(NodeId) -> bool) -> UpgradeState {
        let program = |id| (!is_away(id)).then(|| Program { release: String::new(), versions: self.own_versions() });
        UpgradeState(self.counted_members(&self.layout()).iter().map(|it| (it.name.clone(), program(it.id))).collect())
    }

    fn edit_settings(&self, _: Option<ClusterVersion>, edit: impl FnOnce(&mut Settings)) -> Result<Settings, Failure> {
        let mut settings = self.state.settings.begin();
        edit(&mut settings.draft);
        settings.commit(self).expect("tables are always saved");
        self.custody.set(custody_of(&settings.draft));
        Ok(settings.draft)
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tables.fmt(formatter)
    }
}

fn custody_of(settings: &Settings) -> (Custody, u64) {
    (Custody::of(settings), Custody::changed_at(settings))
}
