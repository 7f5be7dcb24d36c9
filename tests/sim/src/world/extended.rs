//! Generates the additional client operations of *extended* simulation runs: updates and reads of counters, sets and
//! maps, and the TTL changes `touch` and `expire`.

use bytes::Bytes;
use dynamo::{
    crdt::{
        Kind,
        update::{Change, Update},
    },
    ident::OpId,
    layout::Level,
    operation::{Action, Address, Basis, Consistency, Operation, Outcome, Part, Step},
    token::{self, Undelete},
};

use super::World;
use crate::{oracle::is_expire, plan::Extended, trace::Short};

/// The number of members of a set and of fields of a map: few, so that concurrent changes often affect the same one.
const MEMBERS: u64 = 6;
const FIELDS: u64 = 3;

/// Exclusive upper bound of increments: large enough to identify each one in a sum, and small enough never to overflow.
const AMOUNT_END: u64 = 1 << 40;

const TTL_MS_MAX: u64 = 20_000;

impl World {
    /// Declares to the checker which keys are counters, sets and maps.
    pub(super) fn declare_kinds(&mut self) {
        let Some(Extended { typed_keys, bounds, .. }) = self.plan.extended else { return };
        for key in 0..typed_keys {
            let kind = [Kind::Counter, Kind::Map, Kind::Set][(self.plan.seed as usize + key) % 3];
            self.oracle.declare(key, kind, bounds);
        }
    }

    pub(super) fn draw_extended(&mut self, client: usize, extended: &Extended) -> (Operation, bool) {
        if extended.items > 0 && self.random.chance(extended.listings) {
            self.begin_listing(client, extended.items);
        }
        let key = match self.random.chance(extended.typed) {
            true => self.random.index(extended.typed_keys),
            false => extended.typed_keys + self.random.index(self.plan.keys - extended.typed_keys),
        };
        let (action, is_forged) = match self.oracle.kind(key) {
            _ if self.random.chance(extended.touches) => {
                let ttl_ms = self.random.between(1, TTL_MS_MAX);
                (Action::Touch { op_id: self.op_id(client), seen_clock: 0, ttl_ms }, false)
            }
            _ if self.plan.is_strong => return (self.draw_number(client), false),
            Some(kind) => (self.draw_typed(client, (key, kind), extended), false),
            None if self.plan.expires > 0 && self.random.chance(self.plan.expires) => {
                (self.draw_expire(client, key), false)
            }
            None => self.draw_action(client, key),
        };
        let consistency = if self.plan.is_strong {
            Consistency::default()
        } else if is_expire(&action) {
            Consistency { level: Some(Level::Quorum), ..Consistency::default() }
        } else {
            self.draw_consistency()
        };
        (Operation { address: self.oracle.address(key).clone(), consistency, action }, is_forged)
    }

    /// Generates the next step of an `expire` call: the read of the value, or the write that sets or shortens its TTL.
    fn draw_expire(&mut self, client: usize, key: usize) -> Action {
        let Some((value, clock)) = self.clients[client].values.remove(&key) else {
            return Action::Get { without_values: false };
        };
        let basis = Basis::Context(token::undelete(Undelete::Current, clock));
        let ttl_ms = self.random.between(1, TTL_MS_MAX / 4);
        Action::Put { value, hash: None, basis, op_id: self.op_id(client), seen_clock: 0, ttl_ms }
    }

    fn draw_typed(&mut self, client: usize, (key, kind): (usize, Kind), extended: &Extended) -> Action {
        if self.random.chance(extended.deletes) {
            return self.delete(client, Basis::Local);
        }
        let change = self.draw_change(kind, extended);
        // A combined update lasts until the deadline of its last call.
        let since_us = self.now_us.saturating_sub(2_100 * self.plan.timeout_ms);
        if self.random.chance(250) || self.oracle.has_called(client, key, &change, since_us) {
            return Action::Get { without_values: false };
        }
        // Few different TTLs, because only updates with the same one are combined.
        let ttl_ms =
            if self.random.chance(extended.expiring) { *self.random.pick(&[500, 4_000, TTL_MS_MAX]) } else { 0 };
        let update = Update { kind, changes: vec![change] };
        Action::update(update.encode(), ttl_ms)
    }

    fn draw_change(&mut self, kind: Kind, extended: &Extended) -> Change {
        let name = Bytes::from(match kind {
            Kind::Counter => String::new(),
            Kind::Set => format!("m{}", self.random.below(MEMBERS)),
            Kind::Map => format!("f{}", self.random.below(FIELDS)),
        });
        let amount = self.random.below(AMOUNT_END) as i64 - AMOUNT_END as i64 / 4;
        match (kind, self.random.chance(extended.removals).then(|| self.random.below(5))) {
            (Kind::Set, None) => Change::Add(name),
            (Kind::Counter | Kind::Map, None) => Change::Increment(name, amount),
            (Kind::Counter, Some(_)) | (_, Some(0)) => Change::Clear,
            (Kind::Map, Some(1 | 2)) => Change::Put(name, amount.to_string().into()),
            (Kind::Set | Kind::Map, Some(_)) => Change::Remove(name),
        }
    }
}

/// The value that a call has read or written, with its clock.
pub(super) fn value_of(action: &Action, outcome: &Outcome) -> Option<(Bytes, u64)> {
    match (action, outcome) {
        (Action::Get { without_values: false }, Outcome::Found { siblings, .. }) => {
            siblings.first().map(|sibling| (sibling.value.clone(), sibling.clock))
        }
        (Action::Put { value, .. }, Outcome::Stored { clock, .. }) => Some((value.clone(), *clock)),
        _ => None,
    }
}

/// The one change of an application's update.
pub(super) fn change_of(action: &Action) -> Option<Change> {
    let Action::Update { changes, .. } = action else { return None };
    Update::decode(changes)?.changes.pop()
}

/// A key, for the event log.
pub(super) fn key_outline(Address { key, .. }: &Address) -> String {
    str::from_utf8(key).map_or_else(|_| format!("{key:x}"), str::to_owned)
}

/// An action, for the event log.
pub(super) fn outline(action: &Action) -> String {
    let on = |basis: &Basis| match basis {
        Basis::Local => "",
        Basis::Beside => " beside",
        Basis::Context(_) => " over a context",
    };
    match action {
        Action::Get { .. } => "get".to_owned(),
        Action::Put { value, ttl_ms, .. } if is_expire(action) => format!("expire {} in {ttl_ms} ms", Short(value)),
        Action::Put { value, basis, .. } => format!("put {}{}", Short(value), on(basis)),
        Action::PutIfAbsent { value, .. } => format!("put {} if absent", Short(value)),
        Action::Delete { basis, .. } => format!("delete{}", on(basis)),
        Action::Increment { increment, .. } => format!("increment by {}", increment.by),
        Action::Commit { transaction, .. } => {
            let part = |it: &Part| format!("{} if {:?}: {:?}", key_outline(&it.address), it.precondition, it.write);
            format!("commit [{}]", transaction.parts.iter().map(part).collect::<Vec<_>>().join("; "))
        }
        Action::Step { step, .. } => match &**step {
            Step::Prepare { attempt, part, .. } => format!("prepare {} to {:?}", attempt.number, part.write),
            Step::Resolve { attempt, commit } => format!("resolve {} by {commit:?}", attempt.number),
            other => format!("{other:?}"),
        },
        Action::Touch { ttl_ms, .. } => format!("touch for {ttl_ms} ms"),
        Action::Update { changes, is_retry, op_id: OpId { client, sequence }, ttl_ms, .. } => {
            let (changes, lane) = (Update::decode(changes).map_or(Vec::new(), |update| update.changes), *client as u16);
            format!("update {lane:x}/{sequence} {changes:?} ttl={ttl_ms} retry={is_retry}")
        }
    }
}
