//! The kinds of faults that the simulator can inject. Each has a name, so that a failing run can be repeated without
//! it.

use crate::random::Random;

/// Share of runs with a changing ring that include force-removals, per thousand.
const LOSING: u32 = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process dies; what it had not committed is gone.
    Crash,
    /// A process is paused (SIGSTOP, a long pause of the machine).
    Pause,
    /// Two nodes or clients can't reach each other.
    Cut,
    /// Messages between two parties arrive in one direction only.
    OneWayCut,
    /// A node can't reach any other, nor be reached.
    Isolate,
    /// A link delays all messages for a while and then delivers them at once.
    Clog,
    Loss,
    Duplicate,
    /// Messages are reordered by long delays.
    Reorder,
    /// Records are damaged in transit between nodes.
    Damage,
    /// A commit fails with an unknown result; the node accepts no more writes until it is restarted.
    CommitFailure,
    DiskFull,
    SlowDisk,
    /// Bits of a record on disk flip.
    BitRot,
    /// A record's pages can't be read any more.
    Forget,
    /// A data directory is emptied.
    Wipe,
    /// A data directory is replaced by an older copy of itself.
    Restore,
    ClockJump,
    /// Clocks run at different speeds.
    ClockDrift,
    /// A spare node joins the ring.
    Join,
    /// A node leaves the ring.
    Leave,
    /// A node replaces another one, preferably one whose directory was lost.
    Replace,
    Reweight,
    /// The last change is reverted, whether or not its rebalance has finished.
    Abort,
    /// Two administrators commit different ring changes concurrently.
    DoubleCommit,
    /// The number of replicas changes.
    ChangeN,
    /// The number of partitions doubles.
    DoubleQ,
    /// A node is force-removed (like `nodetool removenode`). It may be lost, temporarily down or healthy, and is
    /// removed alone, together with a second node, or with a replacement.
    ForceRemove,
    /// A request of a client, or one that a node forwards, arrives up to minutes late.
    Stall,
    /// A write or repair between nodes, or a request to purge tombstones, arrives long after its call has timed out.
    Delay,
    /// One or two new nodes ask to join.
    ScaleUp,
    /// An operator asks the autopilot (automatic ring changes) to remove one or two nodes.
    RequestLeave,
    /// A new node asks to replace a member, which may be healthy.
    RequestReplace,
    /// One node, or every node, restarts at a new address.
    Readdress,
    /// A member is down for about as long as the autopilot waits for dead nodes.
    LongCrash,
    /// All members of a zone are down for about as long as the autopilot waits for dead nodes.
    ZoneOutage,
    /// Messages between the autopilot's leader and one member are lost for as long, in one direction.
    LeaderCut,
    /// An operator pauses the autopilot for a while.
    PauseAutopilot,
    /// An operator sets or clears a maintenance mark.
    Maintenance,
    /// An operator stages a change, and clears it later without committing it.
    Stage,
    /// A region can't reach one other region, or any.
    RegionCut,
    /// Only the messages that leave the region are lost.
    RegionOneWayCut,
    /// Messages between regions take seconds, and overtake each other.
    SlowLink,
    /// One node can't reach other regions.
    UplinkCut,
    /// A node's replicator reaches nobody, so its coordinator keeps working under an old list.
    ReplicatorCut,
    /// A call between regions arrives long after its caller has given up.
    LateCall,
    /// A gateway stalls in the middle of an import.
    SlowGateway,
    AddRegion,
    RemoveRegion,
    Promote,
    /// A region is removed by force: a dead primary, or a secondary that is dead or alive.
    LoseRegion,
    /// An operator changes a bucket and adds a user, in any region.
    SetBucket,
    /// An operator cancels a join while its list is delayed, and adds the ring again without wiping it.
    Rejoin,
    /// A coordinator is paused as a request arrives, or between its read and its mint.
    FreezeInWrite,
    /// A coordinator dies while it commits a version that it has not sent to anyone.
    CrashAfterMint,
    /// One node at a time restarts, is paused, or is cut off, which it need not notice.
    Outage,
    /// A node is down or cut off for several audits.
    Absence,
    /// An operator changes `ring.fallbacks`.
    SetFallbacks,
    /// One node's system clock steps by up to a year, while it runs or before it starts. It is always the same node.
    WrongClock,
    /// That node's virtual machine is suspended along with its clocks, and resumed.
    Suspend,
}

impl Fault {
    pub const ALL: [Self; 60] = [
        Self::Crash,
        Self::Pause,
        Self::Cut,
        Self::OneWayCut,
        Self::Isolate,
        Self::Clog,
        Self::Loss,
        Self::Duplicate,
        Self::Reorder,
        Self::Damage,
        Self::CommitFailure,
        Self::DiskFull,
        Self::SlowDisk,
        Self::BitRot,
        Self::Forget,
        Self::Wipe,
        Self::Restore,
        Self::ClockJump,
        Self::ClockDrift,
        Self::Join,
        Self::Leave,
        Self::Replace,
        Self::Reweight,
        Self::Abort,
        Self::DoubleCommit,
        Self::ChangeN,
        Self::DoubleQ,
        Self::ForceRemove,
        Self::Stall,
        Self::Delay,
        Self::ScaleUp,
        Self::RequestLeave,
        Self::RequestReplace,
        Self::Readdress,
        Self::LongCrash,
        Self::ZoneOutage,
        Self::LeaderCut,
        Self::PauseAutopilot,
        Self::Maintenance,
        Self::Stage,
        Self::RegionCut,
        Self::RegionOneWayCut,
        Self::SlowLink,
        Self::UplinkCut,
        Self::ReplicatorCut,
        Self::LateCall,
        Self::SlowGateway,
        Self::AddRegion,
        Self::RemoveRegion,
        Self::Promote,
        Self::LoseRegion,
        Self::SetBucket,
        Self::Rejoin,
        Self::FreezeInWrite,
        Self::CrashAfterMint,
        Self::Outage,
        Self::Absence,
        Self::SetFallbacks,
        Self::WrongClock,
        Self::Suspend,
    ];

    /// The faults of runs with several regions.
    pub const REGIONS: [Self; 13] = [
        Self::RegionCut,
        Self::RegionOneWayCut,
        Self::SlowLink,
        Self::UplinkCut,
        Self::ReplicatorCut,
        Self::LateCall,
        Self::SlowGateway,
        Self::AddRegion,
        Self::RemoveRegion,
        Self::Promote,
        Self::LoseRegion,
        Self::SetBucket,
        Self::Rejoin,
    ];

    /// The faults of runs with the autopilot.
    pub const AUTOPILOT: [Self; 10] = [
        Self::ScaleUp,
        Self::RequestLeave,
        Self::RequestReplace,
        Self::Readdress,
        Self::LongCrash,
        Self::ZoneOutage,
        Self::LeaderCut,
        Self::PauseAutopilot,
        Self::Maintenance,
        Self::Stage,
    ];

    pub const RING: [Self; 9] = [
        Self::Join,
        Self::Leave,
        Self::Replace,
        Self::Reweight,
        Self::Abort,
        Self::DoubleCommit,
        Self::ChangeN,
        Self::DoubleQ,
        Self::ForceRemove,
    ];

    /// Its name on the command line and in reports: `one-way-cut` for [`Fault::OneWayCut`].
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// Whether it strikes from time to time (its rate is the mean time between two, in milliseconds) or hits single
    /// messages, transactions or commands (its rate is their number out of a thousand).
    pub fn is_episode(self) -> bool {
        !matches!(
            self,
            Self::Loss
                | Self::Duplicate
                | Self::Reorder
                | Self::Damage
                | Self::CommitFailure
                | Self::ClockDrift
                | Self::Stall
                | Self::Delay
                | Self::LateCall
                | Self::SlowGateway
                | Self::Rejoin
                | Self::FreezeInWrite
                | Self::CrashAfterMint
        )
    }

    pub fn is_ring(self) -> bool {
        Self::RING.contains(&self)
    }

    pub(super) fn draw(self, random: &mut Random) -> u32 {
        let (low, high) = match self {
            Self::FreezeInWrite | Self::CrashAfterMint => (3, 25),
            Self::Crash | Self::Pause | Self::Outage => (1_500, 12_000),
            Self::Cut | Self::OneWayCut => (700, 6_000),
            Self::Isolate => (2_000, 15_000),
            Self::Absence | Self::SetFallbacks | Self::Suspend => (8_000, 25_000),
            Self::Clog => (1_000, 8_000),
            Self::Loss | Self::Duplicate | Self::Reorder | Self::Stall | Self::Delay => (2, 60),
            Self::Damage => (1, 15),
            Self::CommitFailure => (1, 8),
            Self::DiskFull | Self::SlowDisk => (2_000, 12_000),
            Self::BitRot | Self::Forget => (2_000, 15_000),
            Self::Wipe | Self::Restore => (10_000, 60_000),
            Self::ClockJump | Self::WrongClock => (2_000, 15_000),
            Self::ClockDrift => (1, 100),
            Self::Join | Self::Leave | Self::Replace | Self::Abort => (4_000, 30_000),
            Self::Reweight | Self::DoubleCommit => (6_000, 40_000),
            Self::ChangeN | Self::DoubleQ => (10_000, 60_000),
            Self::ForceRemove => (5_000, 40_000),
            Self::ScaleUp | Self::RequestLeave | Self::Readdress | Self::Maintenance | Self::Stage => (8_000, 50_000),
            Self::LongCrash | Self::LeaderCut | Self::PauseAutopilot => (10_000, 50_000),
            Self::RequestReplace | Self::ZoneOutage => (25_000, 90_000),
            Self::RegionCut | Self::RegionOneWayCut | Self::SlowLink => (6_000, 25_000),
            Self::UplinkCut | Self::ReplicatorCut | Self::SetBucket => (4_000, 15_000),
            Self::LateCall | Self::SlowGateway => (2, 30),
            Self::AddRegion | Self::Promote => (1_000, 6_000),
            Self::RemoveRegion | Self::LoseRegion => (6_000, 20_000),
            Self::Rejoin => (300, 1_000),
        };
        random.between(low, high) as u32
    }
}

/// The rates of all faults in a run; 0 for never.
#[derive(Clone, Debug)]
pub struct Faults([u32; Fault::ALL.len()]);

impl Faults {
    pub const NONE: Self = Self([0; Fault::ALL.len()]);

    pub(super) fn draw(random: &mut Random, changes_ring: bool) -> Self {
        // Runs differ in the number of kinds, not only in the kinds.
        let share = *random.pick(&[100, 250, 400, 600]);
        let mut faults = Self::NONE;
        let is_drawn_elsewhere = |fault: &Fault| {
            matches!(fault, Fault::ForceRemove | Fault::Stall | Fault::Delay)
                || matches!(fault, Fault::FreezeInWrite | Fault::CrashAfterMint | Fault::Outage)
                || matches!(fault, Fault::Absence | Fault::SetFallbacks | Fault::WrongClock | Fault::Suspend)
                || Fault::AUTOPILOT.contains(fault)
                || Fault::REGIONS.contains(fault)
        };
        for fault in Fault::ALL.into_iter().filter(|fault| !is_drawn_elsewhere(fault)) {
            let rate = fault.draw(random);
            let share = match fault {
                Fault::Wipe | Fault::Restore => share / 2,
                _ if fault.is_ring() => share.max(250) * u32::from(changes_ring),
                _ => share,
            };
            if random.chance(share) {
                faults.0[fault as usize] = rate;
            }
        }
        faults
    }

    /// Switches on force-removals in some of a thousand runs with a changing ring. They are drawn from random numbers
    /// of their own, so that seeds without force-removals stay the runs that they were.
    pub(super) fn draw_losses(&mut self, random: &mut Random) {
        if random.chance(LOSING) {
            self.set(Fault::ForceRemove, Fault::ForceRemove.draw(random));
        }
    }

    pub fn rate(&self, fault: Fault) -> u32 {
        self.0[fault as usize]
    }

    pub fn set(&mut self, fault: Fault, rate: u32) {
        self.0[fault as usize] = rate;
    }

    pub fn change_ring(&self) -> bool {
        self.on().any(Fault::is_ring)
    }

    /// The kinds with a rate above 0.
    pub fn on(&self) -> impl Iterator<Item = Fault> + '_ {
        Fault::ALL.into_iter().filter(|fault| self.rate(*fault) > 0)
    }
}
