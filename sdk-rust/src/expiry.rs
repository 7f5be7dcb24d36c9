//! Extends the TTL of a value without rewriting it: `touch`, and reads with a sliding expiry.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use dynamo::operation::{Action, Address, Consistency};
use tokio::{task::spawn_local, time::timeout};

use crate::{
    Bucket, Error, Found, Get, IntoBytes, Lookup, Touch,
    handle::Handle,
    request::{self, Defaults, Request},
    submission::Started,
};

/// How long a read waits for its renewal, which then continues in the background. A renewal needs a majority of the owners,
/// and its retries during an outage must not stall reads that need fewer.
const RENEWAL_WAIT: Duration = Duration::from_millis(250);

impl Bucket {
    /// Extends a key's TTL to at least `ttl` from now, and returns whether the key has a value.
    ///
    /// It never shortens a TTL or gives one to a value that has none; [`expire`](Bucket::expire) does. It writes no new
    /// version, so contexts stay valid, and a concurrent delete or put always wins. It needs a majority of the
    /// key's owners at every consistency level.
    pub fn touch(&self, key: impl IntoBytes, ttl: Duration) -> Touch {
        Touch(self.checked_request(key, request::check_ttl(Some(ttl)).map(|()| touch(ttl))))
    }
}

impl Get {
    /// Performs the read with a sliding expiry: if less than half of `ttl` is left, the key is
    /// [touched](Bucket::touch). A renewal that fails does not fail the read.
    pub async fn renew(self, ttl: Duration) -> Result<Option<Found>, Error> {
        self.lookup_and_renew(ttl).await.map(Lookup::found)
    }

    /// Like [`Get::renew`], with the result of [`Get::lookup`].
    pub async fn lookup_and_renew(self, ttl: Duration) -> Result<Lookup, Error> {
        self.start_renewing(ttl).await
    }

    /// Starts a read with a sliding expiry. Later writes of the key wait for the renewal, which could otherwise extend
    /// the TTL of their values.
    pub(crate) fn start_renewing(mut self, ttl: Duration) -> Started<Lookup> {
        if let Err(error) = request::check_ttl(Some(ttl)) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let Some((handle, defaults, address)) = self.0.source() else { return Box::pin(self.lookup()) };
        let (shared, guard) = (Arc::clone(&handle.shared), self.0.submit_holding(false));
        let call = async move { Ok(renew(self.lookup().await?, handle, defaults, address, ttl).await) };
        Box::pin(shared.run_guarded(guard, call))
    }
}

pub(crate) fn touch(ttl: Duration) -> Action {
    Action::touch(request::ttl_ms(ttl))
}

/// Extends the TTL of the value that a read found, if a renewal is due. It runs on an I/O thread.
async fn renew(mut lookup: Lookup, handle: Arc<Handle>, defaults: Defaults, address: Address, ttl: Duration) -> Lookup {
    let Lookup::Found(found) = &mut lookup else { return lookup };
    let now = SystemTime::UNIX_EPOCH + handle.shared.config.clock.latest();
    let left = found.expires_at().map(|end| end.duration_since(now).unwrap_or_default());
    if left.is_none_or(|left| left > ttl / 2) {
        return lookup;
    }
    let consistency = Some(defaults.consistency).filter(Consistency::is_each_quorum).unwrap_or_default();
    let renewal = Request::new(handle, Defaults { consistency, is_unordered: true, ..defaults }, address, touch(ttl));
    let wait = RENEWAL_WAIT.min(defaults.timeout);
    if let Ok(Ok(Ok(reply))) = timeout(wait, spawn_local(renewal)).await
        && let Ok(touched) = Lookup::from_reply(reply)
    {
        found.extend_like(touched.siblings());
    }
    lookup
}
