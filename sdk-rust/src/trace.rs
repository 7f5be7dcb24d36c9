//! Distributed tracing: associates operations with the application's trace. If the client exports traces, it adds its
//! own span (a `Part`) for each operation or batch, which records how long it waited in the client, which nodes it was
//! sent to, and how it failed.

#[cfg(feature = "traces")]
pub(crate) mod sending;

use std::{fmt, sync::Arc};

use dynamo::operation::{Action, Operation};
use schema::convert::TraceContext;

use crate::Error;

/// A trace that operations belong to.
#[derive(Clone)]
pub(crate) struct Trace {
    /// The application's span, which is the parent of all the work.
    application: TraceContext,
    /// The client's own span, and its context, which is the parent of the nodes' spans. It ends with its last
    /// operation.
    part: Option<(TraceContext, Arc<dyn Part>)>,
}

/// A span that the client exports. It ends when it is dropped.
pub(crate) trait Part: Send + Sync {
    /// Records that operations of this span were sent to a node, for the first time or again.
    fn sent(&self, node: &str);

    /// Records that an operation of this span has failed.
    fn failed(&self, error: &Error);
}

/// Creates and exports the client's spans.
pub(crate) trait Tracer: fmt::Debug + Send + Sync {
    /// Starts a child span of `parent`. Also returns the context that is the parent of the nodes' spans.
    fn begin(&self, parent: TraceContext, work: &Work<'_>) -> Option<(TraceContext, Arc<dyn Part>)>;

    /// Exports the remaining spans, and stops exporting. May block for a second.
    fn end(&self);
}

/// The operations that a span describes.
#[cfg_attr(not(feature = "traces"), expect(dead_code, reason = "only what sends traces reads it"))]
pub(crate) struct Work<'a> {
    pub(crate) action: &'static str,
    pub(crate) bucket: &'a str,
    /// The number of operations.
    pub(crate) count: usize,
}

impl<'a> Work<'a> {
    /// Describes `count` operations by the first of them.
    pub(crate) fn new(first: &'a Operation, count: usize) -> Self {
        let action = match first.action {
            Action::Get { .. } => "get",
            Action::Put { .. }
            | Action::PutIfAbsent { .. }
            | Action::Increment { .. }
            | Action::Update { .. }
            | Action::Touch { .. } => "put",
            Action::Delete { .. } => "delete",
            Action::Commit { .. } | Action::Step { .. } => "commit",
        };
        Self { action, bucket: first.shown_address().name().bucket, count }
    }
}

impl From<TraceContext> for Trace {
    fn from(application: TraceContext) -> Self {
        Self { application, part: None }
    }
}

impl Trace {
    /// The application's span. Operations with the same one can share a call.
    pub(crate) fn application(&self) -> TraceContext {
        self.application
    }

    /// The parent of the nodes' spans.
    pub(crate) fn context(&self) -> TraceContext {
        self.part.as_ref().map_or(self.application, |(context, _)| *context)
    }

    /// Adds a client span for this work, unless the trace has one: the operations of a batch share the batch's span.
    pub(crate) fn with_part(self, tracer: &dyn Tracer, work: &Work<'_>) -> Self {
        Self { part: self.part.or_else(|| tracer.begin(self.application, work)), ..self }
    }

    /// Records that operations were sent to a node.
    pub(crate) fn sent(&self, node: &str) {
        self.part.iter().for_each(|(_, part)| part.sent(node));
    }

    /// Records that an operation has failed.
    pub(crate) fn failed(&self, error: &Error) {
        self.part.iter().for_each(|(_, part)| part.failed(error));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use bytes::Bytes;
    use dynamo::operation::{Address, Consistency};

    use super::{Action, Arc, Error, Operation, Part, Trace, TraceContext, Tracer, Work};

    /// Records the calls that it receives.
    #[derive(Debug, Default)]
    struct Notes(Arc<Mutex<Vec<String>>>);

    impl Notes {
        fn add(&self, note: String) {
            self.0.lock().unwrap().push(note);
        }
    }

    impl Tracer for Notes {
        fn begin(&self, parent: TraceContext, work: &Work<'_>) -> Option<(TraceContext, Arc<dyn Part>)> {
            self.add(format!("{} {} {}", work.action, work.bucket, work.count));
            Some((TraceContext { span: parent.span + 1, ..parent }, Arc::new(Self(Arc::clone(&self.0)))))
        }

        fn end(&self) {}
    }

    impl Part for Notes {
        fn sent(&self, node: &str) {
            self.add(format!("to {node}"));
        }

        fn failed(&self, error: &Error) {
            self.add(error.code().to_owned());
        }
    }

    #[test]
    fn the_operations_of_a_batch_share_its_part() {
        let address = Address::new(Bytes::from_static(b"carts"), Bytes::from_static(b"ann"));
        let action = Action::Get { without_values: false };
        let get = Operation { address, consistency: Consistency::default(), action };
        let application = TraceContext { trace: 1, span: 1, is_sampled: true };
        let notes = Notes::default();
        let batch = Trace::from(application).with_part(&notes, &Work::new(&get, 5));
        let one = batch.clone().with_part(&notes, &Work::new(&get, 1));
        assert_eq!(batch.context(), TraceContext { span: 2, ..application });
        assert_eq!(one.context(), batch.context());
        one.sent("n1");
        one.failed(&Error::timeout("too late"));
        assert_eq!(*notes.0.lock().unwrap(), ["get carts 5", "to n1", "timeout"]);
    }
}
