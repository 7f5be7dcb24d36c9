//! Creates a worker's tracing spans: one for a client's call, and child spans for the local reads and disk writes that
//! it waits for. Calls to other nodes create their own spans.

use std::time::SystemTime;

use dynamo::{
    command::Command,
    coordinator::CallId,
    operation::{Failure, Operation},
};
use schema::convert::TraceContext;

use super::{Asked, CallOptions, Driver, State, Ticket};
use crate::{
    peer::LinkOwner,
    process::traces::{Kind, TraceSpan},
};

/// The writes to this node's disk that a client's call waits for.
#[derive(Debug, Default)]
pub(super) struct TracedWrites {
    under_way: usize,
    span: Option<TraceSpan>,
}

impl Driver {
    /// Starts the span of a client's call, if the call belongs to a trace or starts one. A forwarded call never starts
    /// one: the node that received it from the client has made that decision.
    pub(super) fn span(&self, operations: &[Result<Command, Failure>], terms: CallOptions) -> Option<TraceSpan> {
        let traces = &self.connector().traces;
        if !traces.is_on() || terms.trace.is_none() && terms.hops > 0 {
            return None;
        }
        let first = operations.first()?;
        let name = match first {
            _ if operations.len() > 1 => "batch",
            Ok(operation) => Asked::of(operation).kind.name(),
            Err(_) => "operation",
        };
        let mut span = traces.arrived(name.to_owned(), terms.trace)?;
        span.describe("db.system.name", "quorate".to_owned());
        span.describe("db.operation.name", name.to_owned());
        if operations.len() > 1 {
            span.note("db.operation.batch.size", operations.len() as i64);
        }
        if let Ok(address) = first.as_deref().map(Operation::shown_address) {
            span.describe("db.collection.name", String::from_utf8_lossy(address.bucket_name()).into_owned());
        }
        Some(span)
    }

    /// The trace that a call of the coordinator belongs to.
    pub(super) fn trace(&self, state: &mut State, call: CallId) -> Option<TraceContext> {
        Some(self.traced(state, call)?.0.context())
    }

    /// Records the start of a local disk write. All writes of one call share a span.
    pub(super) fn trace_write(&self, state: &mut State, call: CallId) {
        if let Some((span, writes)) = self.traced(state, call) {
            writes.under_way += 1;
            if writes.span.is_none() {
                writes.span = self.connector().traces.within(span.context(), Kind::Internal, "write to disk");
            }
        }
    }

    /// Records the end of a local disk write. If its operation was already answered, the span ends with the client's
    /// call.
    pub(super) fn end_traced_write(&self, state: &mut State, call: CallId) {
        if let Some((_, writes)) = self.traced(state, call) {
            writes.under_way = writes.under_way.saturating_sub(1);
            if writes.under_way == 0 {
                writes.span = None;
            }
        }
    }

    /// These reads are done. Those of one client's call are one part of its trace.
    pub(super) fn trace_reads(&self, state: &mut State, calls: &[CallId], began: SystemTime) {
        let mut last = None;
        for call in calls {
            let context = self.trace(state, *call);
            if let Some(context) = context.filter(|context| Some(context) != last.as_ref()) {
                self.connector().traces.has_read(context, began);
            }
            last = context.or(last);
        }
    }

    /// The parts of the trace that a call of the coordinator belongs to.
    fn traced<'s>(&self, state: &'s mut State, call: CallId) -> Option<(&'s TraceSpan, &'s mut TracedWrites)> {
        if !self.connector().traces.is_on() {
            return None;
        }
        let request = state.coordinator.request(call)?;
        let client = state.clients.companion(Ticket(request.0))?;
        Some((client.span.as_ref()?, &mut client.traced_writes))
    }
}
