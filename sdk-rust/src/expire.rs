//! Implements `expire`, which sets, shortens or removes a key's TTL. When replicas merge, the later of a version's two
//! expiry times wins. So a TTL can be extended in place (a *touch*), but shortening it requires a write.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dynamo::{
    layout::{ConflictRule, Level},
    operation::{Action, Basis, Sibling},
    token::{self, Undelete},
};
use futures_util::future::err;

use crate::{
    Bucket, Error, Found, IntoBytes, Lookup, Stored, Touch, deadline, expiry, request, submission::Started, types,
    update::pause_after,
};

impl Bucket {
    /// Makes a key expire `ttl` from now, or never for `None`, and returns whether the key has a value. It needs a
    /// majority of the key's owners at every consistency level.
    ///
    /// Extending or removing a TTL is a [`touch`](Bucket::touch). Setting or shortening one is a write:
    ///
    /// * In a strong bucket, and for a counter, set or map, concurrent writes keep their effect.
    /// * For other values, a concurrent put or delete still replaces the value. A key with siblings fails with
    ///   [`Error::Siblings`].
    pub async fn expire(&self, key: impl IntoBytes, ttl: Option<Duration>) -> Result<bool, Error> {
        self.start_expire(key.into_bytes(), ttl).await
    }

    /// Starts `expire` immediately, which fixes its position among the client's calls on the key.
    pub(crate) fn start_expire(&self, key: Bytes, ttl: Option<Duration>) -> Started<bool> {
        let (own, client) = (self.defaults().consistency, self.handle().shared.config.level);
        let is_each_quorum = own.is_each_quorum() || own.level.is_none() && client.is_each_quorum();
        // A weaker read could find a value that was already replaced or deleted.
        let bucket = if is_each_quorum { self.clone() } else { self.clone().level(Level::Quorum) };
        let until = deadline::after(self.defaults().timeout);
        match ttl {
            Some(Duration::ZERO) => {
                Box::pin(err(Error::invalid("ttl: must be above zero; nothing was sent. Use delete instead")))
            }
            Some(ttl) => bucket.read_then(key.clone(), true, until, move |bucket, before| async move {
                bucket.expire_after(key, before, ttl, until).await
            }),
            None => {
                let mut touch = bucket.execute(bucket.operation(key, expiry::touch(Duration::MAX)), until);
                touch.submit();
                Box::pin(Touch(touch))
            }
        }
    }

    async fn expire_after(&self, key: Bytes, before: Lookup, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let Some(before) = before.found() else { return Ok(false) };
        self.await_epoch(before.receipt().epoch, until).await?;
        if let Some(end) = before.expires_at() {
            // The nodes' clocks decide whether the new expiry is later.
            let Some(touched) = self.find(&key, expiry::touch(ttl), until).await? else { return Ok(false) };
            if touched.expires_at().is_none_or(|new_end| new_end > end) {
                return Ok(true);
            }
        }
        let rule = self.handle().shared.layout().bucket(self.name()).conflict_rule;
        if rule == ConflictRule::Strong {
            return self.rewrite_atomically(key, ttl, until).await;
        }
        let mut conflicts = 0;
        loop {
            match self.rewrite(&key, ttl, until).await {
                Err(Error::Conflict(_)) if Instant::now() < until => conflicts += 1,
                outcome => return outcome,
            }
            let pause = pause_after(conflicts);
            self.handle().shared.on_thread(0, move |_| tokio::time::sleep(pause)).await?;
        }
    }

    async fn rewrite_atomically(&self, key: Bytes, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let mut is_found = true;
        let put = |seen: Option<&Sibling>| {
            is_found = seen.is_some();
            let value = seen.ok_or_else(|| Error::invalid("the key has no value"))?.value.clone();
            Ok(Action::put(value, Basis::Local, request::ttl_ms(ttl)))
        };
        let written = self.replace(key, None, until, put).await;
        if is_found { written.map(|_| true) } else { Ok(false) }
    }

    /// Conflicts if a plain value has changed since it was read.
    async fn rewrite(&self, key: &Bytes, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let Some(found) = self.find(key, Action::Get { without_values: false }, until).await? else {
            return Ok(false);
        };
        if let Some(content) = found.content() {
            let update = types::action(content.kind(), [], Some(ttl))?;
            return self.write_ttl(key, update, until).await;
        }
        let condition = token::undelete(Undelete::Current, found.siblings()[0].clock);
        let put = Action::put(found.value()?.clone(), Basis::Context(condition), request::ttl_ms(ttl));
        self.write_ttl(key, put, until).await
    }

    async fn write_ttl(&self, key: &Bytes, action: Action, until: Instant) -> Result<bool, Error> {
        self.execute(self.operation(key.clone(), action), until).await.and_then(Stored::from_reply).map(|_| true)
    }

    async fn find(&self, key: &Bytes, action: Action, until: Instant) -> Result<Option<Found>, Error> {
        Lookup::from_reply(self.execute(self.operation(key.clone(), action), until).await?).map(Lookup::found)
    }
}
