//! A connection's writer task, which sends as many queued messages as possible in each system call.
//!
//! After the first message is queued, it yields for one turn of the event loop, so that messages from other ready tasks
//! join the same write. With many calls in flight, this halves the cost per call, and it does not delay a lone message.

use std::future::poll_fn;
use std::io::{ErrorKind, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

use crate::close_reason::CloseReason;
use crate::connection_state::ConnectionState;
use crate::outgoing::SLICES;

/// The bytes that a peer must read in each stall period to count as reading. Otherwise it could tie up megabytes
/// indefinitely by reading an occasional byte.
const FAIR_PROGRESS_BYTES: u64 = 64 * 1024;

/// How long the writer keeps trying to send queued bytes after the connection has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    /// Each of this thread's writers holds a clone while it has unsent bytes.
    static UNSENT: Rc<()> = Rc::new(());
}

/// Waits up to a second until this thread's connections have sent what they queued. Dropping the runtime discards it.
pub async fn flush_all() {
    let flushed = async {
        // A reply takes a few turns of the event loop to reach its queue, so this sleeps at least once.
        while sleep(Duration::from_millis(2)).map(|()| UNSENT.with(Rc::strong_count) > 1).await {}
    };
    let _ = timeout(CLOSE_TIMEOUT, flushed).await;
}

/// Writes until the connection has closed and its queue is empty or can't be delivered. A failed write closes the
/// connection.
pub(crate) async fn run<W: AsyncWrite + Unpin>(mut stream: W, link: Rc<ConnectionState>) {
    if let Err(reason) = write_until_closed(&mut stream, &link).await {
        link.end(reason);
    }
    // Dropped before [`ConnectionState::set_writer_stopped`]: a task that waits for that may rely on the socket being
    // closed for writing.
    drop(stream);
    link.set_writer_stopped();
}

async fn write_until_closed<W: AsyncWrite + Unpin>(stream: &mut W, link: &ConnectionState) -> Result<(), CloseReason> {
    let mut progress = Progress::default();
    while poll_fn(|context| poll_work(link, context)).await {
        let _unsent = UNSENT.with(Rc::clone);
        tokio::task::yield_now().await;
        poll_fn(|context| poll_write_queue(stream, link, &mut progress, context)).await?;
    }
    match timeout(CLOSE_TIMEOUT, stream.shutdown()).await {
        Ok(Ok(())) | Err(_) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
    }
}

/// True when there is something to write, false when nothing will come any more.
fn poll_work(link: &ConnectionState, context: &mut Context<'_>) -> Poll<bool> {
    if !link.outgoing.borrow().is_empty() {
        return Poll::Ready(true);
    }
    if link.has_shut_down() || link.reason().is_some_and(|reason| !reason.lets_queue_drain()) {
        return Poll::Ready(false);
    }
    link.park_writer(context.waker());
    Poll::Pending
}

fn poll_write_queue<W: AsyncWrite + Unpin>(
    stream: &mut W,
    link: &ConnectionState,
    progress: &mut Progress,
    context: &mut Context<'_>,
) -> Poll<Result<(), CloseReason>> {
    loop {
        if link.outgoing.borrow().is_empty() {
            // An encrypted stream keeps what the socket did not take.
            match Pin::new(&mut *stream).poll_flush(context) {
                Poll::Ready(Ok(())) => {
                    progress.timer = None;
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                Poll::Pending => {
                    link.park_writer(context.waker());
                    return progress.poll_stall(link, context).map(Err);
                }
            }
        }
        match poll_write_once(stream, link, context) {
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(std::io::Error::from(ErrorKind::WriteZero).into())),
            Poll::Ready(Ok(bytes)) => {
                link.outgoing.borrow_mut().advance(bytes);
                link.on_written(bytes);
            }
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::Interrupted => {}
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
            Poll::Pending => {
                // The end of the connection empties the queue, and must be noticed while the socket is full.
                link.park_writer(context.waker());
                return progress.poll_stall(link, context).map(Err);
            }
        }
    }
}

fn poll_write_once<W: AsyncWrite + Unpin>(
    stream: &mut W,
    link: &ConnectionState,
    context: &mut Context<'_>,
) -> Poll<std::io::Result<usize>> {
    let outgoing = link.outgoing.borrow();
    let mut slices = [IoSlice::new(&[]); SLICES];
    let used = outgoing.gather(&mut slices);
    match &slices[..used] {
        [slice] => Pin::new(stream).poll_write(context, slice),
        slices => Pin::new(stream).poll_write_vectored(context, slices),
    }
}

/// Checks that the peer keeps reading while the socket is full.
#[derive(Default)]
struct Progress {
    timer: Option<Pin<Box<Sleep>>>,
    /// The count of sent bytes that must be reached when the timer ends.
    target_bytes: u64,
    /// The timer is the last one.
    is_closing_timer: bool,
}

impl Progress {
    /// Called whenever the socket takes no more. Ready when the peer has taken too little since the first such moment.
    fn poll_stall(&mut self, link: &ConnectionState, context: &mut Context<'_>) -> Poll<CloseReason> {
        let period = if link.has_shut_down() { CLOSE_TIMEOUT } else { link.limits.outgoing_stall };
        let sent_bytes = link.traffic.sent_bytes.get();
        let share_bytes = FAIR_PROGRESS_BYTES.min(link.outgoing.borrow().queued_bytes() as u64).max(1);
        let mut timer = match self.timer.take() {
            Some(timer) if self.is_closing_timer == link.has_shut_down() => timer,
            Some(_) | None => {
                self.is_closing_timer = link.has_shut_down();
                self.target_bytes = sent_bytes + share_bytes;
                Box::pin(sleep_until(Instant::now() + period))
            }
        };
        while pin!(&mut timer).poll(context).is_ready() {
            if sent_bytes < self.target_bytes {
                return Poll::Ready(CloseReason::OutgoingStalled { limit: period });
            }
            self.target_bytes = sent_bytes + share_bytes;
            timer.as_mut().reset(Instant::now() + period);
        }
        self.timer = Some(timer);
        Poll::Pending
    }
}
