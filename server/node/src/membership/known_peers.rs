//! Detects peers that have lost data. If such a node continued as the same owner, a quorum that counts it could miss
//! acknowledged writes.
//!
//! For each peer, this node stores the id of its data directory, the process that connected last, and its positions.
//! That distinguishes three cases from a normal restart, which keeps everything that was acknowledged:
//!
//! * An empty directory has a different id.
//! * A restored old copy of the directory has lower positions, or a lower start number (its count of process starts).
//! * A copy that runs beside the original shows up as two processes with the same start number, or as start numbers
//!   that arrive out of order.
//!
//! A node does not check itself: its peers do, and reject it.

use std::{collections::BTreeMap, fmt};

use dynamo::ident::NodeId;
use parking_lot::Mutex;

use store::{OpenError, Store};

/// The magic number at the start of the stored table.
const MAGIC: &[u8; 8] = b"quorate2";

/// Positions are saved once every `ceil(peers / PEERS_PER_SAVE)` periods, so that a large ring does not write more
/// (about 32 KB per period). The table must be stored as a single value, because older releases read it too.
const PEERS_PER_SAVE: usize = 400;

/// A sentinel directory id for a former member. It matches no real directory, so the node is rejected if a layout lists
/// it again.
const DIRECTORY_REMOVED: u128 = u128::MAX;

/// Identifies a process of a node by its start number and a random number. The latter is needed because a copy of the
/// data directory reuses start numbers. Zero if the peer does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessId(pub u128);

/// The state of its data directory that a node reports when it connects.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryState<'c> {
    /// The identity of the directory.
    pub directory: u128,
    pub process: ProcessId,
    /// The number of durable changes in each shard of the store when the process started.
    pub positions: &'c [u64],
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PeerRecord {
    directory: u128,
    process: ProcessId,
    /// The highest positions that the peer has reported.
    positions: Vec<u64>,
}

/// The table of peers that have connected. A peer's new process id is made durable before its handshake completes;
/// positions are saved periodically.
#[derive(Debug, Default)]
pub struct KnownPeers {
    me: ProcessId,
    memory: Mutex<Memory>,
    /// Serializes saves, so that an older state never overwrites a newer one. The in-memory table is not locked during
    /// the write, because every reply from a peer reads it and must not wait for the disk.
    order: Mutex<()>,
    /// Held by the handshake that is flushing the table. Handshakes that wait for this lock share the next flush.
    pub(super) flush_turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Memory {
    known: BTreeMap<NodeId, PeerRecord>,
    is_unsaved: bool,
    /// The processes that are not durable yet.
    unflushed: BTreeMap<NodeId, ProcessId>,
    /// Calls of [`KnownPeers::save`] since the last write.
    periods: usize,
}

/// Why a peer is rejected.
#[derive(Debug)]
pub enum PeerRejection {
    /// It ran on another data directory before.
    OtherDirectory {
        /// That directory.
        known: u128,
    },
    /// Its data directory is an old copy.
    OldCopy {
        /// The shard whose position went back.
        shard: usize,
        /// The position that the peer had reported.
        known: u64,
        /// The position that it reports after its start.
        now: u64,
    },
    /// Another process on the same directory connected before, with the same start number or a later one.
    Superseded {
        /// The start number of that process.
        known: u64,
        /// The start number of this process.
        now: u64,
    },
    /// What the peer reported can't be made durable, so it can't be relied on.
    NotPersisted(OpenError),
}

impl ProcessId {
    fn new(start: u64, random: u64) -> Self {
        Self(u128::from(start) << 64 | u128::from(random))
    }

    pub fn start(self) -> u64 {
        (self.0 >> 64) as u64
    }

    fn is_unreported(self) -> bool {
        self.0 == 0
    }
}

impl KnownPeers {
    /// Loads what the store remembers, and durably counts this start of the directory.
    pub(crate) fn recall(store: &Store, random: u64) -> Result<Self, OpenError> {
        let (starts, known) = decode(&store.known_peers()?)?;
        let me = ProcessId::new(starts + 1, random);
        store.put_known_peers(&encode(me.start(), &known))?;
        Ok(Self { me, memory: Mutex::new(Memory { known, ..Memory::default() }), ..Self::default() })
    }

    /// The process that this node runs as.
    pub fn me(&self) -> ProcessId {
        self.me
    }

    /// Whether no peer has ever connected.
    pub fn is_empty(&self) -> bool {
        self.memory.lock().known.is_empty()
    }

    /// The data directory that a node had before, if it is not this one.
    pub fn former_directory(&self, node: NodeId, directory: u128) -> Option<u128> {
        self.memory.lock().known.get(&node).map(|known| known.directory).filter(|known| *known != directory)
    }

    /// Accepts a peer, or rejects one that has lost data. No data may be exchanged with it until it [`Self::is_durable`].
    pub(super) fn admit(&self, node: NodeId, claim: &DirectoryState<'_>) -> Result<(), PeerRejection> {
        let mut memory = self.memory.lock();
        if let Some(after) = judge(memory.known.get(&node), claim)? {
            memory.unflushed.insert(node, after.process);
            memory.known.insert(node, after);
        }
        Ok(())
    }

    /// Remembers a former member forever, from the next flush on.
    pub(super) fn note_removed(&self, node: NodeId) {
        let record = PeerRecord { directory: DIRECTORY_REMOVED, process: ProcessId::default(), positions: Vec::new() };
        self.memory.lock().known.insert(node, record);
    }

    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        self.memory.lock().known.get(&node).is_some_and(|known| known.directory == DIRECTORY_REMOVED)
    }

    pub(super) fn is_durable(&self, node: NodeId) -> bool {
        !self.memory.lock().unflushed.contains_key(&node)
    }

    /// The latest process of a node, if one has connected.
    pub fn process_of(&self, node: NodeId) -> Option<ProcessId> {
        self.memory.lock().known.get(&node).map(|known| known.process).filter(|process| !process.is_unreported())
    }

    /// Whether this is the latest process of a node; also true when the node does not report its process.
    pub fn is_latest(&self, node: NodeId, process: ProcessId) -> bool {
        process.is_unreported()
            || self.is_removed(node)
            || self.memory.lock().known.get(&node).is_none_or(|known| known.process == process)
    }

    /// A peer reported how many changes its store has made durable.
    pub(crate) fn note_positions(&self, node: NodeId, process: ProcessId, positions: &[u64]) {
        let memory = &mut *self.memory.lock();
        if let Some(known) = memory.known.get_mut(&node)
            && known.process == process
        {
            memory.is_unsaved |= raise(&mut known.positions, positions);
        }
    }

    /// Makes the reported positions durable, if any of them changed and a save is due. To be called periodically. Blocks.
    pub(crate) fn save(&self, store: &Store) -> Result<(), OpenError> {
        if self.count_period() { self.flush(|bytes| store.put_known_peers(bytes)) } else { Ok(()) }
    }

    /// Returns whether a save is due.
    fn count_period(&self) -> bool {
        let mut memory = self.memory.lock();
        memory.periods += 1;
        memory.is_unsaved && memory.periods >= memory.known.len().div_ceil(PEERS_PER_SAVE)
    }

    /// Has the whole table written.
    pub(super) fn flush<E>(&self, write: impl FnOnce(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let _order = self.order.lock();
        let (bytes, written) = {
            let mut memory = self.memory.lock();
            (memory.is_unsaved, memory.periods) = (false, 0);
            (encode(self.me.start(), &memory.known), memory.unflushed.clone())
        };
        write(&bytes).inspect_err(|_| self.memory.lock().is_unsaved = true)?;
        self.memory.lock().unflushed.retain(|node, process| written.get(node) != Some(process));
        Ok(())
    }
}

/// The new entry for a node; `None` if nothing changes.
fn judge(known: Option<&PeerRecord>, claim: &DirectoryState<'_>) -> Result<Option<PeerRecord>, PeerRejection> {
    let DirectoryState { directory, process, positions } = *claim;
    let Some(known) = known else {
        return Ok(Some(PeerRecord { directory, process, positions: positions.to_vec() }));
    };
    if known.directory != directory {
        return Err(PeerRejection::OtherDirectory { known: known.directory });
    }
    if process.is_unreported() || process == known.process {
        return Ok(None);
    }
    if process.start() <= known.process.start() {
        return Err(PeerRejection::Superseded { known: known.process.start(), now: process.start() });
    }
    for (shard, &known) in known.positions.iter().enumerate() {
        let now = positions.get(shard).copied().unwrap_or_default();
        if now < known {
            return Err(PeerRejection::OldCopy { shard, known, now });
        }
    }
    let mut after = PeerRecord { process, ..known.clone() };
    raise(&mut after.positions, positions);
    Ok(Some(after))
}

/// Raises each position to the reported one, and returns whether any rose.
fn raise(known: &mut Vec<u64>, reported: &[u64]) -> bool {
    let mut has_risen = false;
    if known.len() < reported.len() {
        known.resize(reported.len(), 0);
    }
    for (known, &reported) in known.iter_mut().zip(reported) {
        has_risen |= reported > *known;
        *known = reported.max(*known);
    }
    has_risen
}

/// The stored form: the magic, the number of starts of this directory, then for each node its identity, its directory, its process, and its
/// positions with their count in front.
fn encode(starts: u64, known: &BTreeMap<NodeId, PeerRecord>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&starts.to_be_bytes());
    for (node, PeerRecord { directory, process, positions }) in known {
        for number in [node.0, *directory, process.0] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.push(positions.len() as u8);
        positions.iter().for_each(|position| bytes.extend_from_slice(&position.to_be_bytes()));
    }
    bytes
}

/// Decodes the stored form. It is empty until the directory's first start.
fn decode(bytes: &[u8]) -> Result<(u64, BTreeMap<NodeId, PeerRecord>), OpenError> {
    let number = |bytes: &[u8]| bytes.iter().fold(0_u128, |number, byte| number << 8 | u128::from(*byte));
    let Some(mut rest) = bytes.strip_prefix(MAGIC).or_else(|| bytes.is_empty().then_some(bytes)) else {
        let name = |bytes: &[u8]| format!("{:?}", String::from_utf8_lossy(&bytes[..MAGIC.len().min(bytes.len())]));
        return Err(OpenError::OtherFormat { path: "known peers".into(), found: name(bytes), known: name(MAGIC) });
    };
    let mut take = |count: usize| rest.split_off(..count).map(number);
    let starts = take(8).unwrap_or_default() as u64;
    let mut known = BTreeMap::new();
    // LMDB stores the value as a whole, so it ends where an entry ends.
    while let (Some(node), Some(directory), Some(process), Some(count)) = (take(16), take(16), take(16), take(1)) {
        let positions = (0..count).map_while(|_| take(8)).map(|position| position as u64).collect();
        known.insert(NodeId(node), PeerRecord { directory, process: ProcessId(process), positions });
    }
    Ok((starts, known))
}

impl PeerRejection {
    /// It has the data of a former member.
    pub const REMOVED: Self = Self::OtherDirectory { known: DIRECTORY_REMOVED };
}

impl fmt::Display for PeerRejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        const WAY_OUT: &str = "This copy may be missing writes that the node acknowledged, so it must not count toward quorums as the \
             old owner. Leave this directory untouched, and start a replacement node with an empty directory and a \
             different name: quorate serve --name NEW --join HOST:PORT --replace NAME";
        match self {
            Self::OtherDirectory { known: DIRECTORY_REMOVED } => formatter.write_str(
                "it was removed from the ring, so it may hold deleted values. Start it on an empty directory with \
                 --join HOST:PORT",
            ),
            Self::OtherDirectory { known } => write!(
                formatter,
                "it ran on data directory {known:032x} before, so it has lost its data or another node is using its \
                 name. It must not count toward quorums as the old node. Restore its directory, or start it on an \
                 empty one with --join HOST:PORT so that it joins as a new node and replaces the old one. Writes \
                 that it has accepted since may exist only in its current directory; keep that directory, and \
                 import them with quorate kv dump --data DIRECTORY --to apart.jsonl and quorate kv load apart.jsonl \
                 --as-sibling"
            ),
            Self::OldCopy { shard, known, now } => write!(
                formatter,
                "its data directory is an old copy: shard {shard} had made {known} changes durable, and this copy has only \
                 {now}. {WAY_OUT}"
            ),
            Self::Superseded { known, now } => write!(
                formatter,
                "its data directory is an old copy, or two processes run on copies of it: this is startup {now} of \
                 the directory, but another process connected as startup {known}. {WAY_OUT}"
            ),
            Self::NotPersisted(error) => write!(
                formatter,
                "could not persist its reported state on this node: {error}; nothing was done. It may try again"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dynamo::ident::NodeId;

    use super::{
        DirectoryState, KnownPeers, PEERS_PER_SAVE, PeerRecord, PeerRejection, ProcessId, decode, encode, judge,
    };

    fn claim(start: u64, random: u64, positions: &[u64]) -> DirectoryState<'_> {
        DirectoryState { directory: 1, process: ProcessId::new(start, random), positions }
    }

    fn met(known: &PeerRecord, claim: &DirectoryState<'_>) -> PeerRecord {
        judge(Some(known), claim).unwrap().unwrap_or_else(|| known.clone())
    }

    #[test]
    fn one_flush_covers_the_processes_that_were_admitted_before_it() {
        let peers = KnownPeers::default();
        let durable = || [0, 1, 2].map(|node| peers.is_durable(NodeId(node)));
        (0..3).for_each(|node| peers.admit(NodeId(node), &claim(1, 9, &[0])).unwrap());
        peers.flush(|_| Err(())).unwrap_err();
        assert_eq!(durable(), [false; 3]);
        peers.flush(|_| peers.admit(NodeId(2), &claim(2, 9, &[0]))).unwrap();
        assert_eq!(durable(), [true, true, false], "the last one restarted during the flush");
    }

    #[test]
    fn a_long_table_is_saved_less_often() {
        for (count, due) in [(PEERS_PER_SAVE, [true, true]), (PEERS_PER_SAVE + 1, [false, true])] {
            let peers = KnownPeers::default();
            (0..count).for_each(|node| peers.admit(NodeId(node as u128), &claim(1, 9, &[0])).unwrap());
            peers.note_positions(NodeId(0), ProcessId::new(1, 9), &[1]);
            assert_eq!([peers.count_period(), peers.count_period()], due);
        }
    }

    #[test]
    fn restarts_are_welcome_whatever_was_heard_meanwhile() {
        let mut known = judge(None, &claim(1, 9, &[0, 0])).unwrap().unwrap();
        for start in 2..9 {
            super::raise(&mut known.positions, &[start * 10, start * 7]);
            // Another worker of the same process connects with the positions of the process's start.
            known = met(&known, &claim(start - 1, 9, &[0, 0]));
            known = met(&known, &claim(start, 9, &[start * 10, start * 7 + 1]));
        }
        assert_eq!(known.positions, [80, 57]);
    }

    #[test]
    fn an_old_copy_is_refused_by_its_positions() {
        let known = judge(None, &claim(4, 9, &[100, 50])).unwrap().unwrap();
        let refused = judge(Some(&known), &claim(5, 8, &[100, 49])).unwrap_err();
        assert!(matches!(refused, PeerRejection::OldCopy { shard: 1, known: 50, now: 49 }), "{refused:?}");
        let refused = judge(Some(&known), &claim(5, 8, &[100])).unwrap_err();
        assert!(matches!(refused, PeerRejection::OldCopy { shard: 1, known: 50, now: 0 }), "{refused:?}");
        let message = refused.to_string();
        for expected in ["old copy", "empty directory", "replacement", "untouched"] {
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_copy_beside_the_original_is_refused_and_so_is_the_original_once_the_copy_was_first() {
        let known = judge(None, &claim(4, 9, &[100])).unwrap().unwrap();
        for (start, random) in [(4, 8), (3, 9), (1, 1)] {
            let refused = judge(Some(&known), &claim(start, random, &[100])).unwrap_err();
            assert!(matches!(refused, PeerRejection::Superseded { known: 4, .. }), "{refused:?}");
        }
        // A copy that is indistinguishable from a restart; then the original is still there.
        let known = met(&known, &claim(5, 7, &[100]));
        assert!(matches!(
            judge(Some(&known), &claim(4, 9, &[100])),
            Err(PeerRejection::Superseded { known: 5, now: 4 })
        ));
    }

    #[test]
    fn an_emptied_directory_is_refused_whatever_else_it_says() {
        let known = judge(None, &claim(4, 9, &[100])).unwrap().unwrap();
        let emptied = DirectoryState { directory: 2, ..claim(1, 1, &[0]) };
        assert!(matches!(judge(Some(&known), &emptied), Err(PeerRejection::OtherDirectory { known: 1 })));
    }

    #[test]
    fn it_is_stored_and_read_back_and_another_form_is_refused() {
        let entry = |directory, process, positions: &[u64]| PeerRecord {
            directory,
            process: ProcessId(process),
            positions: positions.to_vec(),
        };
        let known = BTreeMap::from([
            (NodeId(7), entry(1, 2, &[])),
            (NodeId(u128::MAX), entry(u128::MAX, u128::MAX, &[u64::MAX; 16])),
        ]);
        assert_eq!(decode(&encode(12, &known)).unwrap(), (12, known));
        assert_eq!(decode(&[]).unwrap(), (0, BTreeMap::new()));
        let refused = decode(b"quorate3 and more").unwrap_err().to_string();
        assert!(refused.contains("\"quorate3\", but this version supports \"quorate2\""), "{refused}");
    }
}
