//! Starts and restarts operations. Starting one means validating the request, resolving its consistency level, choosing
//! its replicas and beginning its first stage.
//!
//! Every call to a replica carries a view (`docs/design/membership.md`, "Views and configurations"). A replica with a
//! newer view rejects the call and returns that view. The operation then adopts it and restarts with new call IDs,
//! because acknowledgments under the old view no longer count. If the operation has already created a version, it
//! resends that record under the new view instead of creating a second one.
//!
//! A view identifies sets of owners only by the epochs of the layouts that list them. If this node lacks one of those
//! layouts, the operation waits for it.

use alloc::boxed::Box;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    consistency::ResolvedConsistency,
    effects::RequestId,
    failure,
    forward::ForwardStage,
    reads::get::{Purpose, ReadStage},
    route::Route,
    stage::{PendingOperation, Stage},
    state::{OperationState, Shared},
    strong::{
        paxos_round::PaxosRound,
        proposal::{Change, Expected, Mutation},
    },
    transactions,
    writes::{
        catch_up::CatchUpStage,
        put::{MintedWrite, WriteStage},
        witness,
    },
};
use crate::{
    bug::{self, Bug},
    command::{Attempt, Command},
    hlc,
    ident::{OpId, StoreKey},
    layout::{BucketProperties, ConflictRule},
    operation::{Action, Address, Basis, Consistency, ErrorCode, Failure, Operation, TTL_IS_CLOCK_FROM, WriteQuorum},
    quorum::CONFIGURATIONS_MAX,
    replica::{Condition, MintBasis, UpdateTerms, Write, WriteFencing, decode_update, value_too_large},
    ring::LookupError,
    tick::Tick,
    token,
    version::{Content, put::ReadContext},
};

/// The maximum number of restarts of an operation, each under a newer view. This lets the maximum number of active
/// configurations be added and then retired one by one, which is more than an operator can commit during one operation.
const RESTARTS_MAX: u8 = 2 * CONFIGURATIONS_MAX as u8;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: RequestId,
    pub(super) operation: Command,
    pub(super) hops: u8,
    pub(super) is_unrouted: bool,
    pub(super) is_disputed: bool,
    pub(super) deadline: Tick,
    pub(super) now_wall_ms: u64,
}

/// Starts a client's operation in a free slot. `waiting` is the number of other clients that await a reply. On error,
/// nothing has been done and the slot is still free.
pub(super) fn begin(
    request: Request,
    slot: usize,
    waiting: usize,
    shared: &mut Shared,
) -> Result<PendingOperation, Failure> {
    check(&request, waiting, shared)?;
    let Request {
        id,
        operation: Command { mut operation, attempt },
        hops,
        is_unrouted,
        is_disputed,
        deadline,
        now_wall_ms,
    } = request;
    // The witness would learn of the write only through a later one, so watches could miss it.
    let lacks_witness = attempt.witness.is_some_and(|witness| shared.is_unreachable(witness));
    if lacks_witness && operation.consistency.w == WriteQuorum::Count(1) {
        operation.consistency.w = WriteQuorum::Count(witness::COPIES);
    }
    let (layout, consistency) = (shared.layout(), resolve(&operation, shared)?);
    if consistency.is_strong && hops > 0 && (1..hlc::clock_of(now_wall_ms)).contains(&attempt.limit) {
        return Err(failure::expired());
    }
    let can_have_limit = !consistency.is_strong && Attempt::applies_to(&operation.action);
    let attempt = if can_have_limit && attempt.has_limit() { attempt } else { Attempt::default() };
    // Its client may have given up and retried it elsewhere, and no clock limit would reveal that.
    if can_have_limit && !attempt.has_limit() && shared.absences.backlog_ms(shared.now) >= deadline.since(shared.now) {
        return Err(failure::stalled());
    }
    let view = layout.view(layout.partition(&operation.address.store_key.id()));
    let mut state = OperationState {
        route: Route::nowhere(layout.epoch, view),
        calls: shared.calls(slot),
        request: id,
        begun: shared.now,
        waiting_since: shared.now,
        term: shared.role.term,
        deadline: deadline.min(shared.now.after(shared.config.timeout_max_ms)),
        now_wall_ms,
        consistency,
        is_answered: false,
        operation,
        attempt,
        lacks_guard: false,
        may_catch_up_later: false,
        minted: None,
        hops,
        is_unrouted,
        reported_view: None,
        is_pipelined: shared.spares.is_pipelined,
        is_disputed,
        restarts: 0,
        is_confirming: false,
        maybe_applied: false,
        late_replies_bytes: 0,
        has_new_calls: false,
        wake_at: None,
        touch_receipt: None,
        touches_until: None,
    };
    let stage = start(&mut state, shared)?;
    Ok(PendingOperation { state, stage })
}

pub(super) fn resolve(operation: &Operation, shared: &Shared) -> Result<ResolvedConsistency, Failure> {
    let (replicas, bucket) = (shared.layout().replicas, bucket_properties(&operation.address, shared));
    match operation.action {
        // A touch needs a majority at every level. With fewer, the other owners could strip or reap what it has extended.
        Action::Touch { .. } => ResolvedConsistency::resolve(&Consistency::ATOMIC, &bucket, replicas),
        Action::Update { .. } if bucket.conflict_rule != ConflictRule::Siblings => Err(merges_nothing()),
        Action::Get { .. }
        | Action::Put { .. }
        | Action::PutIfAbsent { .. }
        | Action::Delete { .. }
        | Action::Increment { .. }
        | Action::Update { .. }
        | Action::Commit { .. }
        | Action::Step { .. } => ResolvedConsistency::resolve(&operation.consistency, &bucket, replicas),
    }
}

/// Refuses a request that can't be answered in time, or whose names are invalid.
pub(super) fn check(request: &Request, waiting: usize, shared: &mut Shared) -> Result<(), Failure> {
    if request.deadline <= shared.now {
        return Err(failure::expired());
    }
    let ends_waits = || matches!(&request.operation.action, Action::Step { step, .. } if step.ends_waits());
    if waiting >= shared.config.operations_max && !(ends_waits() && waiting < shared.config.operations_max / 4 * 5) {
        shared.counters.overloads += 1;
        return Err(failure::overloaded());
    }
    shared.role.check_open()?;
    check_names(&request.operation.address)
}

/// Names were checked when they were decoded. They are checked again because a record written under an invalid name
/// could not be read back.
fn check_names(address: &Address) -> Result<(), Failure> {
    address.check().map_err(|error| Failure { code: ErrorCode::InvalidRequest, ..error.into() })
}

/// Starts an operation under the newest known view, or lets it wait until the layouts of that view are here.
fn start(state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    match find_route(state, shared)? {
        RouteStatus::Found => first_stage(state, shared),
        RouteStatus::LayoutMissing => Ok(Stage::AwaitingLayout(None)),
    }
}

/// Whether the route of an operation could be determined.
enum RouteStatus {
    /// The operation has its new route.
    Found,
    /// A layout is missing, and has been requested. The operation keeps its old route.
    LayoutMissing,
}

/// Determines an operation's route under the newest known view.
fn find_route(state: &mut OperationState, shared: &mut Shared) -> Result<RouteStatus, Failure> {
    let layout = shared.layout();
    let partition = layout.partition(&state.operation.address.store_key.id());
    let span = layout.spans.of(partition);
    // The partition is stable, as it nearly always is: the newest layout suffices.
    if span.is_stable() && state.reported_view.is_none() && shared.newer_views.is_empty() {
        let (ring, me) = (&shared.config.ring, shared.config.me);
        state.route = Route::stable(ring, me, partition, span.since, state.consistency.owners);
        order_readers(state, shared);
        return Ok(RouteStatus::Found);
    }
    find_route_while_moving(state, shared)
}

#[cold]
fn find_route_while_moving(state: &mut OperationState, shared: &mut Shared) -> Result<RouteStatus, Failure> {
    let (ring, me, store_key) = (&shared.config.ring, shared.config.me, &state.operation.address.store_key);
    let route =
        shared.newest_view(state).and_then(|view| Route::new(ring, me, store_key, view, state.consistency.owners));
    match route {
        Ok(route) => {
            state.route = route;
            if route.view.lo == route.view.hi {
                order_readers(state, shared);
            }
            Ok(RouteStatus::Found)
        }
        Err(LookupError::MissingLayout { epoch }) => {
            shared.counters.parked += 1;
            shared.request_layout(epoch);
            Ok(RouteStatus::LayoutMissing)
        }
        Err(LookupError::UnknownConfiguration) => Err(failure::unexplained(state)),
    }
}

/// Makes a read of a stable partition ask the closest owners first. A disputed strong read thus asks the owner that has
/// disagreed, and repairs it. Otherwise every later read of the key would be disputed too.
fn order_readers(state: &mut OperationState, shared: &Shared) {
    if !state.writes() && (!state.consistency.is_strong || state.is_disputed) {
        state.route.prefer_close(|node| shared.distances.to(node));
    }
}

/// Coordinates the operation here, or forwards it to the node that should.
fn first_stage(state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    // Only its caller may repeat a write with a limit, because only a retry can set a write fence against the attempt
    // in doubt.
    if state.maybe_applied && state.attempt.has_limit() {
        return Err(failure::in_doubt());
    }
    let may_forward = state.hops == 0;
    if state.route.is_local() {
        if let Some(forwarding) = ForwardStage::prefer_earlier_owner(state, shared) {
            return Ok(Stage::Forward(forwarding));
        }
        if may_forward && let Some(forwarding) = ForwardStage::avoid_slow_disk(state, shared) {
            return Ok(Stage::Forward(forwarding));
        }
        return coordinate(state, shared);
    }
    if may_forward {
        return match ForwardStage::begin(state, shared)? {
            Some(forwarding) => Ok(Stage::Forward(forwarding)),
            None => coordinate_as_fallback(state, shared),
        };
    }
    // The node that forwarded it could reach no owner. Even if this node can, it does not forward: one hop is the
    // limit.
    if state.consistency.is_sloppy && !state.route.is_member {
        return coordinate_as_fallback(state, shared);
    }
    Err(failure::not_an_owner(state))
}

/// Begins an operation that this node coordinates as a fallback.
pub(super) fn coordinate_as_fallback(state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    let (layout, id) = (shared.layout(), state.operation.address.store_key.id());
    let is_custodian = |me| shared.config.custody.includes(layout, layout.partition(&id), me);
    let Some(me) = shared.as_fallback().filter(|me| is_custodian(*me)) else {
        return Err(failure::not_a_fallback(state));
    };
    shared.counters.coordinated_as_fallback += 1;
    state.route = state.route.with_fallback_coordinator(me);
    coordinate(state, shared)
}

pub(super) fn coordinate(state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    if state.consistency.is_strong {
        return decide(state, shared);
    }
    let Operation { address, consistency: _, action } = &state.operation;
    match *action {
        Action::Get { without_values } => {
            let purpose = Purpose::Get { without_values, rule: bucket_properties(address, shared).conflict_rule };
            ReadStage::begin(purpose, state, shared).map(Stage::Read)
        }
        Action::Put { ref value, hash, ref basis, op_id, seen_clock, ttl_ms } => {
            if let Some(undelete) = token::undelete_of(token::of(basis)) {
                let mut write = state.write(content_of(value, hash, shared)?, MintBasis::Local, op_id, seen_clock);
                (write.expires, write.fencing.undeletes) = (expiry(state.now_wall_ms, ttl_ms), Some(undelete));
                let purpose = Purpose::Update { write: Box::new(write), needs_owner: true };
                return ReadStage::begin(purpose, state, shared).map(Stage::Read);
            }
            let basis = open_basis(basis, &address.store_key, shared)?;
            let write = state.write(content_of(value, hash, shared)?, basis, op_id, seen_clock);
            catch_up_and_write(Write { expires: expiry(state.now_wall_ms, ttl_ms), ..write }, state, shared)
        }
        Action::PutIfAbsent { .. } | Action::Increment { .. } => Err(needs_strong_bucket()),
        Action::Commit { .. } | Action::Step { .. } => Err(transactions::not_strong()),
        Action::Touch { op_id, ttl_ms, .. } => {
            let (expires, rule) = (expiry(state.now_wall_ms, ttl_ms), state.consistency.rule);
            ReadStage::begin(Purpose::Touch { expires, rule, op_id }, state, shared).map(Stage::Read)
        }
        Action::Update { ref changes, is_retry, op_id, seen_clock, ttl_ms, .. } => {
            let retention = shared.retention(state, op_id, is_retry);
            let update = Some(Box::new(UpdateTerms { is_retry, retention, ..UpdateTerms::default() }));
            let (content, expires) = (content_of(changes, None, shared)?, expiry(state.now_wall_ms, ttl_ms));
            let write = Write { expires, update, ..state.write(content, MintBasis::Local, op_id, seen_clock) };
            let update = decode_update(changes)?;
            if update.overwrites() && !bug::is_on(Bug::RemoveWithoutRead) {
                let purpose = Purpose::Update { write: Box::new(write), needs_owner: update.removes() };
                return ReadStage::begin(purpose, state, shared).map(Stage::Read);
            }
            catch_up_and_write(write, state, shared)
        }
        Action::Delete { basis: Basis::Local, op_id, seen_clock } => {
            let purpose = Purpose::Delete { op_id, seen_clock };
            ReadStage::begin(purpose, state, shared).map(Stage::Read)
        }
        Action::Delete { basis: Basis::Beside, .. } => Err(deletes_nothing()),
        Action::Delete { basis: ref basis @ Basis::Context(_), op_id, seen_clock } => {
            let basis = open_basis(basis, &address.store_key, shared)?;
            catch_up_and_write(state.write(Content::Tombstone, basis, op_id, seen_clock), state, shared)
        }
    }
}

impl OperationState {
    /// Its write of a version that never expires.
    pub(super) fn write(&self, content: Content, basis: MintBasis, op_id: OpId, seen_clock: u64) -> Write {
        let (rule, wall_ms, fencing) = (self.consistency.rule, self.now_wall_ms, WriteFencing::default());
        Write { content, basis, rule, op_id, seen_clock, wall_ms, expires: 0, update: None, fencing }
    }
}

/// Reads from the other owners first if the write depends on something that this node may lack: the versions that a
/// put without a context replaces or that an update conflicts with, an earlier attempt, or the guard that a context has
/// seen.
fn catch_up_and_write(mut write: Write, state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    let awaits_peer = || {
        state.attempt.witness.is_some() || state.route.write_quorums(&state.consistency).is_ok_and(|it| it.need() > 1)
    };
    if state.operation.expects_no_change() {
        // A fallback forgets a key once it has delivered its hints.
        let since = if state.route.is_fallback() { 0 } else { state.attempt.since };
        let is_retry = state.attempt.is_retry() || state.maybe_applied;
        let may_lack_touch = state.consistency.is_sloppy && awaits_peer();
        write.fencing.condition = Some(Condition { retried_since: is_retry.then_some(since), may_lack_touch });
    }
    let is_pinned = state.attempt.is_retry() || state.minted.is_some();
    let lacks_history = state.lacks_guard || is_pinned;
    write.fencing.may_mint_again = is_pinned && state.may_mint_again();
    write.fencing.minted = state.minted.map(|(dot, _)| dot);
    let may_catch_up = !lacks_history && !state.route.is_fallback();
    write.fencing.may_catch_up_later =
        may_catch_up && state.may_mint_again() && awaits_peer() && !bug::is_on(Bug::ReturnedOwnerTrustsItself);
    // A new sibling has no context that would bring the write fence, and a late attempt here could replace it.
    let needs_fence = write.basis == MintBasis::Beside && state.attempt.has_limit();
    let may_miss_conflict = write.fencing.condition.is_some()
        && (shared.may_have_missed_writes(state) || state.route.view.lo < state.route.view.hi);
    // Under `lww`, a delete spares a newer value only if its replica has that value.
    let may_hide_value = write.rule == ConflictRule::LastWriterWins && write.content == Content::Tombstone;
    // Even the first owner may be cut off without knowing it yet.
    let always_reads = lacks_history || write.may_undo_touch();
    if (always_reads || needs_fence || may_miss_conflict || may_hide_value || write.basis == MintBasis::Local)
        && state.route.must_catch_up(&state.consistency, always_reads || shared.may_have_missed_writes(state))
        && let Some(catching_up) = CatchUpStage::begin(&write, state, shared)?
    {
        return Ok(Stage::CatchUp(catching_up));
    }
    write.fencing.may_catch_up = may_catch_up;
    WriteStage::begin(write, state, shared).map(Stage::Write)
}

/// Has the owners decide an operation on a strong bucket.
fn decide(state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    if let Some((op_id, _)) = state.operation.action.id_and_clock_mut()
        && op_id.is_none()
    {
        // Without an id, this node would not recognise its own write after an attempt of which it does not know the end.
        *op_id = OpId { client: shared.config.proposer, sequence: shared.registers.next_serial() };
    }
    let store_key = &state.operation.address.store_key;
    let (mutation, op_id, seen_clock, ttl_ms) = match state.operation.action {
        Action::Get { .. } => return PaxosRound::begin(None, state, shared).map(Stage::PaxosRound),
        Action::Put { ref value, hash, ref basis, op_id, seen_clock, ttl_ms } => {
            let content = content_of(value, hash, shared)?;
            (Mutation::Set(content, expected(basis, store_key, shared)?), op_id, seen_clock, ttl_ms)
        }
        Action::PutIfAbsent { ref value, hash, waiter, op_id, seen_clock, ttl_ms } => {
            (Mutation::Set(content_of(value, hash, shared)?, Expected::NoValue(waiter)), op_id, seen_clock, ttl_ms)
        }
        Action::Increment { increment, op_id, seen_clock, ttl_ms } => {
            check_increment(op_id)?;
            (Mutation::Add(increment), op_id, seen_clock, ttl_ms)
        }
        Action::Touch { op_id, seen_clock, ttl_ms } => (Mutation::Touch, op_id, seen_clock, ttl_ms),
        Action::Step { ref step, op_id } => (transactions::mutation(step, state, shared)?, op_id, 0, 0),
        Action::Commit { .. } => unreachable!("a commit becomes work for the driver"),
        Action::Update { .. } => return Err(merges_nothing()),
        Action::Delete { basis: Basis::Beside, .. } => return Err(deletes_nothing()),
        Action::Delete { ref basis, op_id, seen_clock } => match token::expiry_of(token::of(basis)) {
            Some(clock) => (Mutation::Strip(clock), op_id, seen_clock, 0),
            None => (Mutation::Set(Content::Tombstone, expected(basis, store_key, shared)?), op_id, seen_clock, 0),
        },
    };
    let change = Change { mutation, op_id, seen_clock, expires: expiry(state.now_wall_ms, ttl_ms) };
    PaxosRound::begin(Some(change), state, shared).map(Stage::PaxosRound)
}

/// Only a lane remembers the sum for a retry.
fn check_increment(op_id: OpId) -> Result<(), Failure> {
    if !op_id.is_stamped() {
        return Err(Failure::new(
            ErrorCode::InvalidRequest,
            "an increment requires a timestamped operation id; nothing was done",
        ));
    }
    Ok(())
}

pub(super) fn expected(basis: &Basis, store_key: &StoreKey, shared: &Shared) -> Result<Expected, Failure> {
    // The schema also allows this context on a delete.
    if token::of(basis) == token::ABSENT {
        return Ok(Expected::NoValue(None));
    }
    match basis {
        Basis::Local => Ok(Expected::Anything),
        Basis::Context(token) => {
            let (sealed, expires) = token::split_untouched(token);
            let context = open_token(sealed, store_key, shared)?.context;
            Ok(Expected::Version { context, expires_by: Some(expires).filter(|clock| *clock != 0) })
        }
        Basis::Beside => Err(Failure::new(
            ErrorCode::InvalidRequest,
            "a strong bucket has no siblings; nothing was done. Write with the context from a read, or only if the \
             key is absent",
        )),
    }
}

/// The content of a put, after its value was checked.
fn content_of(value: &Bytes, hash: Option<u128>, shared: &Shared) -> Result<Content, Failure> {
    let hash = check_value(value, hash, shared.config.value_bytes_max)?;
    Ok(Content::Value { bytes: value.clone(), hash })
}

fn needs_strong_bucket() -> Failure {
    let message = "put-if-absent and increment require a strong bucket, because other buckets accept all concurrent \
                   writes; nothing was done. Create the bucket with the conflict rule strong";
    Failure::new(ErrorCode::InvalidRequest, message)
}

fn merges_nothing() -> Failure {
    Failure::new(
        ErrorCode::InvalidRequest,
        "counters, sets and maps need a bucket with the conflict rule siblings; nothing was done. Use another bucket, \
         or `increment` to count in a strong one",
    )
}

fn deletes_nothing() -> Failure {
    Failure::new(
        ErrorCode::InvalidRequest,
        "a delete cannot be written as a sibling, because it would delete nothing; nothing was done. Send a plain \
         delete, with or without a context",
    )
}

/// Begins the write of an operation that has determined what it replaces.
pub(super) fn write(write: Write, state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    state.route.remove_fallbacks();
    WriteStage::begin(write, state, shared).map(Stage::Write)
}

/// Starts an operation again, under the newest view that was reported to it.
pub(super) fn restart(mut before: Stage, state: &mut OperationState, shared: &mut Shared) -> Result<Stage, Failure> {
    shared.counters.renewals += 1;
    state.maybe_applied |= before.maybe_applied();
    if state.restarts >= RESTARTS_MAX {
        return Err(failure::too_many_view_changes(state));
    }
    state.restarts += 1;
    resume(before.take_minted(), state, shared)
}

/// Starts an operation again. If it minted a version under an earlier view, it continues with that version.
pub(super) fn resume(
    minted: Option<MintedWrite>,
    state: &mut OperationState,
    shared: &mut Shared,
) -> Result<Stage, Failure> {
    state.is_confirming &= minted.is_some();
    let Some(minted) = minted else { return start(state, shared) };
    let was_fallback = state.route.is_fallback();
    match (find_route(state, shared)?, shared.as_fallback()) {
        (RouteStatus::LayoutMissing, _) => Ok(Stage::AwaitingLayout(Some(minted))),
        (RouteStatus::Found, _) if state.route.is_local() => {
            WriteStage::resume(minted, state, shared).map(Stage::Write)
        }
        (RouteStatus::Found, Some(me)) if was_fallback => {
            state.route = state.route.with_fallback_coordinator(me);
            WriteStage::resume(minted, state, shared).map(Stage::Write)
        }
        // Another node mints it again, and every replica recognises the two versions as one by their operation id.
        (RouteStatus::Found, _) if state.is_unrepeatable() => Err(failure::lost_ownership(state)),
        (RouteStatus::Found, _) => first_stage(state, shared),
    }
}

pub(super) fn bucket_properties(address: &Address, shared: &Shared) -> BucketProperties {
    let layout = shared.layout();
    if layout.buckets.is_empty() && !address.is_reserved() {
        return BucketProperties::default();
    }
    core::str::from_utf8(&address.bucket).map(|name| layout.bucket(name)).unwrap_or_default()
}

/// Checks a value against its limit and against the hash that its writer sent. Returns the hash.
fn check_value(value: &[u8], hash: Option<u128>, bytes_max: u64) -> Result<u128, Failure> {
    if value.len() as u64 > bytes_max {
        return Err(value_too_large());
    }
    let found = xxh3_128(value);
    if hash.is_some_and(|expected| expected != found) {
        return Err(Failure::new(
            ErrorCode::InvalidRequest,
            "the value does not match its hash: it was corrupted in transit, or the client computes XXH3-128 \
             differently; nothing was done. Resend it with the correct hash",
        ));
    }
    Ok(found)
}

fn open_basis(basis: &Basis, store_key: &StoreKey, shared: &Shared) -> Result<MintBasis, Failure> {
    match basis {
        Basis::Local => Ok(MintBasis::Local),
        Basis::Beside => Ok(MintBasis::Beside),
        Basis::Context(sealed) if **sealed == token::ABSENT => Err(needs_strong_bucket()),
        Basis::Context(sealed) => open_token(sealed, store_key, shared).map(MintBasis::Context),
    }
}

fn open_token(sealed: &[u8], store_key: &StoreKey, shared: &Shared) -> Result<ReadContext, Failure> {
    let open = |key| token::open(key, store_key, sealed);
    let others = || shared.config.accepted_token_keys.iter().find_map(|key| open(key).ok());
    open(&shared.config.token_key).or_else(|error| others().ok_or(error)).map_err(|error| error.failure())
}

/// The clock at which a value with this time to live expires; 0 for never.
pub(super) fn expiry(now_wall_ms: u64, ttl_ms: u64) -> u64 {
    match ttl_ms {
        0 => 0,
        clock @ TTL_IS_CLOCK_FROM.. => clock,
        span => hlc::clock_of(now_wall_ms.saturating_add(span)),
    }
}
