//! Reads request bodies. The unread body of a rejected request is still consumed and discarded: many clients send all
//! of it before they read the response, and would see only a broken connection if the node closed it meanwhile.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, header},
};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    memory::{Memory, STALL_MAX, Upload},
    problem::Problem,
};

/// How long a caller may take to send a body: enough for the largest value over a slow link.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Shorter bodies do not count toward the memory budget: they are small compared with the state of their request.
const UNCOUNTED_BYTES: usize = 1 << 10;

/// Maximum number of bytes to discard from a rejected body. A client that sends more sees the error only if it reads
/// the response early.
const REST_BYTES: usize = 32 << 20;

/// The time limit for discarding a rejected body.
const REST_TIME: Duration = Duration::from_secs(5);

/// The unread remainder of a body that its handler has dropped.
pub(super) struct Rest(Arc<Mutex<Option<Incoming>>>);

struct Received {
    body: Option<Incoming>,
    rest: Arc<Mutex<Option<Incoming>>>,
}

/// Returns the body for the handler, and a handle to whatever the handler leaves unread.
pub(super) fn received(headers: &HeaderMap, body: Incoming) -> (Body, Option<Rest>) {
    if body.is_end_stream() {
        return (Body::empty(), None);
    }
    // This client waits for `100 Continue` or a final response before it sends the body.
    if headers.contains_key(header::EXPECT) {
        return (Body::new(body), None);
    }
    let rest = Arc::default();
    (Body::new(Received { body: Some(body), rest: Arc::clone(&rest) }), Some(Rest(rest)))
}

/// Reads a body of at most `bytes_max` bytes. Memory is reserved as the bytes arrive, not according to the headers.
pub(super) async fn read_body(
    memory: &Memory,
    headers: &HeaderMap,
    mut body: Body,
    bytes_max: usize,
    too_large: impl Fn() -> Problem,
) -> Result<(Bytes, Upload), Problem> {
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding.as_bytes() != b"identity") {
        let message = "Content-Encoding: encoded bodies are not supported; nothing was done. Send the body unencoded";
        return Err(Problem::new("unsupported_media_type", message));
    }
    let is_chunked = |coding: &HeaderValue| coding.as_bytes().eq_ignore_ascii_case(b"chunked");
    if !headers.get_all(header::TRANSFER_ENCODING).iter().all(is_chunked) {
        return Err(Problem::new("unsupported", "Transfer-Encoding: only chunked is supported; nothing was done"));
    }
    let announced = body.size_hint().exact().map_or(bytes_max, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    if announced > bytes_max {
        return Err(too_large());
    }
    let (began, mut buffer, mut upload) = (Instant::now(), Vec::<u8>::new(), Upload::default());
    loop {
        let next = timeout(STALL_MAX, body.frame()).await;
        if began.elapsed() > BODY_TIMEOUT || next.is_err() && buffer.len() > UNCOUNTED_BYTES && memory.is_scarce() {
            return Err(Problem::new("request_timeout", "timed out reading the request body; nothing was done"));
        }
        let data = match next {
            Err(_) => continue,
            Ok(None) => return Ok((buffer.into_boxed_slice().into(), upload)),
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(Some(Err(error))) => {
                return Err(Problem::invalid(format!("the request body is incomplete: {error}; nothing was done")));
            }
        };
        let needed = buffer.len() + data.len();
        if needed > bytes_max {
            return Err(too_large());
        }
        if needed > buffer.capacity() {
            let capacity = (2 * buffer.capacity()).min(announced).max(needed);
            if capacity > UNCOUNTED_BYTES {
                memory.grow(&mut upload, capacity)?;
            }
            buffer.reserve_exact(capacity - buffer.len());
        }
        buffer.extend_from_slice(&data[..]);
    }
}

impl Rest {
    /// Takes in what is left. Returns whether that was all.
    pub(super) async fn take_in(self) -> bool {
        let Some(mut body) = self.0.lock().take() else { return true };
        let mut left = REST_BYTES;
        let all = async {
            while let Some(Ok(frame)) = body.frame().await {
                let bytes = frame.data_ref().map_or(0, Bytes::len);
                let Some(less) = left.checked_sub(bytes) else { return false };
                left = less;
            }
            true
        };
        timeout(REST_TIME, all).await.unwrap_or(false)
    }
}

impl hyper::body::Body for Received {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        let left = self.body.take().filter(|body| !body.is_end_stream());
        *self.rest.lock() = left;
    }
}
