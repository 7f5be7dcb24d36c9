//! Tests for the reads and writes of a read-your-writes session, with scripted replies instead of real nodes.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    operation::{Receipt, Sibling},
    token::{TokenKey, seal},
    version::{Actor, Dot, put::ReadContext},
};

use super::{Action, Completer, Consistency, Error, Level, Operation, Outcome, Reply};
use crate::{
    Bucket, Client, Session,
    driver::{Contents, Shared},
};

mod reaping;

#[derive(Default)]
struct Notes(Mutex<Vec<Result<Reply, Error>>>);

impl Completer for Notes {
    fn complete(&self, _token: u64, result: Result<Reply, Error>) {
        self.0.lock().unwrap().push(result);
    }
}

/// A client without I/O threads, and a key that is read under a session.
struct Bench {
    shared: Arc<Shared>,
    bucket: Bucket,
    session: Session,
    notes: Arc<Notes>,
}

impl Bench {
    fn new() -> Self {
        Self::with_nodes(1)
    }

    fn with_nodes(nodes: usize) -> Self {
        let addresses: Vec<_> = (1..=nodes).map(|port| format!("127.0.0.1:{port}")).collect();
        let config = Client::builder().endpoints("127.0.0.1:1").into_config().unwrap();
        let shared = Arc::new(Shared::new(config, 1, stage::layout(&addresses, 1)));
        let session = Session::new();
        let bucket = Client::new(Arc::clone(&shared)).bucket("b").session(&session);
        Self { shared, bucket, session, notes: Arc::default() }
    }

    fn begin(&self, action: Action) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let operation = self.bucket.operation("k", action);
        let completer = Arc::clone(&self.notes) as Arc<dyn Completer>;
        self.bucket.handle().submit(operation, deadline, None, 7, completer).unwrap();
    }

    /// Answers the operation that was submitted last, and returns it.
    fn answer(&self, result: Result<Outcome, Error>) -> Operation {
        self.reply(result.map(|outcome| Reply { outcome, receipt: Receipt::default() }))
    }

    /// Like `answer`, with a whole reply, including its receipt (the list of nodes that responded).
    fn reply(&self, result: Result<Reply, Error>) -> Operation {
        let mut contents = Contents::default();
        self.shared.queues[0].take(&mut contents);
        let submission = contents.submissions.pop().expect("something was submitted");
        assert!(contents.submissions.is_empty() && submission.token == 7);
        submission.completer.complete(7, result);
        submission.operation
    }

    fn ended(&self) -> Option<Result<Reply, Error>> {
        self.notes.0.lock().unwrap().pop()
    }
}

/// The context of a reply that reflects this many writes.
fn context(writes: u64) -> bytes::Bytes {
    let context = [Dot { actor: Actor(9), seq: writes }].into_iter().collect();
    seal(&TokenKey([1; 32]), &StoreKey::of(b"b", b"k"), &ReadContext { context, spent: Vec::new(), guard: None })
}

fn found(writes: u64) -> Outcome {
    let sibling = Sibling { value: "v".into(), value_bytes: 1, clock: writes, hash: 0, expires: 0 };
    Outcome::Found { siblings: vec![sibling], context: context(writes) }
}

const GET: Action = Action::Get { without_values: false };

#[test]
fn an_answer_that_is_behind_is_read_again_from_more_owners() {
    let bench = Bench::new();
    bench.begin(crate::request::put("v".into(), dynamo::operation::Basis::Local));
    bench.answer(Ok(Outcome::Stored { context: Some(context(5)), siblings: 1, clock: 5 }));
    assert!(bench.ended().unwrap().is_ok());

    bench.begin(GET);
    assert_eq!(bench.answer(Ok(found(4))).consistency, Consistency::default());
    assert!(bench.ended().is_none());
    assert_eq!(bench.answer(Ok(found(4))).consistency, Consistency::ATOMIC);
    assert_eq!(bench.answer(Ok(found(6))).consistency.level, Some(Level::All));
    assert_eq!(bench.ended().unwrap().unwrap().outcome, found(6));

    // Reads are monotonic too, even for a session that is resumed from the token.
    let other = Session::from_token(&bench.session.token()).unwrap();
    let bench = Bench { bucket: bench.bucket.session(&other), ..bench };
    bench.begin(GET);
    for _ in 0..3 {
        bench.answer(Ok(found(5)));
    }
    assert_eq!(bench.ended().unwrap().unwrap_err().code(), "session_behind");
}

#[test]
fn an_owner_that_is_away_does_not_make_an_old_answer_good() {
    let bench = Bench::new();
    bench.begin(GET);
    bench.answer(Ok(found(5)));
    assert!(bench.ended().unwrap().is_ok());
    bench.begin(GET);
    bench.answer(Ok(Outcome::NotFound { context: bytes::Bytes::new() }));
    bench.answer(Err(Error::timeout("nobody answers")));
    let error = bench.ended().unwrap().unwrap_err();
    assert!(error.code() == "session_behind" && error.message().contains("nobody answers"), "{error}");
    // If no reply is available at all, the usual error is returned.
    bench.begin(GET);
    bench.answer(Err(Error::timeout("nobody answers")));
    assert_eq!(bench.ended().unwrap().unwrap_err().code(), "timeout");
}
