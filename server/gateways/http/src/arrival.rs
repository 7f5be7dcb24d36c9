//! Decides whether an HTTP request has waited alone, so that the kernel's time of its [`Arrival`] applies to it.

use std::time::Instant;

use axum::http::{Version, header::CONTENT_LENGTH, request::Parts};

use wire::{Arrival, Arrivals, Socket};

/// Tolerance for optional white space when estimating a request's size. It is smaller than any request, so it can't
/// hide a second one.
const SLACK_BYTES: u64 = 16;

/// The best estimate for a request whose body has been read.
pub(super) fn estimate(arrivals: &Arrivals, socket: &Socket, head: &Parts, arrival: Arrival) -> Instant {
    let was_alone = arrival.earliest < arrival.latest
        && head.version < Version::HTTP_2
        && arrivals.read_bytes - arrival.offset <= request_bytes(head).saturating_add(SLACK_BYTES)
        && !socket.has_unread();
    if was_alone { arrival.latest } else { arrival.earliest }
}

/// The size of an HTTP/1.1 request, not counting a chunked body.
fn request_bytes(head: &Parts) -> u64 {
    let line = format!("{} {} HTTP/1.1\r\n\r\n", head.method, head.uri).len();
    let headers: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum();
    let body = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    body.unwrap_or(0).saturating_add((line + headers) as u64)
}
