//! A cancellation token for a node's startup, which may otherwise wait indefinitely for a ring to join.

use tokio::sync::watch;

/// A cancellation token.
#[derive(Clone, Debug)]
pub(crate) struct StartCancellation(watch::Receiver<bool>);

impl StartCancellation {
    /// The sender and the receiver of the signal.
    pub(super) fn new() -> (watch::Sender<bool>, Self) {
        let (sender, receiver) = watch::channel(false);
        (sender, Self(receiver))
    }

    /// A token that is never cancelled.
    pub(super) fn never() -> Self {
        Self::new().1
    }

    /// Whether the signal to stop has come.
    pub(super) fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the signal to stop.
    pub(super) async fn requested(&self) {
        if self.0.clone().wait_for(|is_requested| *is_requested).await.is_err() {
            // The sender is gone, so no signal can come.
            std::future::pending::<()>().await;
        }
    }
}
