//! The public form of a replica's record for one key, as [`crate::Node::inspect`] returns it. Applications construct
//! and destructure this type, so it keeps the fields and methods of release 0.2.0 even when the internal type changes.

use dynamo::{
    ident::OpId,
    layout::{ConflictRule, View},
    version::{
        CausalContext, Content, Dot, Object as Internal, OverwrittenOperation, Version,
        prune::NewVersion,
        put::{DuplicateCheck, ReadContext},
        register::{Ballot, Floor, Register},
    },
};

/// The versions that a replica has of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// The versions that were not overwritten, including tombstones, ordered by dot (a version's unique ID).
    pub versions: Vec<Version>,
    /// All dots of this key that the replica has seen.
    pub context: CausalContext,
    /// Overwritten operations, the latest first.
    pub spent: Vec<OverwrittenOperation>,
    /// The consensus state of a key in a strong bucket.
    pub register: Option<Register>,
}

impl Object {
    /// Creates the empty object of a key that was never written.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether the key was never written, as far as the replica knows.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty()
    }

    /// The versions with a value, expired or not.
    pub fn live(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(|version| version.content.bytes().is_some())
    }

    /// The total length of the values.
    pub fn value_bytes(&self) -> u64 {
        self.internal().value_bytes()
    }

    /// Returns the versions that a read would return at the timestamp `now`.
    pub fn present(&self, rule: ConflictRule, now: u64) -> impl Iterator<Item = &Version> + Clone {
        let dots: Vec<Dot> = self.internal().present(rule, now).map(|version| version.dot).collect();
        self.versions.iter().filter(move |version| dots.contains(&version.dot))
    }

    /// Merges another replica's object into this one.
    pub fn merge(&mut self, other: &Self) {
        self.change(|object| object.merge(&other.internal()));
    }

    pub(crate) fn of(Internal { versions, context, spent, register, guard: _ }: Internal) -> Self {
        Self { versions, context, spent, register }
    }

    fn internal(&self) -> Internal {
        let Self { versions, context, spent, register } = self.clone();
        Internal { versions, context, spent, register, guard: None }
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Internal) -> T) -> T {
        let mut object = self.internal();
        let result = change(&mut object);
        *self = Self::of(object);
        result
    }
}

macro_rules! delegate {
    ($(fn $name:ident(&self $(, $argument:ident: $type:ty)*) -> $result:ty;)+) => {
        $(pub fn $name(&self $(, $argument: $type)*) -> $result { self.internal().$name($($argument),*) })+
    };
    ($(fn $name:ident(&mut self $(, $argument:ident: $type:ty)*);)+) => {
        $(pub fn $name(&mut self $(, $argument: $type)*) { self.change(|object| object.$name($($argument),*)) })+
    };
}

/// Steps of the protocol that release 0.2.0 exported.
#[doc(hidden)]
impl Object {
    delegate! {
        fn ballot(&self) -> Ballot;
        fn has_state(&self) -> bool;
        fn is_settled(&self) -> bool;
        fn is_spent(&self, fingerprint: u64) -> bool;
        fn seen(&self) -> ReadContext;
        fn seen_value(&self) -> ReadContext;
        fn was_proposed(&self) -> bool;
    }

    delegate! {
        fn add(&mut self, version: Version);
        fn overwrite(&mut self, seen: &ReadContext, clock: u64, by: Option<u64>);
        fn put(&mut self, seen: &ReadContext, version: Version);
        fn raise_promise(&mut self, floor: &Floor);
        fn settle(&mut self);
        fn strip(&mut self, clock: u64);
    }

    pub fn fingerprints(&self) -> impl Iterator<Item = u64> + '_ {
        self.versions.iter().filter_map(Version::fingerprint)
    }

    pub fn join(&mut self, other: &Self) {
        self.change(|object| object.join(&other.internal()));
    }

    pub fn recognise(&self, op_id: &OpId, content: &Content) -> DuplicateCheck<'_> {
        match self.internal().recognise(op_id, content) {
            DuplicateCheck::Present(found) => {
                self.versions.iter().find(|own| *own == found).map_or(DuplicateCheck::New, DuplicateCheck::Present)
            }
            DuplicateCheck::New => DuplicateCheck::New,
            DuplicateCheck::Overwritten => DuplicateCheck::Overwritten,
            DuplicateCheck::IdReused => DuplicateCheck::IdReused,
        }
    }

    pub fn prune(&mut self, rule: ConflictRule, now: u64, new: NewVersion<'_>, has_room: impl Fn(&Self) -> bool) {
        self.change(|object| object.prune(rule, now, new, |left| has_room(&Self::of(left.clone()))));
    }

    pub fn register_of(version: Option<Version>, register: Register) -> Self {
        Self::of(Internal::register_of(version, register))
    }

    pub fn prepare(ballot: Ballot) -> Self {
        Self::of(Internal::prepare(ballot))
    }

    #[must_use]
    pub fn into_register(self) -> Self {
        Self::of(self.internal().into_register())
    }

    #[must_use]
    pub fn with_lost_promise(self, view: &View) -> Self {
        Self::of(self.internal().with_lost_promise(view))
    }

    pub fn shown_above(&self, floor: &Floor) -> Option<Self> {
        self.internal().shown_above(floor).map(Self::of)
    }

    pub fn vote(&mut self, proposal: &Self) -> bool {
        self.change(|object| object.vote(&proposal.internal()))
    }

    pub fn value_at(&self, now: u64) -> Option<&Version> {
        self.versions.first().filter(|_| self.internal().value_at(now).is_some())
    }
}
