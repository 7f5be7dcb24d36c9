//! Sets, shortens or removes a TTL. Replicas keep the later of two expiries of a version, so only a later expiry can be
//! a touch. An earlier one needs a new version.

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use dynamo::{
    layout::{ConflictRule, Level},
    operation::{Action, Basis, Sibling},
};

use crate::{Bucket, Error, Found, IntoBytes, Lookup, Stored, deadline, expiry, request, types};

impl Bucket {
    /// Makes a key expire `ttl` from now, or never for `None`, and returns whether the key has a value. It needs a
    /// majority of the key's owners at every consistency level.
    ///
    /// Extending or removing a TTL is a [`touch`](Bucket::touch). Setting or shortening one writes a new version:
    ///
    /// * In a strong bucket, and for a counter, set or map, concurrent writes keep their effect.
    /// * In a bucket with siblings, a plain value is put again with its context. Until it expires, it is a sibling of a
    ///   concurrent put, and survives a concurrent delete. A key with siblings fails with [`Error::Siblings`].
    /// * A last-writer-wins bucket refuses it, because the old value could replace a concurrent put.
    pub async fn expire(&self, key: impl IntoBytes, ttl: Option<Duration>) -> Result<bool, Error> {
        let (own, client) = (self.defaults().consistency, self.handle().shared.config.level);
        let is_each_quorum = own.is_each_quorum() || own.level.is_none() && client.is_each_quorum();
        // A weaker read could find a value that was already replaced or deleted.
        let bucket = if is_each_quorum { self.clone() } else { self.clone().level(Level::Quorum) };
        let (key, until) = (key.into_bytes(), deadline::after(self.defaults().timeout));
        match ttl {
            Some(Duration::ZERO) => {
                Err(Error::invalid("ttl: must be above zero; nothing was sent. Use delete instead"))
            }
            Some(ttl) => bucket.expire_after(key, ttl, until).await,
            None => Ok(bucket.find(&key, expiry::touch(Duration::MAX), until).await?.is_some()),
        }
    }

    async fn expire_after(&self, key: Bytes, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let Some(before) = self.find(&key, Action::Get { without_values: true }, until).await? else {
            return Ok(false);
        };
        self.await_epoch(before.receipt().epoch, until).await?;
        if let Some(end) = before.expires_at() {
            // The nodes' clocks decide whether the new expiry is later.
            let Some(touched) = self.find(&key, expiry::touch(ttl), until).await? else { return Ok(false) };
            if touched.expires_at().is_none_or(|new_end| new_end > end) {
                return Ok(true);
            }
        }
        let left = before.expires_at().map(|end| end.duration_since(SystemTime::now()).unwrap_or_default());
        let rule = self.handle().shared.layout().bucket(self.name()).conflict_rule;
        match rule {
            ConflictRule::Strong => self.rewrite_atomically(key, ttl, until).await,
            ConflictRule::Siblings => self.rewrite(key, ttl, until).await,
            ConflictRule::LastWriterWins if left.is_some_and(|left| left <= ttl) => Ok(true),
            ConflictRule::LastWriterWins => Err(Error::invalid(
                "in a last-writer-wins bucket, expire can only extend or remove a TTL, because rewriting the value \
                 could replace a concurrent put; nothing was written. Put the value with a TTL",
            )),
        }
    }

    async fn rewrite_atomically(&self, key: Bytes, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let mut is_found = true;
        let put = |seen: Option<&Sibling>| {
            is_found = seen.is_some();
            let value = seen.ok_or_else(|| Error::invalid("the key has no value"))?.value.clone();
            Ok(Action::put(value, Basis::Local, request::ttl_ms(ttl)))
        };
        let written = self.replace(key, until, put).await;
        if is_found { written.map(|_| true) } else { Ok(false) }
    }

    async fn rewrite(&self, key: Bytes, ttl: Duration, until: Instant) -> Result<bool, Error> {
        let Some(found) = self.find(&key, Action::Get { without_values: false }, until).await? else {
            return Ok(false);
        };
        let mut write = match found.content() {
            Some(content) => types::action(content.kind(), [], Some(ttl))?,
            None => Action::put(found.value()?.clone(), Basis::Local, request::ttl_ms(ttl)),
        };
        request::set_context(&mut write, found.context().clone())?;
        self.carry_out(self.operation(key, write), until).await.and_then(Stored::from_reply).map(|_| true)
    }

    async fn find(&self, key: &Bytes, action: Action, until: Instant) -> Result<Option<Found>, Error> {
        Lookup::from_reply(self.carry_out(self.operation(key.clone(), action), until).await?).map(Lookup::found)
    }
}
