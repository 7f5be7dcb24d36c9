//! Streams responses of JSON lines as they are produced. The producer runs on the connection's worker thread, and waits
//! for a slow reader.

use std::{pin::pin, rc::Rc, task::Poll, time::Duration};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Response, header},
};
use bytes::Bytes;
use dynamo::access::Role;
use futures_util::stream;
use http_body_util::BodyExt;
use serde_json::json;
use tokio::{sync::mpsc, task::spawn_local, time::timeout};

use super::{problem::Problem, router::Connection};

/// Number of chunks that are buffered ahead of the connection.
const CHUNKS_AHEAD: usize = 8;

/// How often an idle watch (change stream) checks that its caller is still connected and still authorized.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A watch or list counts as stalled after it has waited this long for its reader.
const STALLED_AFTER: Duration = Duration::from_millis(250);

/// A chunk above this size counts as stalled as soon as it has to wait for memory, because every watch of a bucket
/// holds its own copy of a change.
const LARGE_BYTES: usize = 64 << 10;

/// Instructs nginx to pass each line on at once.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The channel on which a producer sends its chunks. `None` marks the end.
pub(super) struct Chunks(mpsc::Sender<Option<Bytes>>);

impl Chunks {
    pub(super) async fn send(&self, chunk: Bytes) {
        // If the caller has disconnected, the producer is about to be cancelled.
        let _ = self.0.send(Some(chunk)).await;
    }
}

pub(super) fn lines_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(PROXY_BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Formats an error as a JSON line. In a list, it is the last line.
pub(super) fn error_line(problem: &Problem) -> String {
    format!("{}\n", json!({"error": problem.as_json()}))
}

/// Returns a streaming body whose producer is cancelled when the caller disconnects.
pub(super) fn produce<F: Future<Output = ()> + 'static>(producer: impl FnOnce(Chunks) -> F) -> Body {
    let (sender, mut receiver) = mpsc::channel(CHUNKS_AHEAD);
    let production = producer(Chunks(sender.clone()));
    spawn_local(async move {
        tokio::select! {
            () = production => drop(sender.send(None).await),
            () = sender.closed() => {}
        }
    });
    let mut has_ended = false;
    Body::from_stream(stream::poll_fn(move |context| {
        if has_ended {
            return Poll::Ready(None);
        }
        receiver.poll_recv(context).map(|received: Option<Option<Bytes>>| {
            // Without its end a response must not look complete.
            let next =
                received.map_or_else(|| Some(Err(axum::Error::new("the response was truncated"))), |it| it.map(Ok));
            has_ended = !matches!(next, Some(Ok(_)));
            next
        })
    }))
}

/// Passes on the lines of a watch or a list for as long as the user of the token may read the bucket.
pub(super) fn relay(connection: &Rc<Connection>, token: String, bucket: String, source: Body) -> Body {
    let connection = Rc::clone(connection);
    produce(move |chunks| async move {
        if let Err(problem) = copy(&connection, &token, &bucket, source, &chunks).await {
            chunks.send(error_line(&problem).into()).await;
        }
    })
}

async fn copy(
    connection: &Connection,
    token: &str,
    bucket: &str,
    mut source: Body,
    chunks: &Chunks,
) -> Result<(), Problem> {
    loop {
        let bytes = match timeout(CHECK_INTERVAL, source.frame()).await {
            Ok(Some(Ok(frame))) => frame.into_data().ok(),
            Ok(Some(Err(error))) => return Err(Problem::new("internal", error.to_string())),
            Ok(None) => return Ok(()),
            Err(_) if connection.socket.is_read_closed() => return Ok(()),
            Err(_) => None,
        };
        // Checked after the lines were read, so none of them was written after a revocation.
        connection.caller.check(token.as_bytes(), Role::Read, bucket)?;
        let Some(bytes) = bytes else { continue };
        let reserved = connection.memory.try_reserve(bytes.len());
        let is_stalled = reserved.is_none() && bytes.len() > LARGE_BYTES;
        let mut send = pin!(async move {
            let reservation = match reserved {
                Some(reservation) => reservation,
                None => connection.memory.reserve(bytes.len()).await?,
            };
            chunks.send(connection.memory.attach(bytes, reservation)).await;
            Ok::<(), Problem>(())
        });
        if !is_stalled && let Ok(sent) = timeout(STALLED_AFTER, &mut send).await {
            sent?;
            continue;
        }
        let _prefetched = connection.gateway.memory.try_stall().ok_or_else(|| {
            Problem::overloaded(
                "this response was closed because too many clients are reading slowly; resume from its last line",
            )
        })?;
        send.await?;
    }
}
