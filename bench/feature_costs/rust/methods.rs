//! The operations of `operations.py` in the Rust client.

use std::{fmt::Debug, future::ready, time::Duration};

use futures_util::{StreamExt, TryStreamExt};
use quorate::{Bucket, Bytes, Client, FeedEvent, Found, Level, Scanned, Session};

use crate::{Job, Order, Outcome, Reply};

const HOUR: Duration = Duration::from_hours(1);

pub(crate) struct Methods<'a> {
    db: &'a Client,
    job: &'a Job,
    bucket: Bucket,
    value: Bytes,
    order: Option<Order>,
}

impl<'a> Methods<'a> {
    pub(crate) fn new(db: &'a Client, job: &'a Job, order: Option<Order>) -> Self {
        let bucket = match job.handle.as_str() {
            "session" => db.bucket(&job.bucket).level(Level::One).session(&Session::new()),
            "stale" => db.bucket(&job.bucket).max_staleness(Duration::from_mins(1)),
            _ => db.bucket(&job.bucket),
        };
        Self { db, job, bucket, value: job.value.clone().into(), order }
    }

    pub(crate) async fn call(&self, key: &str) -> Outcome<Reply> {
        let Self { db, job, bucket, value, order } = self;
        let Job { name, items, changed, token, .. } = job;
        let number = job.number;
        match (job.operation.as_str(), order) {
            ("get", Some(_)) => reply(bucket.json::<Order>().get_value(key).await?),
            ("put", Some(order)) => done(bucket.json().put(key, order).await?),
            ("get", _) => reply(value_of(bucket.get(key).await?)),
            ("exists", _) => reply(bucket.exists(key).await?),
            ("put", _) => done(bucket.put(key, value).await?),
            ("put_with_ttl", _) => done(bucket.put(key, value).ttl(HOUR).await?),
            ("put_in_bucket", _) => done(db.bucket(key).put(name, value).await?),
            ("put_then_get", _) => {
                bucket.put(key, value).await?;
                reply(value_of(bucket.get(key).await?))
            }
            ("delete", _) => done(bucket.delete(key).await?),
            ("touch", _) => reply(bucket.touch(key, 2 * HOUR).await?),
            ("expire", _) => reply(bucket.expire(key, Some(HOUR / 6)).await?),
            ("get_and_renew", _) => reply(value_of(bucket.get(key).renew(24 * HOUR).await?)),
            ("update", _) => done(bucket.update(key, |_| changed).await?),
            ("put_if_absent", _) => done(bucket.put(key, value).if_absent().await?),
            ("compare_and_set", _) => done(bucket.compare_and_set(key, value, changed).await?),
            ("increment", _) => reply(bucket.increment(key, number).await?),
            ("lock", _) => {
                let lock = bucket.lock(key, Duration::from_secs(30)).await?;
                let was_held = lock.is_held();
                lock.release().await?;
                reply(was_held)
            }
            ("get_many", _) => reply(Vec::from_iter(bucket.get_many(items).await?.into_iter().map(value_of))),
            ("put_many", _) => done(bucket.put_many(items.iter().map(|item| (item, value))).await?),
            ("delete_many", _) => done(bucket.delete_many(items).await?),
            ("scan", _) => all(bucket.scan().prefix(&job.prefix).map_ok(|item| item.key)).await,
            ("scan_values", _) => all(bucket.scan().values().map_ok(|item| value_of(item.found))).await,
            ("empty_bucket", _) => reply(db.empty_bucket(&job.bucket).await?),
            ("counter_add", _) => done(bucket.counter(name).add(number).await?),
            ("counter_add_once", _) => done(bucket.counter(name).add(number).idempotency_key(key).await?),
            ("counter_get", _) => reply(bucket.counter(name).get().await?),
            ("set_add", _) => done(bucket.set(name).add(items).await?),
            ("set_add_and_remove", _) => {
                bucket.set(name).add([key]).await?;
                done(bucket.set(name).remove([key]).await?)
            }
            ("set_get", _) => reply(bucket.set(name).get().await?),
            ("map_put", _) => done(bucket.map(name).put(key, changed).await?),
            ("map_increment", _) => done(bucket.map(name).increment(key, number).await?),
            ("map_get", _) => reply(bucket.map(name).get().await?),
            ("group_put", _) => done(bucket.group(name).put(key, value).await?),
            ("group_page", _) => reply(values_of(bucket.group(name).list().values().await?.items)),
            ("group_read", _) => {
                let (mut pages, mut next) = (Vec::new(), Some(String::new()));
                while let Some(after) = next {
                    let page = bucket.group(name).list().values().limit(1000).after(&after).await?;
                    pages.push(values_of(page.items));
                    next = page.next;
                }
                reply(pages)
            }
            ("group_count", _) => reply(bucket.group(name).count().await?),
            ("group_trim", _) => reply(bucket.group(name).trim(10).await?),
            ("ranking_add", _) => done(bucket.ranking(name).add(key, number).await?),
            ("ranking_score", _) => reply(bucket.ranking(name).score(key).await?),
            ("ranking_rank", _) => reply(bucket.ranking(name).rank(key).await?),
            ("ranking_top", _) => reply(bucket.ranking(name).top(10).await?.entries),
            ("ranking_around", _) => reply(bucket.ranking(name).around(key, 5).await?.entries),
            ("watch", _) => all(bucket.watch().since(token).take(number as usize).map_ok(|change| change.value)).await,
            ("feed", _) => {
                let events = bucket.changes().since(token);
                let backlog = events.try_take_while(|event| ready(Ok(!matches!(event, FeedEvent::CaughtUp))));
                all(backlog.map_ok(|event| if let FeedEvent::Change(it) = event { value_of(it.found) } else { None }))
                    .await
            }
            (unknown, _) => Err(format!("no method is called {unknown}").into()),
        }
    }
}

fn reply(result: impl Debug + 'static) -> Outcome<Reply> {
    Ok(Box::new(result))
}

/// For a write, which a later step checks.
fn done<T>(_result: T) -> Outcome<Reply> {
    reply(())
}

async fn all<T: Debug + 'static>(stream: impl TryStreamExt<Ok = T, Error = quorate::Error>) -> Outcome<Reply> {
    reply(stream.try_collect::<Vec<T>>().await?)
}

/// A key with siblings counts as missing, which fails the check.
fn value_of(found: Option<Found>) -> Option<Bytes> {
    found?.into_value().ok()
}

fn values_of(items: Vec<Scanned>) -> Vec<Option<Bytes>> {
    items.into_iter().map(|item| value_of(item.found)).collect()
}
