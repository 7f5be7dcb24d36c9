//! The RPC handlers of the `Peer` interface, which serves other nodes: their coordinators' reads and writes of this
//! node's replica, their Merkle tree queries, and requests about the ring.

use std::{
    cell::Cell,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use capnp::Error;
use control::ClusterState;
use dynamo::{
    acceptor::AcceptorReply,
    departures::Departures,
    ident::NodeId,
    layout::NodeIndex,
    maintenance::Backpressure,
    operation::{ErrorCode, Failure},
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer},
    reap::{self, Mark},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
    round::Cost,
};
use futures_util::future::LocalBoxFuture;
use schema::{
    convert::{
        BallotRequest, LayoutPiece, LayoutRequest, MOVE_BYTES_MAX, ReplyHeader, RequestHeader, SettingsReply,
        SettingsRequest, StageReply, TREE_KEYS_MAX, TraceContext, TreeQuestions, decode_move_questions,
        decode_peer_operations, decode_stage, decode_tree_questions, encode_ballot_answer, encode_failure,
        encode_move_answers, encode_peer_results, encode_tree_answers, move_answer_bytes, peer_operation_bytes,
        read_call, write_reply,
    },
    peer_capnp::{move_request, peer, peer_request, tree_request},
};

use super::{Arrival, list_length, results};
use crate::{
    maintenance::prefetch,
    membership::{ProcessId, catch_up, unblocked},
    peer::LinkOwner,
    process::traces::{Kind, TraceSpan},
    worker::{Admitted, ConnectionQuota, Driver, NodeParts, ReplicaRequests, Results, Sender},
};

/// How long Merkle tree queries may run before they yield to the worker's other tasks.
const TREE_TIME_SLICE: Duration = Duration::from_millis(1);

/// The `Peer` interface of one connection.
struct Peer {
    driver: Rc<Driver>,
    share: Rc<ConnectionQuota>,
    caller: NodeId,
    process: ProcessId,
    /// True if the connection carries the peer's background repair traffic rather than its clients' requests.
    is_bulk: bool,
    /// Cache of the caller's node index, with the epoch (layout version) at which it was looked up.
    index: Cell<(u64, Option<NodeIndex>)>,
    audit: AnswerAudit,
}

type MoveQuestions = Vec<Result<MoveRequest, Failure>>;

type AnswerAudit = fn(&Arc<NodeParts>, reap::Request) -> LocalBoxFuture<'_, Result<reap::Reply, Failure>>;

pub fn capability(
    driver: Rc<Driver>,
    share: Rc<ConnectionQuota>,
    caller: NodeId,
    process: ProcessId,
    is_bulk: bool,
    audit: AnswerAudit,
) -> peer::Client {
    wire::new_client(Peer { driver, share, caller, process, is_bulk, index: Cell::new((0, None)), audit })
}

impl Peer {
    /// Notes that the caller is alive, and the epoch that it reports.
    fn note_header(&self, header: &RequestHeader) {
        let known = Arc::clone(&self.driver.ring_snapshot());
        let (epoch, index) = self.index.get();
        let index = if epoch == known.ring.epoch() { index } else { known.index_of(self.caller) };
        self.index.set((known.ring.epoch(), index));
        if let Some(index) = index {
            self.driver.node.membership.note_peer_alive(&known, index);
        }
        self.driver.note_reported_epoch(header.epoch, Some(self.caller));
    }

    /// Charges the work of a maintenance call to this node's rate limit. The header tells the caller how long to pause.
    fn paced_header(&self, arrival: &Arrival<'_>, cost: Cost) -> ReplyHeader {
        let node = &self.driver.node;
        let paced_ms = Backpressure(node.maintenance.limiter.charge(node.clock.now(), cost)).encode();
        ReplyHeader { paced_ms, ..arrival.reply_header(self.share.limit()) }
    }

    /// Starts the operations. On a bulk connection, it sets their `cost`. It also sets whether they only read.
    fn begin(
        &self,
        arrival: &Arrival<'_>,
        request: peer_request::Reader<'_>,
        (cost, is_read): (&mut Cost, &mut bool),
    ) -> Result<Results<ReplicaReply>, Failure> {
        let header = RequestHeader::decode(request.get_header())?;
        self.note_header(&header);
        arrival.lifecycle().check_serving()?;
        if let Some(sender) = self.index.get().1.filter(|_| request.get_was_bypassed()) {
            self.driver.note_missed(sender);
        }
        let operations = request.get_operations().map_err(|error| super::unreadable(&error))?;
        let mut admitted = self.share.admit(operations.len() as usize)?;
        let mut operations = decode_peer_operations(operations, self.driver.node.membership.record_bytes_max())?;
        let node = &self.driver.node.membership;
        if node.state.refuses_hints() || request.get_custody_changed_at() < node.custody_changed_at() {
            operations.iter_mut().for_each(refuse_hint);
        }
        admitted.grow(operations.iter().flatten().map(peer_operation_bytes).sum());
        *is_read = operations.iter().flatten().all(|operation| !is_write(&operation.action));
        if self.is_bulk {
            *cost = operations.iter().flatten().map(Cost::of_operation).sum();
        }
        let mark = Mark { process: self.process.start(), count: request.get_mark() };
        let sender = Sender { id: self.caller, index: self.index.get().1, epoch: header.epoch, mark };
        Ok(ReplicaRequests::execute(&self.driver, sender, operations, admitted))
    }

    /// This replica's part of the trace that a request belongs to.
    fn span(&self, request: peer_request::Reader<'_>) -> Option<TraceSpan> {
        let traces = &self.driver.connector().traces;
        if !traces.is_on() {
            return None;
        }
        let header = RequestHeader::decode(request.get_header()).ok()?;
        let trace = header.traceparent.as_deref().and_then(TraceContext::parse)?;
        let mut span = traces.arrived("replica".to_owned(), Some(trace))?;
        span.note(
            "db.operation.batch.size",
            request.get_operations().map_or(0, |operations| i64::from(operations.len())),
        );
        Some(span)
    }

    fn questions(
        &self,
        arrival: &Arrival<'_>,
        request: tree_request::Reader<'_>,
    ) -> Result<(TreeQuestions, Admitted), Failure> {
        let header = RequestHeader::decode(request.get_header())?;
        self.note_header(&header);
        arrival.lifecycle().check_serving()?;
        let questions = request.get_questions().map_err(|error| super::unreadable(&error))?;
        let admitted = self.share.admit(questions.len() as usize)?;
        Ok((decode_tree_questions(questions)?, admitted))
    }

    fn moves(&self, request: move_request::Reader<'_>) -> Result<(MoveQuestions, u64, Admitted), Failure> {
        // Also while the node drains: nodes that move partitions need its answers.
        let header = RequestHeader::decode(request.get_header())?;
        self.note_header(&header);
        let questions = request.get_questions().map_err(|error| super::unreadable(&error))?;
        let admitted = self.share.admit(questions.len() as usize)?;
        Ok((decode_move_questions(questions)?, header.epoch, admitted))
    }

    /// Answers questions about moving partitions one by one, with as many records as fit.
    async fn answer_moves(
        &self,
        questions: MoveQuestions,
        caller_epoch: u64,
        admitted: &mut Admitted,
    ) -> Vec<MoveAnswer> {
        let (mut answers, mut bytes) = (Vec::with_capacity(questions.len()), 0);
        for question in questions {
            let answer = match question {
                Err(failure) => MoveAnswer::Failed(failure),
                Ok(MoveRequest { ask: MoveQuery::Range { .. }, .. }) if bytes >= MOVE_BYTES_MAX as usize => {
                    MoveAnswer::Failed(left_behind())
                }
                Ok(MoveRequest { view, ask: MoveQuery::Range { after, bytes_max } }) => {
                    let left = MOVE_BYTES_MAX - u32::try_from(bytes).unwrap_or(MOVE_BYTES_MAX);
                    let ask = MoveQuery::Range { after, bytes_max: bytes_max.min(left) };
                    let node = &self.driver.node.membership;
                    if node.custody().needs_layout(&node.layout(), None, caller_epoch, &view.first_key())
                        && let Err(failure) = catch_up::reach_epoch(node, caller_epoch).await
                    {
                        MoveAnswer::Failed(failure)
                    } else {
                        catch_up::answer(node, MoveRequest { view, ask }).await
                    }
                }
                Ok(question) => catch_up::answer(&self.driver.node.membership, question).await,
            };
            let more = move_answer_bytes(&answer);
            admitted.grow(more);
            bytes += more;
            answers.push(answer);
            tokio::task::yield_now().await;
        }
        answers
    }

    /// A piece of a decided layout, or of its difference to the one before.
    async fn piece(&self, question: LayoutRequest) -> Result<LayoutPiece, Failure> {
        self.driver.node.membership.encoded_layouts.piece(&self.driver.ring_snapshot().ring, &question)
    }

    /// Answers a proposer, as an acceptor.
    async fn vote(&self, question: BallotRequest) -> Result<AcceptorReply, Failure> {
        self.driver.node.membership.answer_proposer(question).await
    }

    /// Merges the caller's staged changes and departures with those of this node.
    async fn join_staged(
        &self,
        question: Result<(RequestHeader, Bytes, Departures), Failure>,
        digest: u64,
    ) -> Result<(StageReply, bool), Failure> {
        let (header, changes, departures) = question?;
        self.note_header(&header);
        let membership = Arc::clone(&self.driver.node.membership);
        unblocked(move || membership.answer_stage(&changes, &departures, digest)).await
    }

    async fn join_settings(&self, request: SettingsRequest) -> Result<SettingsReply, Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        unblocked(move || membership.join_settings(&request)).await
    }

    async fn answer_audit(&self, request: reap::Request) -> Result<reap::Reply, Failure> {
        if let reap::Request::Confirm { records, .. } = &request {
            prefetch(&self.driver.node.store, records.iter().map(|(key, _)| *key)).await?;
        }
        (self.audit)(&self.driver.node, request).await
    }

    /// Answers questions one by one, and lets other tasks run in between.
    async fn answer(&self, questions: TreeQuestions, bytes_read: &mut u64) -> Vec<TreeAnswer> {
        let (mut answers, mut keys, mut began) = (Vec::with_capacity(questions.len()), 0, Instant::now());
        for question in questions {
            let answer = match question {
                Err(failure) => TreeAnswer::Failed(failure),
                Ok(_) if keys >= TREE_KEYS_MAX => TreeAnswer::Failed(left_behind()),
                Ok((question, sketch)) => {
                    sketch.abridge(catch_up::tree(&self.driver.node.membership, &question, bytes_read).await)
                }
            };
            // The limit also bounds the work of a call, so keys that are left out count too.
            keys += match &answer {
                TreeAnswer::Abridged(abridged) => abridged.whole.count as usize,
                other => other.keys().len(),
            };
            answers.push(if keys > TREE_KEYS_MAX { TreeAnswer::Failed(left_behind()) } else { answer });
            if began.elapsed() > TREE_TIME_SLICE {
                tokio::task::yield_now().await;
                began = Instant::now();
            }
        }
        answers
    }
}

/// A node that has reported its departure accepts no hints: they would be lost when it is switched off.
fn refuse_hint(operation: &mut Result<ReplicaRequest, Failure>) {
    if matches!(operation, Ok(ReplicaRequest { action: ReplicaAction::Hint { .. }, .. })) {
        let message =
            "this node has left the ring, or ring.fallbacks has changed; nothing was stored. Use another node";
        *operation = Err(Failure::new(ErrorCode::Unavailable, message));
    }
}

fn is_write(action: &ReplicaAction) -> bool {
    matches!(action, ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::Hint { .. })
}

fn left_behind() -> Failure {
    let message = "the keys in these ranges do not fit in one response; request this range in a smaller call";
    Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, message) }
}

/// Implements methods that answer one question: `method(Params, Results): decode => handler => encode`.
macro_rules! methods {
    ($($method:ident($params:ident, $results:ident): $decode:path => $handler:ident => $encode:ident,)+) => {$(
        async fn $method(self: Rc<Self>, params: peer::$params, mut wire: peer::$results) -> Result<(), Error> {
            let arrival = Arrival::now(&self.driver);
            let call = $decode(params.get()?.get_request()?);
            drop(params);
            let answer = async {
                let (header, question) = call?;
                self.note_header(&header);
                self.$handler(question).await
            };
            $encode(&answer.await, &arrival.reply_header(self.share.limit()), wire.get().init_reply());
            Ok(())
        }
    )+};
}

impl peer::Server for Peer {
    methods! {
        accept(AcceptParams, AcceptResults): BallotRequest::decode_accept => vote => encode_ballot_answer,
        audit(AuditParams, AuditResults): read_call => answer_audit => write_reply,
        layout(LayoutParams, LayoutResults): read_call => piece => write_reply,
        prepare(PrepareParams, PrepareResults): BallotRequest::decode_prepare => vote => encode_ballot_answer,
        settings(SettingsParams, SettingsResults): read_call => join_settings => write_reply,
    }

    async fn execute(self: Rc<Self>, params: peer::ExecuteParams, mut wire: peer::ExecuteResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.driver).await;
        let request = params.get()?.get_request()?;
        let span = self.span(request);
        let since = span.as_ref().map(|_| SystemTime::now());
        let (mut cost, mut is_read) = (Cost::default(), false);
        let begun = self.begin(&arrival, request, (&mut cost, &mut is_read));
        // Everything was copied out of the message; its memory must not be held until the disk has answered.
        drop(params);
        let disk = span.as_ref().zip(since).and_then(|(span, since)| {
            let traces = &self.driver.connector().traces;
            match begun {
                Ok(Results::Later(_)) if is_read => traces.within(span.context(), Kind::Internal, "read records"),
                Ok(Results::Later(_)) => traces.within(span.context(), Kind::Internal, "write to disk"),
                Ok(Results::Now(_)) => {
                    traces.has_read(span.context(), since);
                    None
                }
                Err(_) => None,
            }
        });
        let results = results(begun).await?;
        drop(disk);
        let mut reply = wire.get().init_reply();
        let header = if self.is_bulk {
            self.paced_header(&arrival, cost + results.iter().flatten().map(Cost::of_reply).sum())
        } else {
            arrival.reply_header(self.share.limit())
        };
        // A replica must protect the clients of other nodes too.
        if !self.is_bulk && results.is_ok() {
            self.driver.node.client_latencies[self.driver.number]
                .note(Duration::from_micros(header.server_micros.into()));
        }
        header.encode(reply.reborrow().init_header());
        reply.set_positions(&self.driver.node.store.positions()[..])?;
        match results {
            Ok(results) => encode_peer_results(reply.init_results(list_length(results.len())), &results),
            Err(failure) => encode_failure(reply.init_results(1).get(0).init_error(), &failure),
        }
        Ok(())
    }

    async fn move_(self: Rc<Self>, params: peer::MoveParams, mut wire: peer::MoveResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let questions = self.moves(params.get()?.get_request()?);
        drop(params);
        let answers = match questions {
            Ok((questions, epoch, mut admitted)) => Ok(self.answer_moves(questions, epoch, &mut admitted).await),
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        let cost = answers.iter().flatten().map(Cost::of_move).sum();
        self.paced_header(&arrival, cost).encode(reply.reborrow().init_header());
        reply.set_positions(&self.driver.node.store.positions()[..])?;
        match answers {
            Ok(answers) => encode_move_answers(reply.init_answers(list_length(answers.len())), &answers),
            Err(failure) => encode_failure(reply.init_answers(1).get(0).init_error(), &failure),
        }
        Ok(())
    }

    async fn stage(self: Rc<Self>, params: peer::StageParams, mut wire: peer::StageResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let request = params.get()?.get_request()?;
        let (question, digest) = (decode_stage(request), request.get_digest());
        drop(params);
        let staged = self.join_staged(question, digest).await;
        let mut reply = wire.get().init_reply();
        reply.set_is_same(matches!(staged, Ok((_, true))));
        write_reply(&staged.map(|(staged, _)| staged), &arrival.reply_header(self.share.limit()), reply);
        Ok(())
    }

    async fn access(self: Rc<Self>, params: peer::AccessParams, mut wire: peer::AccessResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let request = params.get()?.get_request()?;
        let hash = request.get_hash()?.try_into().map_or(0, u128::from_be_bytes);
        let (theirs, access) = (request.get_table()?.to_vec(), Arc::clone(&self.driver.node.access));
        drop(params);
        // Before the table is read, which may be an empty one until then.
        let is_pending = access.is_pending();
        let joined = unblocked(move || access.join(hash, &theirs)).await;
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.share.limit()).encode(reply.reborrow().init_header());
        reply.set_pending(is_pending);
        match joined {
            Ok(table) => reply.set_table(&table),
            Err(failure) => encode_failure(reply.init_error(), &failure),
        }
        Ok(())
    }

    async fn tree(self: Rc<Self>, params: peer::TreeParams, mut wire: peer::TreeResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let questions = self.questions(&arrival, params.get()?.get_request()?);
        drop(params);
        let mut bytes_read = 0;
        let answers = match questions {
            Ok((questions, _admitted)) => Ok(self.answer(questions, &mut bytes_read).await),
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        let cost = Cost::of_bytes(bytes_read) + answers.iter().flatten().map(Cost::of_tree).sum();
        self.paced_header(&arrival, cost).encode(reply.reborrow().init_header());
        reply.set_positions(&self.driver.node.store.positions()[..])?;
        match answers {
            Ok(answers) => encode_tree_answers(reply.init_answers(list_length(answers.len())), &answers),
            Err(failure) => encode_failure(reply.init_answers(1).get(0).init_error(), &failure),
        }
        Ok(())
    }
}
