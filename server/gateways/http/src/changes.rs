//! The routes that stream the changes of a bucket or group as JSON lines. `/v1/buckets/BUCKET/changes` serves a watch,
//! which reports writes as they happen, and `/v1/buckets/BUCKET/feed` serves the durable change feed. The last line
//! gives the position to resume from; a response without it was truncated.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{Response, StatusCode, Version},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{
    call::Call,
    parameters::{Parameters, Scope},
    problem::Problem,
    streaming::{error_line, lines_response},
};
use admin::{
    client::{ClusterConnection, Error, Marker, Watch},
    kv::{FeedEvent, change_as_json, feed_lines},
};

/// How long a request waits for changes by default. Proxies close connections that are idle for longer.
const WAIT: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// Maximum length of a feed's resume token. It leaves 4 KiB for the rest of a URL, or of the HTTP/2 headers.
const TOKEN_BYTES_MAX: usize = 60 << 10;
const HTTP2_TOKEN_BYTES_MAX: usize = 12 << 10;

/// The state of a watch request in progress.
struct WatchState {
    watch: Watch,
    until: Instant,
    left: usize,
    /// True while a resync (a restart after missed changes) is listing all keys. Neither the limit nor the timeout
    /// interrupts it, because the next request would start it over.
    is_listing: bool,
    /// Becomes true when the node shuts down.
    stopped: watch::Receiver<bool>,
    /// Keeps the client from counting as idle.
    _session: Arc<ClusterConnection>,
}

pub(super) async fn watch(call: Call) -> Result<Response<Body>, Problem> {
    let parameters = call.parameters(&["prefix", "since", "resync", "limit", "timeout", "segment"])?;
    let scope = Scope::routed(&call.head.uri)?;
    let name = scope.bucket()?;
    let session = call.session().await?;
    let since = parameters.since.unwrap_or_default();
    let bucket = session.whole_bucket(&name);
    let watch = scope.group().map_or_else(|| bucket.watch(), |group| bucket.group(group).watch());
    let mut watch = watch.prefix(parameters.prefix).segment(parameters.segment).since(&since).resync(parameters.resync);
    // An error before the first change is reported in the HTTP status.
    watch.start().await.map_err(refusal)?;
    let until = Instant::now() + parameters.timeout.unwrap_or(WAIT).min(WAIT_MAX);
    let (left, stopped) = (parameters.limit.unwrap_or(usize::MAX), call.gateway.stopped.clone());
    let lines = lines(WatchState { watch, until, left, is_listing: false, stopped, _session: session });
    Ok(lines_response(Body::from_stream(lines.map(|line| Ok::<_, Infallible>(Bytes::from(line))))))
}

pub(super) async fn feed(call: Call) -> Result<Response<Body>, Problem> {
    let Parameters { since, existing, follow, timeout, segment, .. } =
        call.parameters(&["since", "existing", "follow", "timeout", "segment"])?;
    let name = Scope::routed(&call.head.uri)?.bucket()?;
    let session = call.session().await?;
    let feed = session.whole_bucket(&name).changes().segment(segment);
    let mut feed = feed.since(&since.unwrap_or_default()).existing(existing.unwrap_or(true));
    feed.start().await.map_err(refusal)?;
    let until = Instant::now() + timeout.unwrap_or(WAIT).min(WAIT_MAX);
    let version = call.head.version;
    // The session keeps the client from counting as idle.
    let chunks = stream::unfold(Some((feed, call.gateway.stopped.clone(), session)), move |open| async move {
        let (mut feed, mut stopped, session) = open?;
        let batch = tokio::select! {
            batch = timeout_at(until, feed.next_batch()) => batch.unwrap_or(Ok(Vec::new())),
            _ = stopped.wait_for(|is_stopped| *is_stopped) => Ok(Vec::new()),
        };
        let events = match batch {
            Ok(events) => events,
            Err(error) => return Some((error_line(&Problem::of(&error)), None)),
        };
        if let Err(problem) = check_token_size(feed.token().len(), version) {
            return Some((error_line(&problem), None));
        }
        let lines = feed_lines(&events, &feed.token());
        Some(match events.last() {
            Some(last) if follow || *last != FeedEvent::CaughtUp => (lines, Some((feed, stopped, session))),
            _ => (format!("{lines}{}\n", json!({"next": feed.token()})), None),
        })
    });
    Ok(lines_response(Body::from_stream(chunks.map(|lines| Ok::<_, Infallible>(Bytes::from(lines))))))
}

/// Refuses to hand out a token that the caller could not send back.
fn check_token_size(bytes: usize, version: Version) -> Result<(), Problem> {
    if bytes <= if version == Version::HTTP_2 { HTTP2_TOKEN_BYTES_MAX } else { TOKEN_BYTES_MAX } {
        return Ok(());
    }
    Err(Problem::invalid(format!(
        "the feed reads so many nodes that its token has {bytes} bytes, but a request can carry {TOKEN_BYTES_MAX} with \
         HTTP/1.1 and {HTTP2_TOKEN_BYTES_MAX} with HTTP/2. Divide the bucket into more parts with `segment`, or continue \
         from your last token with a client library"
    )))
}

fn refusal(error: Error) -> Problem {
    match error.code() {
        // The token is of another cluster, and will never work.
        "wrong_cluster" => Problem::of(&error).with_status(StatusCode::GONE),
        _ => Problem::of(&error),
    }
}

fn lines(watching: WatchState) -> impl Stream<Item = String> + Send {
    stream::unfold(Some(watching), |watching| async {
        let mut watching = watching?;
        // The token moves on when everything that came together was returned, and the next request must not begin again.
        let next = match watching.left {
            _ if watching.watch.has_more() => watching.watch.next().await,
            _ if watching.is_listing => tokio::select! {
                next = watching.watch.next() => next,
                _ = watching.stopped.wait_for(|is_stopped| *is_stopped) => None,
            },
            0 => None,
            _ => tokio::select! {
                next = timeout_at(watching.until, watching.watch.next()) => next.ok().flatten(),
                _ = watching.stopped.wait_for(|is_stopped| *is_stopped) => None,
            },
        };
        let token = watching.watch.token();
        match next {
            Some(Ok(change)) => {
                watching.is_listing = change.marker.map_or(watching.is_listing, |marker| marker == Marker::Reset);
                watching.left = watching.left.saturating_sub(1);
                Some((format!("{}\n", change_as_json(&change, &token)), Some(watching)))
            }
            Some(Err(error)) => Some((error_line(&Problem::of(&error)), None)),
            None => Some((format!("{}\n", json!({"next": token})), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;

    use super::{TOKEN_BYTES_MAX, Version, check_token_size};

    #[test]
    fn a_feed_token_fits_in_a_request_or_is_refused_with_advice() {
        let url = format!("/v1/buckets/{}/feed?since={}", "b".repeat(255), "t".repeat(TOKEN_BYTES_MAX));
        assert!(url.parse::<Uri>().is_ok() && check_token_size(TOKEN_BYTES_MAX, Version::HTTP_11).is_ok());
        for (bytes, version) in [(64 << 10, Version::HTTP_11), (16 << 10, Version::HTTP_2)] {
            assert!(check_token_size(bytes, version).is_err_and(|problem| problem.message().contains("`segment`")));
        }
    }
}
