//! Checks the replies of coordinators. An acknowledgement must match what is on the disks, a read must reflect the
//! writes acknowledged before it, and a causal context must match the versions that were returned with it.

use std::{collections::BTreeSet, rc::Rc};

use bytes::Bytes;
use dynamo::{
    hlc,
    layout::ConflictRule,
    operation::{Action, Consistency, Operation, Outcome, Receipt, Reply, Sibling},
    token,
};

use super::{
    Acknowledgement, Dots, Entitled, KeyNumber, KeyTruth, MintedVersion, OpNumber, Oracle,
    expiries::Lifetime,
    history::Call,
    records::Expected,
    rings::{Counted, Demand, Kind},
};
use crate::{exemption::Exemption, invariant::Invariant};

#[derive(Clone, Debug)]
pub struct Request {
    pub operation: Operation,
    pub arrived_us: u64,
    pub wall_ms: u64,
}

impl Oracle {
    /// Checks a coordinator's reply to a request that it did not forward. `answered` are the nodes that responded to
    /// it.
    pub fn replied(&mut self, node: usize, request: &Request, reply: &Reply, answered: &BTreeSet<usize>) {
        self.judged += 1;
        if self.registers.is_some() {
            return self.judge_register_expiry(request, &reply.outcome);
        }
        let key = self.number(&request.operation.address.store_key);
        let receipt = &reply.receipt;
        let is_read = matches!(request.operation.action, Action::Get { .. }) || request.touches_until().is_some();
        match (&request.operation.action, &reply.outcome) {
            (_, Outcome::Failed(_)) => {}
            (_, Outcome::Found { siblings, context }) if is_read => {
                self.judge_read(key, request, receipt, answered, (siblings, context));
            }
            (_, Outcome::NotFound { context }) if is_read => {
                self.judge_read(key, request, receipt, answered, (&[], context));
            }
            (action, Outcome::Stored { context, .. }) if action.is_write() => {
                let Some(&op) = action.op_id().and_then(|op_id| self.by_op_id.get(&op_id)) else { return };
                self.judge_acknowledgement(node, op, request, receipt, answered);
                let context = context.as_ref().filter(|it| token::is_sealed(it));
                if let Some(context) =
                    context.filter(|_| !matches!(self.ops[op].entitled, Entitled::State | Entitled::Revision(_)))
                {
                    self.judge_own_context(key, op, context);
                }
            }
            (action, outcome) => {
                self.broken(Invariant::I2, || format!("{action:?} was answered by {outcome:?}"));
            }
        }
    }

    /// Whether an accepted loss of data explains a stale read of a key.
    pub fn excuses_loss(&mut self, key: KeyNumber) -> bool {
        self.loss_exemption().excuses(!self.is_whole(key))
    }

    /// Whether an overwritten put of the key may return as a sibling.
    pub fn excuses_duplicate(&self, key: KeyNumber) -> bool {
        Exemption::PinsOverflowed.excuses(self.keys[key].history.pins_overflowed)
    }

    /// Checks the result that a client has received for a plain key.
    pub fn succeeded(&mut self, operation: &Operation, began_us: u64, Reply { outcome, receipt, .. }: &Reply) {
        let (key, demand) = (self.number(&operation.address.store_key), self.demand(&operation.consistency));
        let KeyTruth { ownership, history, states: None, .. } = &mut self.keys[key] else { return };
        let asks_majority = |kind| ownership.is_majority(&demand, kind);
        let is_quorum = match operation.action {
            Action::Get { .. } => asks_majority(Kind::Read),
            Action::Put { .. }
            | Action::PutIfAbsent { .. }
            | Action::Increment { .. }
            | Action::Update { .. }
            | Action::Touch { .. } => asks_majority(Kind::Write),
            Action::Delete { .. } => asks_majority(Kind::Read) && asks_majority(Kind::Write),
            Action::Commit { .. } | Action::Step { .. } => unreachable!("transactions have their own oracle"),
        };
        let owners = receipt.answered.len().saturating_sub(receipt.stand_ins.into());
        let has_majority = is_quorum || !ownership.has_changed() && 2 * owners > ownership.newest().len();
        let call = Call { began_us, ended_us: self.now_us, ring: 0, is_quorum, has_majority };
        if let Err((invariant, what)) = history.end(&operation.action, call, outcome)
            && !self.loss_exemption().excuses(!self.is_whole(key))
        {
            self.broken(invariant, || format!("key {key}: {what}"));
        }
    }

    /// Answers count only under the view they were given under, and an operation ends with a quorum in every
    /// configuration of that view.
    fn judge_quorums(
        &mut self,
        key: KeyNumber,
        (demand, kind): (&Demand, Kind),
        request: &Request,
        (receipt, answered): (&Receipt, &BTreeSet<usize>),
        fits: impl Fn(&Self, &Counted) -> bool,
    ) -> Option<Counted> {
        // The receipt does not name the view. With fallbacks several views are possible, and which node is a fallback
        // depends on the view.
        let lost = self.losses.known_at(receipt.epoch);
        let mut counted = self.keys[key].ownership.counted(answered, (demand, kind), request.arrived_us, &lost);
        let is_ambiguous = counted.windows(2).any(|views| views[0].fallbacks != views[1].fallbacks);
        self.seen.ambiguous_fallbacks += u64::from(kind == Kind::Write && is_ambiguous);
        let at = counted.iter().position(|counted| fits(self, counted)).unwrap_or(0);
        let counted = (at < counted.len()).then(|| counted.swap_remove(at));
        let is_single = answered.len() == receipt.answered.len();
        if counted.is_none() || !is_single {
            let invariant = match (self.keys[key].ownership.has_changed(), kind) {
                (true, _) => Invariant::I11,
                (false, Kind::Read) => Invariant::I7,
                (false, Kind::Write) => Invariant::I8,
            };
            let known = self.keys[key].ownership.told(answered, request.arrived_us);
            self.broken(invariant, || {
                format!(
                    "{demand:?} of key {key} has its {kind:?} quorum under no view: {receipt:?}, {answered:?}, {known}"
                )
            });
        }
        let is_certain = demand.is_strict() && !self.keys[key].ownership.has_changed();
        if let Some(Counted { need, .. }) = &counted
            && is_certain
            && usize::from(receipt.need) != *need
        {
            let invariant = if kind == Kind::Read { Invariant::I7 } else { Invariant::I8 };
            self.broken(invariant, || {
                format!("{demand:?} of key {key} needs {need} owners, not what {receipt:?} says")
            });
        }
        counted
    }

    fn judge_acknowledgement(
        &mut self,
        node: usize,
        op: OpNumber,
        request: &Request,
        receipt: &Receipt,
        answered: &BTreeSet<usize>,
    ) {
        let (key, demand) = (self.ops[op].key, self.demand(&request.operation.consistency));
        let text = self.text(op);
        let are_held = |oracle: &Self, counted: &Counted| {
            answered.iter().all(|node| oracle.has_on_disk(op, *node, !counted.fallbacks.contains(node)))
        };
        let counted = self.judge_quorums(key, (&demand, Kind::Write), request, (receipt, answered), are_held);
        let Some(Counted { fallbacks, need, view }) = counted else { return };
        if usize::from(receipt.durable) < need {
            self.broken(Invariant::I8, || format!("{text} needs {need} copies and is acknowledged with {receipt:?}"));
        }
        self.seen.fallbacks += u64::from(!fallbacks.is_empty());
        let is_replaced = self.keys[key].ownership.has_replaced_unused_owner(view, &demand);
        self.seen.replaced_unused_owners += u64::from(!fallbacks.is_empty() && is_replaced);
        self.seen.without_own_disk += u64::from(!answered.contains(&node));
        let is_certain = !self.keys[key].ownership.has_changed();
        let is_told = usize::from(receipt.stand_ins) == fallbacks.len();
        if (demand.is_strict() && receipt.stand_ins > 0) || (is_certain && !is_told) {
            self.broken(Invariant::I8, || format!("{text}: {fallbacks:?} are fallbacks in {receipt:?}"));
        }
        let mut on_disk = 0_u128;
        for &node in answered {
            let is_owner = !fallbacks.contains(&node);
            if !self.has_on_disk(op, node, is_owner) {
                self.broken(Invariant::I8, || {
                    format!("{text} is acknowledged, and node {node} does not have it on disk")
                });
            }
            let is_a_copy = self.has_on_disk(op, node, true);
            if is_a_copy && is_owner && self.keys[key].held[node].meets(&self.ops[op].dots) {
                on_disk |= 1 << node;
            }
        }
        self.ops[op].acknowledged = true;
        let at_us = self.now_us;
        let is_forsaken = self.keys[key].ownership.forsakes(view, &self.losses.all(), answered);
        self.seen.forsaken += u64::from(is_forsaken);
        let acknowledgement = Acknowledgement { op, at_us, demand, owners: on_disk, is_forsaken };
        self.keys[key].acknowledgements.push(acknowledgement);
    }

    /// Whether a node has had a write on its disk; as a hint only if it is not an owner.
    fn has_on_disk(&self, op: OpNumber, node: usize, is_owner: bool) -> bool {
        let (truth, bit) = (&self.keys[self.ops[op].key], 1_u128 << node);
        let mut minted = self.ops[op].dots.iter().map(|number| &truth.minted[number]);
        minted.any(|minting| minting.durable & bit != 0 || (!is_owner && minting.hinted & bit != 0))
    }

    /// The context of a put may cover no other live value than its own.
    fn judge_own_context(&mut self, key: KeyNumber, op: OpNumber, context: &Bytes) {
        let Some(known) = self.open(key, context) else { return };
        let expected = self.expected(key, &known);
        let truth = &self.keys[key];
        let is_value = |number: usize| {
            self.ops[truth.minted[number].op].value.is_some()
                && !truth.stripped.contains(number)
                && !truth.collapsed.contains(number)
        };
        let is_other = |number: &usize| truth.minted[*number].op != op && is_value(*number);
        let unseen = expected.must.iter().find(is_other);
        if let Some(number) = unseen {
            let (text, other) = (self.text(op), self.text(self.keys[key].minted[number].op));
            self.broken(Invariant::I6, || {
                format!("the context given for {text} covers {other}, which its client was not shown")
            });
        }
    }

    fn judge_read(
        &mut self,
        key: KeyNumber,
        request: &Request,
        receipt: &Receipt,
        answered: &BTreeSet<usize>,
        (siblings, context): (&[Sibling], &Bytes),
    ) {
        // A touch is an atomic read without values, whatever its level.
        let consistency = request.touches_until().map_or(request.operation.consistency, |_| Consistency::ATOMIC);
        let has_values = matches!(request.operation.action, Action::Get { without_values: false });
        let (shown, count) = ((has_values || siblings.is_empty()).then_some(siblings), siblings.len());
        let demand = self.demand(&consistency);
        let is_told = |_: &Self, counted: &Counted| counted.fallbacks.len() == usize::from(receipt.stand_ins);
        let Some(Counted { fallbacks, view, .. }) =
            self.judge_quorums(key, (&demand, Kind::Read), request, (receipt, answered), is_told)
        else {
            return;
        };
        // A fallback answers from its hints, even if it still has records as a former owner.
        let answered = answered - &fallbacks;
        let Some(known) = self.open(key, context) else { return };
        if answered.is_empty() {
            self.check_read_without_owner(key, request, &known, count);
        }
        let is_forsaken = self.keys[key].ownership.forsakes(view, &self.losses.all(), &answered);
        self.judge_coverage(key, request, (&answered, is_forsaken), demand, &known);
        let expected = self.expected(key, &known);
        let standing = expected.must.iter().chain(expected.may.iter()).chain(expected.reaped.iter());
        let life_of = |number: usize| {
            let life = self.lifetime(key, number, &known, &demand, request.arrived_us);
            let may_be_gone = !expected.must.contains(number) || self.may_be_stripped(key, number, life.low);
            (number, if may_be_gone { Lifetime { low: 0, ..life } } else { life })
        };
        let lives: Vec<(usize, Lifetime)> =
            standing.filter(|number| self.keys[key].minted[*number].value.is_some()).map(life_of).collect();
        match self.keys[key].states {
            Some(_) => self.judge_state(key, (&lives, hlc::clock_of(request.wall_ms)), &known, (shown, count)),
            None => self.judge_shown(key, (request, &demand), (&known, &expected), shown, count),
        }
        self.judge_expiries(key, request, &self.at_earliest(key, &lives, &known), siblings);
        if consistency.is_atomic() && !self.keys[key].ownership.has_changed() {
            self.read_atomically(key, demand, &known);
        }
    }

    /// From now on, reads must know what an atomic read has returned, as if its write had been acknowledged now.
    fn read_atomically(&mut self, key: KeyNumber, demand: Demand, known: &Dots) {
        let shown: BTreeSet<OpNumber> =
            self.expected(key, known).must.iter().map(|number| self.keys[key].minted[number].op).collect();
        let is_known =
            |oracle: &Self, op| oracle.keys[key].acknowledgements.iter().any(|it| it.op == op && it.owners == 0);
        for op in shown {
            if is_known(self, op) {
                continue;
            }
            self.ops[op].acknowledged = true;
            let acknowledgement = Acknowledgement { op, at_us: self.now_us, demand, owners: 0, is_forsaken: false };
            self.keys[key].acknowledgements.push(acknowledgement);
        }
    }

    /// A read must know every write acknowledged before it began, except those that were lost with force-removed nodes
    /// ([`super::losses`]).
    fn judge_coverage(
        &mut self,
        key: KeyNumber,
        request: &Request,
        (answered, is_forsaken): (&BTreeSet<usize>, bool),
        demand: Demand,
        known: &Dots,
    ) {
        let mask = answered.iter().fold(0_u128, |mask, node| mask | 1 << node);
        let mut bound = 0;
        let mut missed = None;
        for acknowledged in &self.keys[key].acknowledgements {
            let dots = &self.ops[acknowledged.op].dots;
            let must_meet = self.keys[key].ownership.must_meet(&acknowledged.demand, &demand);
            let is_bound = acknowledged.owners & mask != 0 || (must_meet && !acknowledged.is_forsaken && !is_forsaken);
            if acknowledged.at_us >= request.arrived_us || self.keys[key].forgotten.meets(dots) {
                continue;
            }
            bound += u64::from(is_bound);
            let exemption = if must_meet { self.loss_exemption() } else { Exemption::DisjointQuorums };
            if !known.meets(dots) && !exemption.excuses(!is_bound) {
                missed = Some(acknowledged.op);
            }
        }
        self.seen.bound_reads += u64::from(bound > 0);
        if let Some(op) = missed {
            let text = self.text(op);
            self.broken(Invariant::I7, || format!("a read by {answered:?} that began later misses {text}"));
        }
    }

    fn judge_shown(
        &mut self,
        key: KeyNumber,
        (request, demand): (&Request, &Demand),
        (known, expected): (&Dots, &Expected),
        shown: Option<&[Sibling]>,
        count: usize,
    ) {
        let truth = &self.keys[key];
        let now = hlc::clock_of(request.wall_ms);
        let value_of = |number: usize| self.ops[truth.minted[number].op].value.as_ref();
        let life = |number: usize| self.lifetime(key, number, known, demand, request.arrived_us);
        let is_expired = |number: usize| life(number).high <= now;
        // Duplicate versions of one operation are shown as one, and each has its own expiry: once one has expired, the
        // result depends on their order.
        // To a node whose clock is behind, a stripped value has not expired yet.
        let may_be_gone =
            |number: usize| life(number).low <= now || self.may_be_stripped(key, number, life(number).low);
        let is_doubtful = |number: usize| self.ops[truth.minted[number].op].dots.iter().any(may_be_gone);
        let is_shown = |number: &usize| value_of(*number).is_some() && !is_expired(*number);
        let is_certain = |number: &usize| is_shown(number) && !is_doubtful(*number);
        let mut must: BTreeSet<OpNumber> = BTreeSet::new();
        let mut may: BTreeSet<OpNumber> = expected.may.iter().filter(is_shown).map(|at| truth.minted[at].op).collect();
        may.extend(expected.reaped.iter().filter(is_shown).map(|at| truth.minted[at].op));
        match truth.rule {
            ConflictRule::Siblings | ConflictRule::Strong => {
                must.extend(expected.must.iter().filter(is_certain).map(|at| truth.minted[at].op));
                may.extend(expected.must.iter().filter(is_shown).map(|at| truth.minted[at].op));
            }
            ConflictRule::LastWriterWins => {
                let rank = |number: &usize| (truth.minted[*number].clock, truth.minted[*number].dot);
                let winner = expected.must.iter().max_by_key(rank).filter(is_shown);
                let may_be_hidden = |winner: usize| {
                    may_be_gone(winner) || expected.reaped.iter().any(|other| rank(&other) > rank(&winner))
                };
                let is_open = !expected.may.is_empty() || winner.is_some_and(may_be_hidden);
                let target = if is_open { &mut may } else { &mut must };
                target.extend(winner.map(|at| truth.minted[at].op));
            }
        }
        let hides_expired = expected.must.iter().any(|number| value_of(number).is_some() && is_expired(number));
        let was_deleted = !known.is_empty() && count == 0;
        self.seen.siblings += u64::from(count > 1);
        self.seen.expired += u64::from(hides_expired);
        self.seen.deleted += u64::from(was_deleted);
        let Some(siblings) = shown else {
            if count < must.len() || count > must.len() + may.len() {
                self.broken(Invariant::I4, || {
                    format!("a read of key {key} counts {count} values, and should {must:?} and perhaps {may:?}")
                });
            }
            return;
        };
        let mut ops = BTreeSet::new();
        for sibling in siblings {
            let op = self.by_value.get(&sibling.value).copied().filter(|op| self.ops[*op].key == key);
            let Some(op) = op else {
                let text = format!("a read of key {key} shows {:?}, which was never written there", sibling.value);
                return self.broken(Invariant::I2, || text);
            };
            // A put that its client has written again has a second operation with the same value.
            let has_value = |other: &&OpNumber| self.ops[**other].value.as_ref() == Some(&sibling.value);
            let op = must.iter().chain(&may).find(has_value).copied().unwrap_or(op);
            if !ops.insert(op) {
                let text = self.text(op);
                self.broken(Invariant::I4, || format!("a read shows {text} twice"));
            }
        }
        if let Some(&missing) = must.iter().find(|op| !ops.contains(op)) {
            let text = self.text(missing);
            self.broken(Invariant::I4, || format!("a read whose context covers {text} does not show it"));
        }
        if let Some(&returned) = ops.iter().find(|op| !must.contains(op) && !may.contains(op)) {
            let text = self.text(returned);
            self.broken(Invariant::I3, || format!("a read shows {text}, which what it knows has replaced"));
        }
    }

    /// Whether a listing at `quorum` that began then must have an item: a value of it was acknowledged before, and nothing
    /// that was ever minted can have deleted it or let it expire.
    pub fn must_be_listed(&self, key: KeyNumber, began_us: u64) -> bool {
        self.lasting_properties(key, began_us, |_, one| u64::from(one.value.is_some() && one.expires == 0)) != 0
    }

    /// The properties, as bits, that a `quorum` read which began then must see: those of a write that was acknowledged
    /// before, which every version that can have replaced or hidden it has too. A value has none after an `expire`.
    pub(super) fn lasting_properties(
        &self,
        key: KeyNumber,
        began_us: u64,
        properties_of: impl Fn(usize, &MintedVersion) -> u64,
    ) -> u64 {
        let (truth, quorum) = (&self.keys[key], self.demand(&Consistency::ATOMIC));
        let is_revised = |one: &MintedVersion| truth.revisions.iter().any(|it| it.put == one.op);
        let properties = |(number, one)| if is_revised(one) { 0 } else { properties_of(number, one) };
        let properties: Vec<u64> = truth.minted.iter().enumerate().map(properties).collect();
        let shared = |dots: &Dots, heirs: &Dots| {
            let may_stand = |number: &usize| match truth.rule {
                ConflictRule::LastWriterWins => !dots.iter().all(|dot| truth.minted[dot].removes.contains(*number)),
                ConflictRule::Siblings | ConflictRule::Strong => {
                    dots.contains(*number) || truth.minted[*number].removes.meets(heirs)
                }
            };
            let mut standing = (0..properties.len()).rev().filter(may_stand);
            standing.try_fold(u64::MAX, |shared, number| Some(shared & properties[number]).filter(|it| *it != 0))
        };
        let binds = |known: &&Acknowledgement| {
            known.at_us < began_us && truth.ownership.must_meet(&known.demand, &quorum) && self.is_whole(key)
        };
        let writes = truth.acknowledgements.iter().filter(binds).map(|known| &self.ops[known.op].dots);
        writes.fold(0, |lasting, dots| {
            // Finding the duplicates is costly, and can only take properties away.
            let added = shared(dots, dots).filter(|at_most| at_most & !lasting != 0);
            lasting | added.and_then(|_| shared(dots, &self.with_replacing_duplicates(key, dots))).unwrap_or(0)
        })
    }

    /// Adds all versions of the retried writes that have replaced these dots: deleting one of them removes the others.
    fn with_replacing_duplicates(&self, key: KeyNumber, dots: &Dots) -> Dots {
        let mut heirs = dots.clone();
        let mintings = self.keys[key].minted.iter().map(|it| (&it.removes, &self.ops[it.op].dots));
        let retried: Vec<_> = mintings.filter(|(_, duplicates)| duplicates.iter().nth(1).is_some()).collect();
        while let Some((_, duplicates)) =
            retried.iter().find(|(removes, duplicates)| removes.meets(&heirs) && !heirs.includes(duplicates))
        {
            heirs.unite(duplicates);
        }
        heirs
    }

    /// The dots that a context given to a client covers.
    fn open(&mut self, key: KeyNumber, context: &Bytes) -> Option<Rc<Dots>> {
        if let Some(known) = self.keys[key].tokens.get(context) {
            return Some(Rc::clone(known));
        }
        let store_key = self.keys[key].address.store_key;
        match token::open(&self.token_key, &store_key, context) {
            Ok(seen) => {
                let known = Rc::new(self.claims(key, &seen.context, "a context"));
                self.keys[key].tokens.insert(context.clone(), Rc::clone(&known));
                Some(known)
            }
            Err(error) => {
                self.broken(Invariant::I6, || format!("a context was given out that can't be opened: {error:?}"));
                None
            }
        }
    }

    /// At the end of a run, without faults: these owners must know every acknowledged write, and none that was reported
    /// as not applied.
    pub fn judge_end(&mut self, key: KeyNumber, owners: &[usize], stranded: &Dots) {
        for at in 0..self.keys[key].writes.len() {
            let op = self.keys[key].writes[at];
            let dots = self.ops[op].dots.clone();
            let is_abandoned = self.keys[key].abandoned.meets(&dots);
            let is_reaped = self.keys[key].forgotten.meets(&dots);
            for &owner in owners {
                let has = self.keys[key].held[owner].meets(&dots);
                if self.ops[op].acknowledged
                    && !has
                    && !is_reaped
                    && !Exemption::StrandedHint.excuses(stranded.meets(&dots))
                    && !self.loss_exemption().excuses(is_abandoned)
                {
                    let text = self.text(op);
                    self.broken(Invariant::I1, || {
                        format!("{text} was acknowledged, and node {owner} does not have it")
                    });
                }
            }
        }
    }
}
