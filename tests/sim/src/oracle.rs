//! The simulator's correctness checker. It observes every new version, commit and reply in the cluster, and reports any
//! violated invariant. It models causality with plain sets of dots (unique version IDs). It knows which versions each
//! write was *entitled* to replace, and therefore which versions any record or reply must contain.
//!
//! Two rules apply to every record, causal context and reply. Its context must cover exactly the dots known to the
//! nodes that produced it (invariant I6). And it must contain exactly those known versions that no other known version
//! has overwritten (I3, I4). So it is enough to check each record once, when it is created.

use std::{
    collections::{BTreeMap, HashMap},
    rc::Rc,
};

use bytes::Bytes;
use dynamo::{
    crdt::update::Update,
    ident::{OpId, StoreKey},
    layout::{ConflictRule, Level},
    operation::{Address, Consistency},
    token::TokenKey,
    version::{Actor, Dot},
};

use crate::{
    figures::Sometimes,
    invariant::{Invariant, Violation},
    plan::Plan,
    trace::Short,
};
use expiries::Expiries;
use history::History;
use losses::Losses;
use reaping::ConfirmedTime;
use registers::Registers;
use revisions::Revision;
use rings::Ownership;
use states::States;
use strong::StrongHistory;
use updates::Calls;

pub mod autopilot;
pub mod dots;
mod expiries;
pub mod history;
mod indexes;
mod judging;
mod losses;
mod reaping;
mod records;
pub mod regions;
pub mod registers;
mod revisions;
mod rings;
mod safe_defaults;
pub mod sessions;
mod states;
pub mod strong;
pub mod transactions;
mod ttl_changes;
mod updates;
mod writes;

pub use dots::Dots;
pub use judging::Request;
pub use losses::majority;
pub use revisions::is_expire;
pub use rings::{Configuration, Demand, Kind};
pub use updates::Minter;
pub use writes::ClientResult;

/// The index of a key among all keys of a run.
pub type KeyNumber = usize;

/// The index of a write among all writes of a run.
pub type OpNumber = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entitled {
    /// The versions that its coordinator has.
    Local,
    Nothing,
    /// The versions that a read at its level returns.
    Found,
    /// The versions that this context covers.
    Context(Bytes),
    /// It is an update: the versions that its coordinator has or has read, except expired ones that it keeps.
    State,
    /// It is an `expire` of this write's value, and replaces nothing.
    Revision(OpNumber),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStatus {
    Open,
    /// Stored, or the client does not know.
    Unclear,
    /// The client received an error which says that nothing was applied.
    Denied,
}

#[derive(Clone, Debug)]
pub struct Written {
    pub key: KeyNumber,
    /// Its value, or the changes of an update; `None` for a delete.
    pub value: Option<Bytes>,
    pub entitled: Entitled,
    pub demand: Demand,
    pub began_us: u64,
    /// 0 for none.
    pub ttl_ms: u64,
    /// The dots under which it was minted.
    pub dots: Dots,
    pub status: WriteStatus,
    pub acknowledged: bool,
    /// If it was replaced and its key was reaped: the end of the grace period, after which a retry is a new write.
    pub new_write_from_ms: Option<u64>,
    /// The dots that every owner had on disk when it began.
    pub settled: Dots,
    /// Whether it is the write of an `update`.
    pub expects_no_change: bool,
}

#[derive(Clone, Debug)]
struct MintedVersion {
    dot: Dot,
    op: OpNumber,
    /// `None` for a tombstone.
    value: Option<Bytes>,
    /// The dots that it replaces, and all that those replaced.
    removes: Dots,
    clock: u64,
    expires: u64,
    /// Nodes, as bits, that had it in a committed record.
    durable: u128,
    /// Nodes that had it in a committed hint.
    hinted: u128,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledgement {
    op: OpNumber,
    at_us: u64,
    demand: Demand,
    /// Owners that had it on disk and have not lost it since.
    owners: u128,
    /// Reads may miss it, except those that reach one of these owners.
    is_forsaken: bool,
}

#[derive(Debug)]
struct KeyTruth {
    address: Address,
    rule: ConflictRule,
    /// Its owners, and what nodes know of them.
    ownership: Ownership,
    minted: Vec<MintedVersion>,
    numbers: HashMap<Dot, usize>,
    /// The highest counter of each actor in any context.
    claimed: BTreeMap<Actor, u64>,
    /// The dots that a record knows, by its digest.
    records: HashMap<u128, Rc<Dots>>,
    /// The dots that the contexts given to clients cover.
    tokens: HashMap<Bytes, Rc<Dots>>,
    /// The dots that each node's record has, on disk.
    held: Vec<Rc<Dots>>,
    acknowledgements: Vec<Acknowledgement>,
    /// Versions that a reaped record had replaced: no member of the ring may have their values any more.
    buried: Dots,
    /// The tombstones and expired values of reaped records. They return if an owner has missed the removal.
    dead: Dots,
    /// Expired values that some replica has stripped.
    stripped: Dots,
    /// Hidden values that some replica has dropped, and states that it has emptied.
    collapsed: Dots,
    demoted: Dots,
    /// All dots known to records that were reaped.
    forgotten: Dots,
    /// The highest write fence of those records.
    reaped_fence: u64,
    /// Dots whose only copies are on force-removed nodes.
    abandoned: Dots,
    /// Too few owners were left at some time.
    was_bereft: bool,
    /// A fault has destroyed one of its copies.
    has_lost_copy: bool,
    /// An operator has given up a corrupt copy.
    is_loss_accepted: bool,
    writes: Vec<OpNumber>,
    history: History,
    expiries: Expiries,
    revisions: Vec<Revision>,
    /// If it is a counter, set or map.
    states: Option<States>,
}

#[derive(Debug)]
pub struct Oracle {
    now_us: u64,
    token_key: TokenKey,
    level: Level,
    siblings_max: usize,
    keys: Vec<KeyTruth>,
    by_store_key: HashMap<StoreKey, KeyNumber>,
    ops: Vec<Written>,
    by_op_id: HashMap<OpId, OpNumber>,
    by_value: HashMap<Bytes, OpNumber>,
    /// Every dot ever minted.
    dots: HashMap<Dot, (KeyNumber, usize)>,
    calls: Calls,
    losses: Losses,
    witnesses: ConfirmedTime,
    /// If all keys are in a strong bucket: what was seen of them. Then there are no siblings to judge.
    registers: Option<Registers>,
    /// The call history of each strong key, if the keys hold numbers.
    strong: Vec<StrongHistory>,
    violation: Option<Violation>,
    /// In a region, this oracle judges only layouts and rows, and [`regions`] judges the records.
    pub is_region: bool,
    /// Events that a test has to meet to prove much.
    pub seen: Sometimes,
    /// Records and replies that were checked.
    pub judged: u64,
}

impl Oracle {
    /// An oracle for these keys, each with its conflict rule. Their owners come from the layouts ([`Oracle::decided`]).
    pub fn new(token_key: TokenKey, level: Level, keys: Vec<(Address, ConflictRule)>, plan: &Plan) -> Self {
        let nodes = plan.nodes;
        let by_store_key = keys.iter().enumerate().map(|(at, (address, _))| (address.store_key, at)).collect();
        let (count, is_strong) = (keys.len(), keys.iter().all(|(_, rule)| *rule == ConflictRule::Strong));
        let truth = |(address, rule)| KeyTruth {
            address,
            rule,
            ownership: Ownership::new(nodes),
            minted: Vec::new(),
            numbers: HashMap::new(),
            claimed: BTreeMap::new(),
            records: HashMap::new(),
            tokens: HashMap::new(),
            held: vec![Rc::default(); nodes],
            acknowledgements: Vec::new(),
            buried: Dots::default(),
            dead: Dots::default(),
            stripped: Dots::default(),
            collapsed: Dots::default(),
            demoted: Dots::default(),
            forgotten: Dots::default(),
            reaped_fence: 0,
            abandoned: Dots::default(),
            was_bereft: false,
            has_lost_copy: false,
            is_loss_accepted: false,
            writes: Vec::new(),
            history: History::new(plan, rule == ConflictRule::LastWriterWins),
            expiries: Expiries::default(),
            revisions: Vec::new(),
            states: None,
        };
        Self {
            now_us: 0,
            token_key,
            level,
            siblings_max: plan.limits.siblings_max,
            keys: keys.into_iter().map(truth).collect(),
            by_store_key,
            ops: Vec::new(),
            by_op_id: HashMap::new(),
            by_value: HashMap::new(),
            dots: HashMap::new(),
            calls: Calls::default(),
            losses: Losses::default(),
            witnesses: ConfirmedTime::default(),
            strong: (0..count).map(|_| StrongHistory::default()).collect(),
            registers: is_strong.then_some(Registers::new(count)),
            violation: None,
            is_region: false,
            seen: Sometimes::default(),
            judged: 0,
        }
    }

    pub fn client_history(&mut self, key: KeyNumber) -> &mut History {
        &mut self.keys[key].history
    }

    pub fn strong(&mut self, key: KeyNumber) -> &mut StrongHistory {
        &mut self.strong[key]
    }

    /// What was seen of the keys of a strong bucket.
    pub fn registers(&mut self) -> &mut Registers {
        self.registers.as_mut().expect("all keys are in a strong bucket")
    }

    pub fn at(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a broken invariant; the first one counts.
    pub fn broken(&mut self, invariant: Invariant, what: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some(Violation { invariant, what: what(), at_us: self.now_us });
        }
    }

    pub fn number(&self, store_key: &StoreKey) -> KeyNumber {
        self.by_store_key[store_key]
    }

    /// `None` for a key in the reserved bucket of transactions.
    pub fn find(&self, store_key: &StoreKey) -> Option<KeyNumber> {
        self.by_store_key.get(store_key).copied()
    }

    pub fn demand(&self, asked: &Consistency) -> Demand {
        Demand::of(asked, self.level)
    }

    /// The owners of a key in the newest layout.
    pub fn owners(&self, key: KeyNumber) -> &[usize] {
        self.keys[key].ownership.newest()
    }

    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    pub fn address(&self, key: KeyNumber) -> &Address {
        &self.keys[key].address
    }

    pub fn acknowledged(&self) -> u64 {
        self.ops.iter().filter(|op| op.acknowledged).count() as u64
    }

    fn text(&self, op: OpNumber) -> String {
        let Written { value, entitled, .. } = &self.ops[op];
        let what = match value {
            Some(value) if *entitled == Entitled::State => format!("{:?}", Update::decode(value)),
            Some(value) => format!("put \"{}\"", Short(value)),
            None => "delete".to_owned(),
        };
        let entitled = match entitled {
            Entitled::Local => "local",
            Entitled::Nothing => "beside",
            Entitled::Found => "found",
            Entitled::Context(_) => "context",
            Entitled::State => "state",
            Entitled::Revision(put) => return format!("write {op} (expire) of {}", self.text(*put)),
        };
        format!("write {op} ({what}, {entitled}) of key {}", self.ops[op].key)
    }
}
