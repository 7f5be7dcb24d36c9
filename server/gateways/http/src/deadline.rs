//! Rejects HTTP writes that are too late to apply, by the rules in [`lateness`](super::lateness). A client that has
//! given up on a write has probably written again through another node, and the late write would undo that.
//!
//! A late write gets status 408, or 504 if it may have been applied. It does not get a 503 or a closed connection,
//! because proxies retry the request after those.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::pin,
    sync::atomic::Ordering,
    task::Poll,
    time::{Duration, Instant, SystemTime},
};

use axum::http::{HeaderMap, HeaderName, Version, request::Parts};
use tokio::{task::yield_now, time::timeout};

use super::{
    lateness::{Late, Timing},
    problem::Problem,
    router::Connection,
};
use admin::format;
use server::process::clock::wall_ms;
use wire::Arrival;

const DEADLINE: HeaderName = HeaderName::from_static("quorate-deadline");

/// The time limits of a write request.
#[derive(Debug)]
pub(super) struct Deadline {
    timeout: Option<Duration>,
    absolute: Option<SystemTime>,
    /// How long the request waited while the node compared its clock with its peers'. This counts as a stall.
    held: Duration,
    /// When the request's last step began. An earlier stall was charged to that step, and is not charged to the next.
    step_began: Cell<Option<Instant>>,
    arrived: Instant,
}

impl Deadline {
    /// Computes the deadline of a request whose body has been read.
    pub(super) async fn of(connection: &Connection, head: &Parts, timeout: Option<Duration>) -> Result<Self, Problem> {
        let arrival = *head.extensions.get::<Arrival>().expect("the connection dates every request that may write");
        let absolute = absolute(&head.headers)?;
        let arrived = connection.socket.estimate_arrival(head, arrival);
        let mut held = Duration::ZERO;
        if absolute.is_some() {
            let began = Instant::now();
            connection.worker.clock_settled().await;
            held = began.elapsed();
        } else {
            connection.socket.wait_for_hang_up().await;
        }
        if head.version >= Version::HTTP_2 {
            // Hyper drops a request whose stream the client has reset, but checks that only while the request waits.
            yield_now().await;
        }
        Ok(Self { timeout, absolute, held, step_began: Cell::new(None), arrived })
    }

    /// When a step that starts now must end.
    pub(super) fn step_end(&self, connection: &Connection) -> Instant {
        let (mut timing, now) = (self.timing(connection), Instant::now());
        if let Some(last) = self.step_began.replace(Some(now)).filter(|_| timing.budget().is_ok()) {
            timing.stalled = connection.worker.longest_stall_since(last);
        }
        now + timing.budget().unwrap_or_default()
    }

    /// Refuses a late write that has not started.
    pub(super) fn check(&self, connection: &Connection) -> Result<(), Problem> {
        self.timing(connection).budget().map(drop).map_err(|late| refusal(connection, late, "nothing was done"))
    }

    /// Runs work that keeps to [`Deadline::step_end`], and cancels it if the client gives up.
    pub(super) async fn run<T>(
        &self,
        connection: &Connection,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        self.run_until(connection, |late| late == Late::Abandoned, work).await
    }

    /// Runs work that chooses its own steps, and cancels it as soon as it is late.
    pub(super) async fn run_steps<T>(
        &self,
        connection: &Connection,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let left = self.timing(connection).until_deadline.unwrap_or(Duration::MAX);
        let result = timeout(left, self.run_until(connection, |_| true, work)).await;
        result.unwrap_or_else(|_| Err(cancellation(Late::PastDeadline)))
    }

    async fn run_until<T>(
        &self,
        connection: &Connection,
        cancels: fn(Late) -> bool,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        self.check(connection)?;
        let mut work = pin!(work);
        let result = poll_fn(|context| match self.timing(connection).budget() {
            Err(late) if cancels(late) => Poll::Ready(Err(cancellation(late))),
            Ok(_) | Err(_) => work.as_mut().poll(context),
        });
        result.await.map_err(|problem| match self.timing(connection).budget() {
            Err(late) if problem.status().is_server_error() && !problem.maybe_applied() => {
                refusal(connection, late, problem.message())
            }
            Ok(_) | Err(_) => problem,
        })
    }

    fn timing(&self, connection: &Connection) -> Timing {
        let Connection { worker, socket, .. } = connection;
        Timing {
            timeout: self.timeout,
            until_deadline: self.absolute.map(|end| end.duration_since(cluster_time()).unwrap_or_default()),
            stalled: worker.longest_stall_since(self.arrived).max(self.held),
            is_closed: socket.is_read_closed(),
        }
    }
}

pub(super) fn cluster_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(wall_ms())
}

/// For a handler that reads its own body: refuses the request if its `Quorate-Deadline` has passed meanwhile.
pub(super) fn check_after_body(headers: &HeaderMap) -> Result<(), Problem> {
    if absolute(headers)?.is_some_and(|end| end <= cluster_time()) {
        let message = format!("{}; nothing was done", reason(Late::PastDeadline));
        return Err(Problem::new("request_timeout", message).retryable());
    }
    Ok(())
}

/// The earliest `Quorate-Deadline`. The client and each proxy may add one.
fn absolute(headers: &HeaderMap) -> Result<Option<SystemTime>, Problem> {
    let invalid = || {
        Problem::invalid(
            "Quorate-Deadline: expected seconds or milliseconds since 1970, a time such as 2030-01-31T12:00:00Z, or an \
             HTTP date; nothing was done",
        )
    };
    let mut times = Vec::new();
    for value in headers.get_all(DEADLINE) {
        let mut items = value.to_str().map_err(|_| invalid())?.split(',');
        while let Some(item) = items.next() {
            // An HTTP date has a comma after its weekday.
            let time = parse_time(item).or_else(|| parse_time(&format!("{item},{}", items.next()?)));
            times.push(time.ok_or_else(invalid)?);
        }
    }
    Ok(times.into_iter().min())
}

/// Also accepts the quotes and the `@` of structured fields (RFC 9651).
fn parse_time(text: &str) -> Option<SystemTime> {
    let text = text.trim().trim_matches('"').trim_start_matches('@');
    httpdate::parse_http_date(text).or_else(|_| format::parse_time(text)).ok()
}

fn refusal(connection: &Connection, late: Late, outcome: &str) -> Problem {
    connection.gateway.late_writes.fetch_add(1, Ordering::Relaxed);
    Problem::new("request_timeout", format!("{}; {outcome}", reason(late))).retryable()
}

fn cancellation(late: Late) -> Problem {
    Problem::new("timeout", format!("{}; it was canceled, but may have been applied", reason(late))).unknown()
}

fn reason(late: Late) -> &'static str {
    match late {
        Late::Stalled => "the request timed out while this node was stalled",
        Late::PastDeadline => "the request's Quorate-Deadline has passed, by the cluster's clock",
        Late::Abandoned => {
            "the client has closed its side of the connection without sending a Quorate-Deadline, so it may have given up"
        }
    }
}
