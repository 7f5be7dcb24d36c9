//! The public API of the `quorate` crate in releases 0.2.0 (bab6b04b) and 0.3.0 (5880542b), including the types that it
//! re-exports from other crates, which cargo-semver-checks does not follow. This file only has to compile. If it does not,
//! a released program may not either, so fix the crate and not the list.
//!
//! `_` stands for a type that programs can't name. Hidden items are omitted, as are methods whose arguments programs
//! can't obtain.
#![allow(dead_code, deprecated, unused_imports, clippy::all, clippy::wildcard_imports)]

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    net::SocketAddr,
    ops::{RangeFrom, RangeInclusive},
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use futures_util::Stream;
use quorate::*;

fn any<T>() -> T {
    unreachable!("this file is only compiled")
}

fn is<T>(_: T) {}

macro_rules! open_struct {
    ($name:path: $($field:tt: $type:ty),*) => { $(is::<&$type>(&any::<$name>().$field);)* };
}

/// Programs can construct it, so it must not gain a field.
macro_rules! exact_struct {
    ($name:path: $($field:tt: $type:ty),*) => {{
        type T = $name;
        is(T { $($field: any::<$type>()),* });
    }};
}

macro_rules! open_enum {
    ($name:ty: $($variant:ident $({ $($field:tt: $type:ty),* })?),*) => {{
        type T = $name;
        $(is(T::$variant { $($($field: any::<$type>()),*)? });)*
    }};
}

/// Programs can match it exhaustively, so it must not gain a variant.
macro_rules! exact_enum {
    ($name:ty: $($variant:ident $({ $($fields:tt)* })?),*) => {{
        open_enum! { $name: $($variant $({ $($fields)* })?),* }
        type T = $name;
        let ($(T::$variant { .. })|*) = any::<T>();
    }};
}

macro_rules! functions {
    ($($($name:ident)::+($($argument:ty),*) $(.$await:ident)? -> $result:ty),*) => {
        is(async { $(is::<$result>($($name)::+($(any::<$argument>()),*)$(.$await)?);)* });
    };
}

macro_rules! methods {
    ($name:ty as $alias:ident: $($method:ident($($argument:ty),*) $(.$await:ident)? -> $result:ty),*) => {{
        type $alias = $name;
        functions! { $($alias::$method($($argument),*) $(.$await)? -> $result),* }
    }};
}

macro_rules! constants {
    ($($name:path: $type:ty),*) => { $(is::<$type>($name);)* };
}

macro_rules! implement {
    ([$($bound:ident),*] $($name:ty),*) => {{
        fn check<T: $($bound +)*>() {}
        $(check::<$name>();)*
    }};
}

macro_rules! exported {
    ($($($name:ident)::+),*) => { $(use quorate::$($name)::+ as _;)* };
}

/// The traits must not gain a required method.
struct Implementor;

impl IntoBytes for Implementor {
    fn into_bytes(self) -> Bytes {
        any()
    }
}

impl Completer for Implementor {
    fn complete(&self, _: u64, _: Result<Reply, Error>) {}
}

impl bridge::Sink for Implementor {
    fn deliver(&self, _: u64, _: Result<bridge::Answer, Error>) {}
}

impl Codec for Implementor {
    type Value = ();

    fn encode(&self, (): &()) -> Result<Bytes, codec::CodecError> {
        any()
    }

    fn decode(&self, _: &[u8]) -> Result<(), codec::CodecError> {
        any()
    }
}

#[rustfmt::skip]
fn released_api() {
    open_struct! { BucketInfo: name: String, conflict_rule: ConflictRule, level: Level, r: u8, w: u8 }
    methods! { EnsureBucket as T: conflict_rule(T, ConflictRule) -> T, level(T, Level) -> T }
    exact_struct! { Absent: context: Context, receipt: Receipt }
    exact_enum! { Action: Get { without_values: bool },
        Put { value: Bytes, hash: Option<u128>, basis: Basis, op_id: OpId, seen_clock: u64, ttl_ms: u64 },
        Delete { basis: Basis, op_id: OpId, seen_clock: u64 } }
    exact_struct! { Actor: 0: u64 }
    exact_struct! { Address: store_key: _, bucket: Bytes, key: Bytes }
    methods! { Address as T: new(Bytes, Bytes) -> T, named(&str, Option<&[u8]>, Bytes) -> T, name(&T) -> KeyName,
        bucket_name(&T) -> &[u8], is_item(&T) -> bool, check(&T) -> Result<(), _> }
    exact_enum! { Basis<String>: Local, Beside, Context { 0: String } }
    methods! { Basis<String> as T: map_context(T, fn(String) -> String) -> Basis<String> }
    methods! { Batch<String> as T: level(T, Level) -> T, atomic(T) -> T, r(T, u8) -> T, w(T, u8) -> T,
        each_quorum(T) -> T, n(T, u8) -> T, timeout(T, Duration) -> T }
    methods! { Bucket as T:
        ask(&T, bridge::Ask, &bridge::CallOptions, u64, &Arc<bridge::Waiter>) -> Result<bridge::Ticket, Error>,
        call(&T, bridge::Request, &bridge::CallOptions, u64, &Arc<bridge::Waiter>) -> Result<bridge::Ticket, Error>,
        lease_for(&T, &bridge::Request) -> Option<bridge::Lease>,
        begin_update(&T, Bytes, &bridge::CallOptions) -> Arc<bridge::Update>,
        scan_pages(&T, &bridge::ScanOptions) -> Arc<bridge::ScanPages>,
        scan_pages_in(&T, &bridge::ScanOptions, bridge::ScanRange) -> Arc<bridge::ScanPages>,
        watch_pages(&T, bridge::WatchOptions) -> Arc<bridge::ScanPages>, name(&T) -> &str, level(T, Level) -> T,
        atomic(T) -> T, each_quorum(T) -> T, replicas(T, u8, u8) -> T, timeout(T, Duration) -> T, ttl(T, Duration) -> T,
        session(T, &Session) -> T, max_staleness(T, Duration) -> T, traceparent(T, &str) -> T, get(&T, Bytes) -> Get,
        put(&T, Bytes, Bytes) -> Put, delete(&T, Bytes) -> Delete, exists(&T, Bytes) -> Exists,
        get_many(&T, Vec<Bytes>) -> Batch<Option<Found>>, put_many(&T, Vec<PutEntry>) -> Batch<Stored>,
        delete_many(&T, Vec<DeleteEntry>) -> Batch<Stored>, explain(&T, Bytes).await -> Result<Explanation, Error>,
        json(&T) -> TypedBucket<codec::Json<String>>, text(&T) -> TypedBucket<codec::Text>,
        codec(&T, codec::Text) -> TypedBucket<codec::Text>, touch(&T, Bytes, Duration) -> Touch,
        group(&T, Bytes) -> Group, lock(&T, Bytes, Duration) -> LockRequest, scan(&T) -> Scan,
        increment(&T, Bytes, i64).await -> Result<i64, Error>,
        increment_with_ttl(&T, Bytes, i64, Duration).await -> Result<i64, Error>,
        compare_and_set(&T, Bytes, Bytes, Bytes).await -> Result<Stored, Error>, counter(&T, Bytes) -> types::Counter,
        set(&T, Bytes) -> types::Set, map(&T, Bytes) -> types::Map,
        edit(&T, Bytes, types::Kind, Vec<types::Edit>) -> types::Update,
        update(&T, Bytes, fn(&[Bytes]) -> Bytes).await -> Result<Stored, Error>, watch(&T) -> Watch }
    methods! { Builder as T: from_env() -> T, url(T, &str) -> T, endpoints(T, &str) -> T, bucket(T, String) -> T,
        tls_ca(T, PathBuf) -> T, tls_certificate(T, PathBuf) -> T, tls_key(T, PathBuf) -> T,
        tls_server_name(T, String) -> T, token(T, String) -> T, token_file(T, PathBuf) -> T, name(T, String) -> T,
        zone(T, String) -> T, traces_endpoint(T, String) -> T, level(T, Level) -> T, atomic(T) -> T,
        each_quorum(T) -> T, timeout(T, Duration) -> T, attempt_timeout(T, Duration) -> T,
        connect_timeout(T, Duration) -> T, idle_timeout(T, Duration) -> T, max_nodes(T, usize) -> T,
        failover(T, &str) -> T, failover_quorum(T, bool) -> T, failover_after(T, Duration) -> T,
        failback_after(T, Duration) -> T, attempts(T, u32) -> T, fail_fast(T, bool) -> T, in_flight(T, usize) -> T,
        waiting(T, usize) -> T, io_threads(T, usize) -> T, refresh_interval(T, Duration) -> T,
        connect_within(&T) -> Duration, connect(T).await -> Result<Client, Error>, lazy(T) -> Result<Client, Error> }
    methods! { CausalContext as T: new() -> T, from_entries(Vec<(Actor, u64)>) -> Option<T>, covers(&T, Dot) -> bool,
        seen(&T, Actor) -> u64, includes(&T, &T) -> bool, add(&mut T, Dot) -> (), join(&mut T, &T) -> (), iter(&T) -> _,
        len(&T) -> usize, is_empty(&T) -> bool }
    open_struct! { Change: bucket: String, group: Option<Bytes>, key: Bytes, value: Option<Bytes>, clock: u64,
        expires: u64, marker: Option<Marker> }
    methods! { Change as T: expires_at(&T) -> Option<SystemTime> }
    methods! { Client as T: default_bucket(&T) -> &Bucket, withdraw(&T, bridge::Ticket) -> (),
        subscribe(&T, u64, &Arc<bridge::Waiter>) -> (), ensure_bucket(&T, &str) -> EnsureBucket,
        buckets(&T).await -> Result<Vec<_>, Error>, empty_bucket(&T, &str).await -> Result<u64, Error>,
        drop_bucket(&T, &str).await -> Result<(), Error>, connect(&str).await -> Result<T, Error>,
        from_env().await -> Result<T, Error>, builder() -> Builder, ready(&T).await -> Result<(), Error>,
        bucket(&T, &str) -> Bucket, get(&T, Bytes) -> Get, put(&T, Bytes, Bytes) -> Put, delete(&T, Bytes) -> Delete,
        exists(&T, Bytes) -> Exists, get_many(&T, Vec<Bytes>) -> Batch<Option<Found>>,
        put_many(&T, Vec<PutEntry>) -> Batch<Stored>, delete_many(&T, Vec<DeleteEntry>) -> Batch<Stored>,
        update(&T, Bytes, fn(&[Bytes]) -> Bytes).await -> Result<Stored, Error>, touch(&T, Bytes, Duration) -> Touch,
        counter(&T, Bytes) -> types::Counter, set(&T, Bytes) -> types::Set, map(&T, Bytes) -> types::Map,
        scan(&T) -> Scan, scan_all(&T) -> Scan, ring(&T) -> Arc<Layout>, region(&T) -> Option<Arc<str>>,
        explain(&T, Bytes).await -> Result<Explanation, Error>, stats(&T).await -> Result<Stats, Error>,
        ping(&T).await -> Vec<(NodeIndex, Result<Duration, Error>)>,
        ping_node(&T, NodeIndex).await -> Result<Duration, Error>, status(&T, NodeIndex).await -> Result<Status, Error>,
        close(&T).await -> (), submit(&T, Operation, Instant, u64, Arc<_>) -> Result<OpId, Error>,
        cancel(&T, OpId) -> (), group(&T, Bytes) -> Group, node(&T, NodeIndex) -> Node, watch(&T) -> Watch,
        watch_all(&T) -> Watch }
    exact_enum! { ConflictRule: Siblings, LastWriterWins, Strong }
    exact_struct! { Consistency: level: Option<Level>, r: u8, w: u8, n: u8 }
    methods! { Consistency as T: is_atomic(&T) -> bool, set_level(&mut T, Level) -> (), is_each_quorum(&T) -> bool,
        set_each_quorum(&mut T) -> (), set_atomic(&mut T) -> (), in_bucket(T, &[u8], &Layout) -> T }
    exact_enum! { Content: Value { bytes: Bytes, hash: u128 }, Tombstone }
    methods! { Content as T: bytes(&T) -> Option<&Bytes>, len(&T) -> u64, is_empty(&T) -> bool }
    methods! { Context as T: as_bytes(&T) -> &[u8], from_bytes(Bytes) -> Result<T, Error>, is_empty(&T) -> bool }
    exact_struct! { Counter: name: String, value: u64, help: String }
    methods! { Delete as T: level(T, Level) -> T, w(T, u8) -> T, n(T, u8) -> T, timeout(T, Duration) -> T,
        each_quorum(T) -> T, context(T, Context) -> T }
    exact_struct! { DeleteEntry: key: Bytes, context: Option<Context> }
    methods! { DeleteEntry as T: new(Bytes) -> T, context(T, Context) -> T }
    exact_struct! { Dot: actor: Actor, seq: u64 }
    open_enum! { Error: Timeout { 0: Details }, Unavailable { 0: Details }, QuorumTimeout { 0: Details },
        Overloaded { 0: Details }, TooManySiblings { 0: Details }, Conflict { 0: Details }, Siblings { 0: Details },
        TooLarge { 0: Details }, InvalidRequest { 0: Details }, Unauthenticated { 0: Details },
        Forbidden { 0: Details }, Connection { 0: Details }, ClientClosed { 0: Details }, Corrupt { 0: Details },
        Internal { 0: Details }, Decode { 0: Details } }
    methods! { Error as T: kind(&T) -> &str, code(&T) -> &str, retryable(&T) -> bool, maybe_applied(&T) -> bool,
        node(&T) -> Option<&str>, attempts(&T) -> u32, elapsed(&T) -> Duration, need_and_got(&T) -> Option<(u8, u8)>,
        message(&T) -> &str }
    methods! { Exists as T: level(T, Level) -> T, r(T, u8) -> T, n(T, u8) -> T, timeout(T, Duration) -> T,
        atomic(T) -> T }
    exact_struct! { Explanation: id: Id, partition: u32, view: View, epoch: u64, owners: Vec<NodeStats>,
        read_coordinator: Option<NodeIndex>, write_coordinator: Option<NodeIndex> }
    methods! { Found as T: text(&T) -> Result<&str, Error>, json(&T) -> Result<String, Error>,
        value(&T) -> Result<&Bytes, Error>, into_value(T) -> Result<Bytes, Error>, siblings(&T) -> &[Sibling],
        expires_at(&T) -> Option<SystemTime>, is_conflict(&T) -> bool, context(&T) -> &Context,
        receipt(&T) -> &Receipt }
    methods! { Get as T: renew(T, Duration).await -> Result<Option<Found>, Error>,
        lookup_and_renew(T, Duration).await -> Result<Lookup, Error>, level(T, Level) -> T, r(T, u8) -> T,
        n(T, u8) -> T, timeout(T, Duration) -> T, atomic(T) -> T, without_values(T) -> T,
        lookup(T).await -> Result<Lookup, Error> }
    methods! { Group as T: name(&T) -> &[u8], bucket_name(&T) -> &str, list(&T) -> List, level(T, Level) -> T,
        atomic(T) -> T, each_quorum(T) -> T, replicas(T, u8, u8) -> T, timeout(T, Duration) -> T, ttl(T, Duration) -> T,
        session(T, &Session) -> T, max_staleness(T, Duration) -> T, traceparent(T, &str) -> T }
    exact_enum! { Held: Absent, Object { object: Object, digest: u128 }, Corrupt }
    exact_struct! { Hint: target: NodeId, held: Held }
    exact_struct! { HintBacklog: target: NodeIndex, objects: u64, bytes: u64, refused: u64 }
    exact_struct! { Id: 0: [u8; 16] }
    methods! { Id as T: of(&[u8], &[u8]) -> T, prefix(&T, u8) -> u32 }
    exact_struct! { Inspection: is_owner: bool, held: Held, hints: Vec<Hint>, running: u32 }
    exact_struct! { InvalidSegment: }
    exact_struct! { KeyName<'static>: bucket: &'static str, group: Option<&'static [u8]>, key: &'static [u8] }
    methods! { KeyName<'static> as T: of(&str, &[u8]) -> T }
    exact_struct! { Layout: cluster: u128, generation: u64, epoch: u64, parent_hash: [u8; 16], electors: Vec<NodeIndex>,
        members: Vec<Member>, partition_bits: u8, replicas: u8, slots: Vec<u16>,
        buckets: BTreeMap<String, operators::BucketProperties>, spans: _ }
    methods! { Layout as T: check(&T) -> Result<(), _>, encode(&T) -> Vec<u8>, decode(&[u8]) -> Result<T, _>,
        fallbacks(&T, u32, fn(NodeIndex) -> bool) -> _, page_count(&T) -> u32, page_slots(&T, u32) -> Option<&[u16]>,
        page_spans(&T, u32) -> _, page_hash(&T, u32) -> Option<[u8; 16]>, hash(&T) -> [u8; 16],
        round_robin(u16, u8, u8) -> T, check_after(&T, &T) -> Result<(), _>, partitions(&T) -> u32,
        partition(&T, &Id) -> u32, owners(&T, u32) -> _, view(&T, u32) -> View, settled_view(&T, u32) -> View,
        member(&T, NodeIndex) -> Option<&Member>, index_of(&T, NodeId) -> Option<NodeIndex>,
        has_same_owners_at(&T, u32, u64) -> bool, bucket(&T, &str) -> operators::BucketProperties,
        is_strong(&T, &str) -> bool }
    exact_enum! { Level: One, Available, Quorum, All }
    methods! { List as T: prefix(T, Bytes) -> T, start(T, Bytes) -> T, end(T, Bytes) -> T, after(T, &str) -> T,
        limit(T, usize) -> T, reverse(T) -> T, values(T) -> T, level(T, Level) -> T, atomic(T) -> T, r(T, u8) -> T,
        timeout(T, Duration) -> T }
    methods! { Lock as T: key(&T) -> &Bytes, token(&T) -> u64, is_held(&T) -> bool,
        wait_lost(&T).await -> Result<bool, Error>, renew(&T).await -> Result<(), Error>,
        release(&T).await -> Result<(), Error> }
    methods! { LockRequest as T: wait(T, Duration) -> T, holder(T, Bytes) -> T, auto_renew(T, bool) -> T }
    exact_enum! { Lookup: Found { 0: Found }, Absent { 0: Absent } }
    methods! { Lookup as T: found(T) -> Option<Found>, context(&T) -> &Context, receipt(&T) -> &Receipt,
        siblings(&T) -> &[Sibling] }
    open_enum! { Marker: Reset, Synced }
    methods! { Marker as T: word(T) -> &str }
    exact_struct! { Member: id: NodeId, name: String, zone: String, weight: u32, addresses: Vec<String>,
        state: MemberState }
    methods! { Member as T: numbered(u16) -> T }
    exact_enum! { MemberState: Active, Leaving, Lost, Gone }
    methods! { MemberState as T: word(T) -> &str }
    methods! { Node as T: index(&T) -> NodeIndex, timeout(T, Duration) -> T, status(&T).await -> Result<Status, Error>,
        repair_status(&T).await -> Result<RepairStatus, Error>,
        repair(&T, RepairRun).await -> Result<RepairStatus, Error>,
        repair_accepting_loss(&T, RepairRun).await -> Result<RepairStatus, Error>,
        inspect(&T, &str, Bytes).await -> Result<Inspection, Error>,
        reap(&T, &str, Bytes, u128).await -> Result<bool, Error>,
        reap_many(&T, &str, Vec<(Bytes, u128)>, bool).await -> Result<Vec<operators::ReapCheck>, Error>,
        stage(&T, Vec<operators::Change>).await -> Result<operators::StagedPlan, Error>,
        plan(&T).await -> Result<operators::StagedPlan, Error>, clear(&T).await -> Result<operators::StagedPlan, Error>,
        abort(&T, Option<u64>).await -> Result<operators::StagedPlan, Error>,
        commit(&T, operators::CommitRequest).await -> Result<operators::CommitResult, Error>,
        set_bucket(&T, operators::SetBucket).await -> Result<operators::CommitResult, Error>,
        history(&T).await -> Result<Vec<operators::HistoryEntry>, Error>,
        transfers(&T).await -> Result<operators::Transfers, Error>, drain(&T).await -> Result<u64, Error>,
        undrain(&T).await -> Result<u64, Error>,
        users(&T, operators::UsersRequest).await -> Result<operators::Users, Error>,
        set_token_only(&T, &str, bool).await -> Result<Vec<String>, Error>,
        token_only_users(&T).await -> Result<Vec<String>, Error>,
        clients(&T, operators::ClientsRequest).await -> Result<Vec<operators::ConnectedClient>, Error>,
        hot_keys(&T, bool).await -> Result<operators::HotKeys, Error>,
        overview(&T, Vec<Vec<NodeId>>).await -> Result<operators::ClusterOverview, Error>,
        forget(&T, NodeId).await -> Result<(), Error>,
        finalize_upgrade(&T).await -> Result<operators::ClusterVersion, Error> }
    exact_struct! { NodeId: 0: u128 }
    exact_struct! { NodeIndex: 0: u16 }
    exact_struct! { NodeStats: node: NodeIndex, name: String, connected: bool, usable: bool, in_flight: u32,
        latency: Duration, load: u8 }
    exact_struct! { Object: versions: Vec<Version>, context: CausalContext, spent: Vec<_>, register: Option<_> }
    methods! { Object as T: has_state(&T) -> bool, merge(&mut T, &T) -> (), join(&mut T, &T) -> (),
        settle(&mut T) -> (), is_spent(&T, u64) -> bool, strip(&mut T, u64) -> (), recognise(&T, &OpId, &Content) -> _,
        put(&mut T, &_, Version) -> (), overwrite(&mut T, &_, u64, Option<u64>) -> (), add(&mut T, Version) -> (),
        seen(&T) -> _, ballot(&T) -> _, was_proposed(&T) -> bool, is_settled(&T) -> bool, into_register(T) -> T,
        register_of(Option<Version>, _) -> T, prepare(_) -> T, raise_promise(&mut T, &_) -> (),
        shown_above(&T, &_) -> Option<T>, vote(&mut T, &T) -> bool, with_lost_promise(T, &View) -> T,
        seen_value(&T) -> _, value_at(&T, u64) -> Option<&Version>, new() -> T, is_empty(&T) -> bool, live(&T) -> _,
        value_bytes(&T) -> u64, fingerprints(&T) -> _, present(&T, ConflictRule, u64) -> _ }
    exact_struct! { OpId: client: u64, sequence: u64 }
    methods! { OpId as T: is_none(&T) -> bool, stamped(u64, u64) -> T, is_stamped(&T) -> bool }
    exact_struct! { Operation: address: Address, consistency: Consistency, action: Action }
    exact_enum! { Outcome: Found { siblings: Vec<Sibling>, context: Bytes }, NotFound { context: Bytes },
        Stored { context: Option<Bytes>, siblings: u16, clock: u64 }, Failed { 0: _ } }
    open_struct! { Page: items: Vec<Scanned>, next: Option<String> }
    exact_struct! { PeerCount: state: String, gossip: String, count: u32 }
    exact_struct! { PeerStatus: node: NodeIndex, state: String, round_trip_micros: u32, gossip: String, hints: u64,
        hint_bytes: u64 }
    methods! { Put as T: level(T, Level) -> T, w(T, u8) -> T, n(T, u8) -> T, timeout(T, Duration) -> T,
        each_quorum(T) -> T, context(T, Context) -> T, ttl(T, Duration) -> T, expires_at(T, SystemTime) -> T,
        if_absent(T) -> T, as_sibling(T) -> T, beside(T) -> T }
    exact_struct! { PutEntry: key: Bytes, value: Bytes, context: Option<Context>, ttl: Option<Duration> }
    methods! { PutEntry as T: new(Bytes, Bytes) -> T, context(T, Context) -> T, if_absent(T) -> T,
        ttl(T, Duration) -> T }
    exact_struct! { Receipt: answered: Vec<NodeIndex>, epoch: u64, need: u8, durable: u8, stand_ins: u8, repaired: bool,
        replicas: u8 }
    exact_struct! { RepairRun: exchange: bool, hints: bool, scrub: bool }
    exact_struct! { RepairStatus: tasks: Vec<RepairTask>, hints: Vec<HintBacklog>, unreadable: u64, throttle: f32 }
    exact_struct! { RepairTask: name: String, state: String, done: u64, total: u64, repaired: u64, failed: u64,
        last_milliseconds_ago: Option<u64> }
    exact_struct! { Reply: outcome: Outcome, receipt: Receipt }
    methods! { Scan as T: values(T) -> T, deleted(T) -> T, with_groups(T) -> T, prefix(T, Bytes) -> T,
        after(T, &str) -> T, limit(T, usize) -> T, segment(T, Segment) -> T, first_partition(T, u32) -> T,
        level(T, Level) -> T, atomic(T) -> T, r(T, u8) -> T, n(T, u8) -> T }
    exact_struct! { Scanned: bucket: String, key: Bytes, siblings: usize, value_bytes: u64, found: Option<Found> }
    methods! { Scanned as T: name(&T) -> KeyName, cursor(&T) -> String }
    methods! { Segment as T: new(u32, u32) -> Result<T, InvalidSegment>, index(T) -> u32, total(T) -> u32,
        is_whole(T) -> bool, contains(T, &Id) -> bool }
    methods! { Session as T: new() -> T, from_token(&str) -> Result<T, Error>, token(&T) -> String }
    exact_struct! { Sibling: value: Bytes, value_bytes: u32, clock: u64, hash: u128, expires: u64 }
    exact_struct! { Stats: succeeded: u64, failed: u64, cancelled: u64, retries: u64, calls: u64, operations_sent: u64,
        disconnects: u64, refreshes: u64, in_flight: usize, waiting: usize, retry_tokens: u32, epoch: u64,
        nodes: Vec<NodeStats> }
    exact_struct! { Status: header: _, node: u16, name: String, version: String, state: String, uptime_seconds: u64,
        epoch: u64, partitions: u32, keys: u64, disk_bytes: u64, disk_bytes_max: u64, resident_bytes: u64,
        connections: u32, warnings: Vec<String>, peers: Vec<PeerStatus>, counters: Vec<Counter> }
    methods! { Status as T: with_omitted(T, Vec<PeerCount>, Vec<NodeIndex>) -> T, omitted_peers(&T) -> _,
        omitted_down_partners(&T) -> _, node_counters(&T) -> _ }
    exact_struct! { Stored: context: Option<Context>, siblings: u16, clock: u64, receipt: Receipt }
    methods! { Touch as T: timeout(T, Duration) -> T }
    methods! { TypedBucket<codec::Text> as T: raw(&T) -> &Bucket,
        get_value(&T, Bytes).await -> Result<Option<_>, Error>, value_of(&T, &Found) -> Result<_, Error>,
        decode(&T, &[u8]) -> Result<_, Error>, put(&T, Bytes, &_) -> Put, delete(&T, Bytes) -> Delete,
        update(&T, Bytes, fn(Vec<_>) -> _).await -> Result<Stored, Error> }
    exact_struct! { Version: dot: Dot, op_id: OpId, clock: u64, expires: u64, content: Content }
    methods! { Version as T: fingerprint(&T) -> Option<u64>, is_expired(&T, u64) -> bool, is_emptied(&T) -> bool,
        is_stripped(&T) -> bool }
    exact_struct! { View: prefix: u32, bits: u8, lo: u64, hi: u64 }
    methods! { View as T: first_key(&T) -> _, join(&T, &T) -> T, covers(&T, &T) -> bool }
    methods! { Watch as T: prefix(T, Bytes) -> T, segment(T, Segment) -> T, since(T, &str) -> T, resync(T, bool) -> T,
        start(&mut T).await -> Result<(), Error>, token(&T) -> String, close(&mut T) -> () }
    exact_enum! { bridge::Answer: Read { 0: Lookup }, Exists { 0: bool }, Stored { 0: Stored },
        Reads { 0: Vec<Result<Lookup, Error>> }, Writes { 0: Vec<Result<Stored, Error>> }, Values { 0: Vec<Bytes> },
        Updated { 0: Option<Updated> }, Page { 0: Vec<Scanned> }, Explanation { 0: Box<Explanation> },
        Stats { 0: Box<Stats> }, Pings { 0: Vec<bridge::Pinged> }, Closed, Connected { 0: Client },
        Event { 0: bridge::Event } }
    exact_enum! { bridge::Ask: Get { key: Bytes, without_values: bool }, Exists { key: Bytes }, Put { 0: PutEntry },
        Hold { 0: PutEntry, 1: Duration }, CompareAndSet { 0: PutEntry, 1: Bytes }, Increment { 0: Bytes, 1: i64 },
        Delete { 0: DeleteEntry }, GetMany { keys: Vec<Bytes> }, PutMany { entries: Vec<PutEntry> },
        DeleteMany { entries: Vec<DeleteEntry> }, UpdateRead { 0: Arc<bridge::Update> },
        UpdateWrite { 0: Arc<bridge::Update>, 1: Merged }, ScanPage { 0: Arc<bridge::ScanPages> },
        Explain { key: Bytes }, Stats, Ping, Close }
    open_enum! { bridge::BucketCall: Ensure { conflict_rule: Option<ConflictRule>, level: Option<Level> }, List, Empty,
        Drop }
    exact_struct! { bridge::CallOptions: level: Option<Level>, r: u8, w: u8, n: u8, timeout: Option<Duration> }
    methods! { bridge::CallOptions as T: atomic(T) -> T, each_quorum(T) -> T }
    exact_struct! { bridge::Ended: token: u64, result: Result<bridge::Answer, Error> }
    exact_enum! { bridge::Event: Topology { epoch: u64, generation: u64 }, NodeUp { name: String, node: NodeId },
        NodeDown { name: String, node: NodeId } }
    methods! { bridge::Lease as T: poll(&mut T) -> bool, send(&mut T) -> bool }
    open_struct! { bridge::ListOptions: prefix: Bytes, start: Bytes, end: Bytes, after: String, limit: Option<usize>,
        reverse: bool, values: bool }
    open_enum! { bridge::LockCall: Acquire, Renew, Release, WaitLost }
    methods! { bridge::LockHandle as T: abandon(&T) -> (), is_held(&T) -> bool, is_released(&T) -> bool }
    methods! { bridge::Outbox as T: new(fn()) -> Arc<T>, drain(&T, &mut Vec<bridge::Ended>) -> (), attend(&T) -> (),
        rest(&T) -> (), abandon(&T) -> () }
    exact_struct! { bridge::Pinged: node: NodeIndex, name: String, took: Result<Duration, Error> }
    open_enum! { bridge::Request: Ask { 0: bridge::Ask }, Lock { 0: bridge::LockHandle, 1: bridge::LockCall },
        List { 0: bridge::ListOptions }, Ready, Bucket { 0: bridge::BucketCall }, Increment { key: Bytes, by: i64,
        ttl_if_new: Option<Duration>, bucket_ttl: Option<Duration>, magnitude_max: Option<u64> },
        PutUntil { 0: PutEntry, 1: SystemTime }, Touch { 0: Bytes, 1: Duration }, GetAndRenew { 0: Bytes, 1: Duration },
        Edit { key: Bytes, kind: types::Kind, edits: Vec<types::Edit>, ttl: Option<Duration> },
        View { 0: Bytes, 1: types::Kind }, Top { 0: Bytes, 1: usize } }
    exact_struct! { bridge::ScanOptions: values: bool, all_buckets: bool, deleted: bool, level: Option<Level>, r: u8,
        n: u8, timeout: Option<Duration>, first_partition: u32 }
    methods! { bridge::ScanPages as T: end(&T) -> (), token(&T) -> String, taken(&T) -> () }
    open_struct! { bridge::ScanRange: prefix: Bytes, after: String, limit: Option<usize>, segment: Segment }
    exact_struct! { bridge::Ticket: client: u64, call: u64 }
    methods! { bridge::Update as T: remaining(&T) -> Duration, overdue(&T) -> Error, end(&T) -> () }
    methods! { bridge::Waiter as T: new() -> Arc<T>, wait(&T, Instant) -> Option<Result<bridge::Answer, Error>>,
        drive(&T, bridge::Lease) -> (), leave(&T) -> (), is_left(&T) -> bool }
    exact_struct! { bridge::WatchOptions: prefix: Bytes, since: String, all_buckets: bool }
    exact_struct! { bridge::log::Record: level: _, target: &str, message: String, at: SystemTime }
    exact_struct! { codec::Text: }
    exact_struct! { operators::BucketProperties: level: Level, r: u8, w: u8, conflict_rule: ConflictRule }
    exact_enum! { operators::Change: Join { 0: Member }, Leave { 0: NodeId }, Replace { old: NodeId, new: NodeId },
        Lost { 0: NodeId }, Reweight { node: NodeId, weight: u32 }, Zone { node: NodeId, zone: String },
        Addresses { node: NodeId, addresses: Vec<String> },
        Bucket { name: String, properties: operators::BucketProperties }, Replicas { 0: u8 }, PartitionBits { 0: u8 },
        Undo { 0: operators::Subject } }
    methods! { operators::Change as T: check(&T) -> Result<(), _> }
    exact_struct! { operators::ClientsRequest: end_user: String, end_address: String }
    exact_struct! { operators::ClusterOverview: epoch: u64, nodes: Vec<operators::NodeOverview>,
        coverage: Vec<operators::QuorumCoverage>, wall_ms: u64 }
    exact_struct! { operators::ClusterVersion: 0: u16 }
    methods! { operators::ClusterVersion as T: admits(T, T) -> bool }
    exact_struct! { operators::CommitRequest: epoch: u64, plan: [u8; 16], accept_loss: bool }
    exact_struct! { operators::CommitResult: epoch: u64, hash: [u8; 16], is_conflict: bool, changes: Vec<String> }
    exact_struct! { operators::ConnectedClient: user: String, address: String, client: String, seconds: u64,
        operations: u64, bytes: u64, is_encrypted: bool, is_ended: bool }
    exact_enum! { operators::Departure: Replaced, Left, Rejected }
    exact_struct! { operators::HistoryEntry: epoch: u64, hash: [u8; 16], learned_ms: Option<u64>, nodes: u32,
        partition_bits: u8, replicas: u8, changes: Vec<String>, changed_partitions: u32, author: String }
    exact_struct! { operators::HotKey: bucket: String, key: Bytes, reads: u64, writes: u64 }
    exact_struct! { operators::HotKeys: milliseconds: u64, keys: Vec<operators::HotKey>,
        buckets: Vec<operators::HotKey> }
    exact_enum! { operators::JsonMethod: Backups, Reaping, Settings, BucketUsage, DropBucket, Compact, Autopilot, Load,
        Regions }
    exact_struct! { operators::Limits: operations: u32, bytes: u64, stored_bytes: u64 }
    methods! { operators::Limits as T: has_rates(&T) -> bool }
    exact_struct! { operators::LoadRange: max: f64, min: f64 }
    exact_struct! { operators::NodeOverview: id: NodeId, answered: bool, departure: Option<operators::Departure>,
        is_needed: bool, clock_ahead_ms: i64, clock_uncertainty_ms: u32 }
    methods! { operators::NodeOverview as T: is_gone(&T) -> bool }
    exact_struct! { operators::PlanNode: name: String, zone: String, weight: u32, state: String, before: u32,
        after: u32, gained: u32, ideal: f64, incoming_bytes: u64, used_bytes: u64, capacity_bytes: u64 }
    exact_struct! { operators::PlanReport: epoch: u64, hash: [u8; 16], partition_bits: u8, replicas: u8, slots: u64,
        moved: u64, moved_bound: u64, moved_bytes: u64, balance: operators::LoadRange,
        balance_before: operators::LoadRange, balance_by_weight: operators::LoadRange, below_quorum: u32, orphaned: u32,
        unavailable_now: u32, unavailable_on_the_way: u32, nodes: Vec<operators::PlanNode>, warnings: Vec<String> }
    exact_struct! { operators::QuorumCoverage: unavailable: u32, deserted: u32, bare: u32 }
    exact_struct! { operators::ReapCheck: is_clear: bool, digest: Option<u128> }
    exact_struct! { operators::Right: role: operators::Role, buckets: String }
    exact_enum! { operators::Role: Read, Write, Owner, Operator }
    exact_struct! { operators::SetBucket: bucket: String, properties: operators::BucketProperties,
        before: operators::BucketProperties }
    exact_struct! { operators::StagedPlan: epoch: u64, staged: Vec<operators::Change>,
        plan: Option<operators::PlanReport>, moving: u32, away: Vec<String>, bytes: u64, problem: String }
    exact_enum! { operators::Subject: Node { 0: NodeId }, Bucket { 0: String }, Replicas, PartitionBits }
    exact_struct! { operators::Token: hash: [u8; 32], expires_ms: u64 }
    methods! { operators::Token as T: name(&T) -> String }
    exact_struct! { operators::TokenEntry: name: String, expires_ms: u64 }
    exact_struct! { operators::Transfer: partition: u32, bits: u8, state: String, peer: String, records: u64,
        records_total: u64, bytes: u64, lo: u64, hi: u64, trouble: String }
    exact_struct! { operators::Transfers: epoch: u64, coming: u32, going: u32, unsettled: u32, bytes_in: u64,
        bytes_per_second: u64, transfers: Vec<operators::Transfer>, throttle: f32, waits_for_space: bool }
    exact_struct! { operators::UserChange: name: String, is_removal: bool, grant: Vec<operators::Right>,
        revoke: Vec<operators::Right>, add_token: Option<operators::Token>, remove_tokens: Vec<String>,
        limits: Option<operators::Limits> }
    methods! { operators::UserChange as T: is_sharing(&T) -> bool, only_takes_away(&T) -> bool, rights(&T) -> _ }
    exact_struct! { operators::UserEntry: name: String, rights: Vec<operators::Right>,
        tokens: Vec<operators::TokenEntry>, limits: operators::Limits }
    exact_struct! { operators::Users: users: Vec<operators::UserEntry>, buckets: Vec<(String, operators::Limits)> }
    exact_enum! { operators::UsersRequest: List, User { 0: operators::UserChange },
        Bucket { bucket: String, limits: operators::Limits } }
    methods! { testing::LocalCluster as T: start(usize) -> Result<T, testing::LocalClusterError>,
        builder() -> testing::LocalClusterBuilder, client(&T).await -> Result<Client, Error>, endpoints(&T) -> String,
        region_endpoints(&T, &str) -> Result<String, testing::LocalClusterError>,
        region_nodes(&T, &str) -> Result<&[usize], testing::LocalClusterError>, url(&T) -> String,
        address(&T, usize) -> &str, name(&T, usize) -> &str, data(&T, usize) -> &Path,
        kill(&T, &[usize]) -> Result<(), testing::LocalClusterError>,
        stop(&T, &[usize]) -> Result<(), testing::LocalClusterError>,
        restart(&T, &[usize]) -> Result<(), testing::LocalClusterError>,
        pause(&T, &[usize]) -> Result<(), testing::LocalClusterError>,
        resume(&T, &[usize]) -> Result<(), testing::LocalClusterError>,
        add_node(&mut T) -> Result<usize, testing::LocalClusterError>,
        remove_node(&mut T, usize) -> Result<(), testing::LocalClusterError>,
        replace_node(&mut T, usize) -> Result<usize, testing::LocalClusterError>,
        partition(&T, &[&[usize]], usize) -> Result<(), testing::LocalClusterError>,
        cut_off(&T, &str) -> Result<(), testing::LocalClusterError>, heal(&T) -> Result<(), testing::LocalClusterError>,
        log(&T, usize) -> Result<String, testing::LocalClusterError>,
        status(&T) -> Result<testing::Status, testing::LocalClusterError> }
    methods! { testing::LocalClusterBuilder as T: nodes(T, usize) -> T, regions(T, Vec<String>) -> T,
        replicas(T, u8) -> T, set(T, &str, String) -> T, bucket(T, &str, ConflictRule) -> T, directory(T, PathBuf) -> T,
        binary(T, PathBuf) -> T, start(T) -> Result<testing::LocalCluster, testing::LocalClusterError> }
    exact_enum! { testing::NodeState: Running, Paused, Ended { 0: String } }
    exact_struct! { testing::NodeStatus: name: String, address: String, process: Option<u32>, state: testing::NodeState,
        data: PathBuf, log: PathBuf }
    exact_struct! { testing::Status: nodes: Vec<testing::NodeStatus>, groups: Option<(Vec<Vec<usize>>, usize)> }
    methods! { types::Counter as T: add(&T, i64) -> types::Update, get(&T) -> types::Read<i64>,
        delete(&T) -> types::Update }
    open_enum! { types::Edit: Add { 0: String }, Put { 0: String, 1: String }, Increment { 0: String, 1: i64 },
        Remove { 0: String }, Clear }
    open_enum! { types::Kind: Counter, Set, Map }
    methods! { types::Kind as T: name(T) -> &str }
    methods! { types::Map as T: put(&T, String, &String) -> types::Update, increment(&T, String, i64) -> types::Update,
        remove(&T, Vec<String>) -> types::Update, get(&T) -> types::Read<BTreeMap<String, _>>,
        top(&T, usize) -> types::Read<Vec<(String, i64)>>, delete(&T) -> types::Update }
    methods! { types::Read<String> as T: level(T, Level) -> T, atomic(T) -> T, timeout(T, Duration) -> T }
    methods! { types::Set as T: add(&T, Vec<String>) -> types::Update, remove(&T, Vec<String>) -> types::Update,
        get(&T) -> types::Read<BTreeSet<String>>, delete(&T) -> types::Update }
    methods! { types::Update as T: level(T, Level) -> T, w(T, u8) -> T, n(T, u8) -> T, timeout(T, Duration) -> T,
        each_quorum(T) -> T, ttl(T, Duration) -> T }
    open_enum! { types::Value: Counter { 0: i64 }, Set { 0: BTreeSet<String> }, Map { 0: BTreeMap<String, _> } }
    methods! { types::Value as T: decode(&Bytes) -> Option<T>, kind(&T) -> types::Kind, to_json(&T) -> _ }
    functions! { bridge::connect(Builder, u64, &Arc<bridge::Waiter>) -> Result<(), Error>,
        bridge::cursor(KeyName) -> String, bridge::forked_child() -> (),
        bridge::view(&Bytes) -> Option<(types::Kind, Vec<Bytes>)>,
        bridge::log::drain(&mut Vec<bridge::log::Record>) -> u64, bridge::log::install(_) -> bool,
        bridge::log::on_records(fn()) -> (), bridge::log::silence() -> (), hlc::clock_of(u64) -> u64,
        hlc::next(u64, Vec<u64>) -> u64, hlc::wall_ms_of(u64) -> u64,
        testing::binary() -> Result<PathBuf, testing::LocalClusterError> }
    constants! { Consistency::ATOMIC: _, Consistency::EACH_QUORUM: _, Context::EMPTY: _, Context::ABSENT: _,
        OpId::NONE: _, Segment::WHOLE: _, hlc::AHEAD_MS_MAX: u64, operators::ClusterVersion::FIRST: _,
        operators::ClusterVersion::USERS: _, operators::ClusterVersion::SETTINGS: _,
        operators::ClusterVersion::NEWEST: _ }
    implement! { [Clone, Debug, Default, Eq, Send, Sync] CausalContext, Object, Page, Receipt, RepairTask, Status,
        bridge::ListOptions, bridge::ScanRange, bridge::WatchOptions, operators::BucketProperties,
        operators::ClientsRequest, operators::ClusterOverview, operators::CommitResult, operators::ConnectedClient,
        operators::HistoryEntry, operators::HotKey, operators::HotKeys, operators::SetBucket, operators::TokenEntry,
        operators::Transfer, operators::UserChange, operators::UserEntry, operators::Users, operators::UsersRequest }
    implement! { [Clone, Debug, Default, PartialEq, Send, Sync] RepairStatus, operators::PlanNode,
        operators::PlanReport, operators::StagedPlan, operators::Transfers }
    implement! { [Clone, Debug, Default, Send, Sync] Builder, Session, Stats }
    implement! { [Clone, Debug, Display, Eq, FromStr, Hash, Send, Sync] Context }
    implement! { [Clone, Debug, Display, Eq, Send, StdError, Sync] testing::LocalClusterError }
    implement! { [Clone, Debug, Display, Send, StdError, Sync] Error }
    implement! { [Clone, Debug, Eq, Send, Sync] Absent, Action, Address, Change, Content, Counter, DeleteEntry, Found,
        Held, Layout, Lookup, Member, Operation, Outcome, PeerCount, PeerStatus, PutEntry, Reply, Scanned, Sibling,
        Stored, Version, bridge::Event, operators::Change, operators::Subject, operators::Token, testing::NodeState,
        testing::NodeStatus, testing::Status, types::Edit, types::Value }
    implement! { [Clone, Debug, IntoFuture, Send, Sync] LockRequest }
    implement! { [Clone, Debug, Ord, Send, Sync] operators::Right }
    implement! { [Clone, Debug, Send, Sync] Bucket, Client, Details, Explanation, Group, Hint, Inspection, Node,
        NodeStats, bridge::Answer, bridge::LockHandle, bridge::Pinged, bridge::log::Record,
        testing::LocalClusterBuilder, types::Counter, types::Map, types::Set }
    implement! { [Clone, IntoFuture, Send, Sync] List }
    implement! { [Clone, Send, Sync] bridge::Ask, bridge::Request }
    implement! { [Copy, Debug, Default, Display, Eq, FromStr, Hash, Send, Sync] Segment }
    implement! { [Copy, Debug, Default, Eq, Send, Sync] ConflictRule, Consistency, Level, RepairRun,
        bridge::CallOptions, bridge::ScanOptions, operators::CommitRequest, operators::Limits,
        operators::QuorumCoverage, operators::ReapCheck }
    implement! { [Copy, Debug, Default, Hash, Ord, Send, Sync] OpId }
    implement! { [Copy, Debug, Default, PartialEq, Send, Sync] operators::LoadRange }
    implement! { [Copy, Debug, Default, Send, Sync] codec::Text }
    implement! { [Copy, Debug, Display, Eq, Send, StdError, Sync] InvalidSegment }
    implement! { [Copy, Debug, Display, Hash, Ord, Send, Sync] Id, NodeId }
    implement! { [Copy, Debug, Display, Ord, Send, Sync] operators::ClusterVersion }
    implement! { [Copy, Debug, Eq, Hash, Send, Sync] bridge::Ticket }
    implement! { [Copy, Debug, Eq, Send, Sync] HintBacklog, KeyName, Marker, MemberState, bridge::BucketCall,
        bridge::LockCall, operators::JsonMethod, operators::NodeOverview, types::Kind }
    implement! { [Copy, Debug, Hash, Ord, Send, Sync] Actor, Dot, NodeIndex, View, operators::Role }
    implement! { [Copy, Debug, Ord, Send, Sync] operators::Departure }
    implement! { [Debug, Send, Sync] Lock, bridge::Ended, testing::LocalCluster }
    implement! { [Send, Stream] Scan }
    implement! { [Send, Stream, Sync] Watch }
    implement! { [Send, Sync] Delete, Exists, Get, Put, Touch, bridge::Lease, bridge::Outbox, bridge::ScanPages,
        bridge::Update, bridge::Waiter, types::Update }
    exported! { bridge::log::Level, bridge::parse_conflict_rule, Codec, Completer, IntoBytes, bridge::DeleteEntry,
        bridge::Parts, bridge::PutEntry, bridge::Sink, codec::Codec, codec::CodecError, codec::TypedBucket,
        operators::Commit, operators::Decision, operators::Extremes, operators::Staging }
}

#[rustfmt::skip]
fn added_in_0_3_0() {
    methods! { Bucket as T: changes(&T) -> Feed, ranking(&T, Bytes) -> Ranking,
        expire(&T, Bytes, Option<Duration>).await -> Result<bool, Error>,
        increment_within(&T, Bytes, i64, RangeFrom<i64>, Option<Duration>).await -> Result<i64, Error>,
        increment_within(&T, Bytes, i64, RangeInclusive<i64>, Option<Duration>).await -> Result<i64, Error> }
    open_struct! { BucketInfo: max_bytes: Option<u64>, when_full: WhenFull, compression: Compression }
    methods! { Builder as T: background(T, bool) -> T }
    methods! { Client as T: changes(&T) -> Feed, ranking(&T, Bytes) -> Ranking,
        expire(&T, Bytes, Option<Duration>).await -> Result<bool, Error> }
    open_enum! { Compression: None, Zstd }
    methods! { EnsureBucket as T: max_bytes(T, u64) -> T, when_full(T, WhenFull) -> T, feed(T, Duration) -> T,
        deletion_protection(T, bool) -> T, compression(T, Compression) -> T }
    methods! { Feed as T: since(T, &str) -> T, existing(T, bool) -> T, segment(T, Segment) -> T,
        start(&mut T).await -> Result<(), Error>, token(&T) -> String, close(&mut T) -> (),
        next_batch(&mut T).await -> Result<Vec<FeedEvent>, Error> }
    is::<Result<FeedEvent, Error>>(any::<<Feed as Stream>::Item>());
    open_struct! { FeedChange: bucket: String, group: Option<Bytes>, key: Bytes, found: Option<Found> }
    methods! { FeedChange as T: name(&T) -> KeyName, content(&T) -> Option<types::Value> }
    open_enum! { FeedEvent: Change { 0: FeedChange }, Reset, Synced, CaughtUp }
    methods! { FeedEvent as T: kind(&T) -> &str }
    methods! { Found as T: content(&T) -> Option<types::Value> }
    methods! { Group as T: count(&T).await -> Result<u64, Error>, trim(&T, u64).await -> Result<u64, Error>,
        clear(&T).await -> Result<u64, Error> }
    methods! { OpId as T: of_lock(T) -> T, is_lock(&T) -> bool }
    methods! { Ranking as T: add(&T, &str, i64) -> types::Update, remove(&T, &str) -> types::Update,
        score(&T, &str).await -> Result<Option<i64>, Error>, top(&T, usize).await -> Result<RankingPage, Error>,
        top_after(&T, usize, &str).await -> Result<RankingPage, Error>,
        rank(&T, &str).await -> Result<Option<u64>, Error>, count(&T).await -> Result<u64, Error>,
        clear(&T).await -> Result<u64, Error> }
    open_struct! { RankingPage: entries: Vec<(String, i64)>, next: Option<String> }
    methods! { Scanned as T: content(&T) -> Option<types::Value> }
    methods! { Version as T: is_state(&T) -> bool, is_demoted(&T) -> bool }
    open_enum! { WhenFull: Reject, Evict }
    open_enum! { bridge::BucketCall: EnsureWith { 0: Option<ConflictRule>, 1: Option<Level>, 2: bridge::OptionChange } }
    methods! { bridge::BucketCall as T:
        ensure(Option<ConflictRule>, Option<Level>, [Option<String>; 5]) -> Result<T, Error> }
    open_enum! { bridge::GroupCall: Count, Trim { 0: u64 }, Clear, Score { 0: String }, Rank { 0: String }, MemberCount,
        ClearMembers, Top { 0: usize, 1: String } }
    open_struct! { bridge::OptionChange: max_bytes: Option<u64>, when_full: Option<WhenFull>,
        compression: Option<Compression>, feed_ms: Option<u64>, deletion_protection: Option<bool> }
    methods! { bridge::OptionChange as T: new(Option<u64>, Option<WhenFull>, Option<Compression>) -> T,
        with_feed(T, Option<u64>) -> T, with_deletion_protection(T, Option<bool>) -> T,
        parse(Option<&str>, Option<&str>, Option<&str>) -> Result<T, String>, is_empty(&T) -> bool }
    open_enum! { bridge::Request: Expire { 0: Bytes, 1: Option<Duration> }, Group { 0: bridge::GroupCall },
        IncrementWithin { key: Bytes, by: i64, bounds: (Option<i64>, Option<i64>), ttl_if_new: Option<Duration>,
        bucket_ttl: Option<Duration>, magnitude_max: Option<u64> } }
    methods! { types::Map as T: edit(&T, Vec<types::Edit>) -> types::Update }
    functions! { bridge::view_siblings(&[Bytes]) -> Option<(types::Kind, Vec<Bytes>)> }
    constants! { hlc::NEVER_FROM: u64, operators::ClusterVersion::FENCES: operators::ClusterVersion }
    implement! { [Clone, Debug, Default, Eq, Send, Sync] RankingPage }
    implement! { [Clone, Debug, Eq, Send, Sync] FeedChange, FeedEvent, bridge::GroupCall }
    implement! { [Clone, Debug, Send, Sync] Ranking }
    implement! { [Copy, Debug, Default, Eq, FromStr, Send, Sync] Compression, WhenFull }
    implement! { [Copy, Debug, Default, Eq, Send, Sync] bridge::OptionChange }
    implement! { [Send, Stream, Sync, Unpin] Feed }
}
