//! Executes the scenario steps that call the client: maps each step to a method and its options.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use quorate::{Bucket, Client, Context, Error, FeedEvent, Level, Scan, Segment, Session};
use serde_json::{Value, json};

use super::{Scenario, pattern::bytes, results};

const OPTIONS: [&str; 5] = ["level", "r", "w", "n", "timeout_ms"];

/// Makes a read atomic; writes have no such option.
macro_rules! atomic {
    (r, $request:ident) => {
        $request = $request.atomic()
    };
    (w, $request:ident) => {};
}

/// Makes a write wait for every region; for reads the level means `quorum`.
macro_rules! each_quorum {
    (r, $request:ident) => {
        $request.level(quorate::Level::Quorum)
    };
    (w, $request:ident) => {
        $request.each_quorum()
    };
}

/// Applies a step's options to a request; `$replicas` is `r` for reads and `w` for writes.
macro_rules! with_options {
    ($request:expr, $step:expr, $replicas:ident) => {{
        let (mut request, step): (_, &Value) = ($request, $step);
        if step["level"] == "atomic" {
            atomic!($replicas, request);
        } else if step["level"] == "each_quorum" {
            request = each_quorum!($replicas, request);
        } else if let Some(level) = level(step)? {
            request = request.level(level);
        }
        if let Some(replicas) = step[stringify!($replicas)].as_u64() {
            request = request.$replicas(replicas as u8);
        }
        if let Some(replicas) = step["n"].as_u64() {
            request = request.n(replicas as u8);
        }
        if let Some(timeout) = milliseconds(step, "timeout_ms") {
            request = request.timeout(timeout);
        }
        request
    }};
}

/// The result of a call, or why its step is invalid.
pub(super) type Called = Result<Result<Value, Error>, String>;

pub(super) async fn connect(settings: &Value, endpoints: &str) -> Result<Result<Client, Error>, String> {
    let mut builder = match settings["url"].as_str() {
        Some(url) => Client::builder().url(&url.replace("{endpoints}", endpoints)),
        None => Client::builder().endpoints(settings["endpoints"].as_str().unwrap_or(endpoints)),
    };
    for (name, value) in settings.as_object().into_iter().flatten() {
        let number = value.as_u64().unwrap_or_default();
        let time = Duration::from_millis(number);
        builder = match name.as_str() {
            "endpoints" | "url" | "lazy" => builder,
            "timeout_ms" => builder.timeout(time),
            "attempt_timeout_ms" => builder.attempt_timeout(time),
            "connect_timeout_ms" => builder.connect_timeout(time),
            "idle_timeout_ms" => builder.idle_timeout(time),
            "max_nodes" => builder.max_nodes(number as usize),
            "failover_quorum" => builder.failover_quorum(value == true),
            "attempts" => builder.attempts(number as u32),
            "background" => builder.background(value.as_bool().unwrap_or_default()),
            "fail_fast" => builder.fail_fast(value.as_bool().unwrap_or_default()),
            "in_flight" => builder.in_flight(number as usize),
            "waiting" => builder.waiting(number as usize),
            "level" => level(settings)?.into_iter().fold(builder, quorate::Builder::level),
            "zone" => builder.zone(value.as_str().unwrap_or_default()),
            unknown => return Err(format!("no setting is called {unknown}")),
        };
    }
    Ok(if settings["lazy"] == true { builder.lazy() } else { builder.connect().await })
}

impl Scenario<'_> {
    pub(super) async fn call(&self, name: &str, step: &Value) -> Called {
        if name == "context" {
            return self.parse_context(step);
        }
        if name == "session" {
            return self.resume_session(step);
        }
        let client = match self.client(step).await? {
            Ok(client) => client,
            Err(error) => return Ok(Err(error)),
        };
        let bucket = client.bucket(step["bucket"].as_str().unwrap_or(&self.bucket));
        let bucket = step["session"].as_str().into_iter().fold(bucket, |it, name| it.session(&self.session(name)));
        let bucket = milliseconds(step, "max_staleness_ms").into_iter().fold(bucket, Bucket::max_staleness);
        let group = step.get("group").map(bytes).transpose()?;
        let bucket = group.into_iter().fold(bucket, |bucket, group| bucket.group(group).into());
        match name {
            "put" | "get_value" if step.get("codec").is_some() => self.with_codec(name, step, &client, &bucket).await,
            "counter" | "set" | "map" => self.data_type(name, step, &client, &bucket).await,
            "count" | "trim" | "clear" => self.whole_group(name, step, &bucket).await,
            "ranking" => self.ranking(step, &client, &bucket).await,
            "touch" => self.touch(step, &bucket).await,
            "expire" => self.expire(step, &bucket).await,
            "list" | "iterate" => self.list(name, step, &bucket).await,
            "index" => self.index(step, &bucket).await,
            "indexes" => self.indexes(step, &bucket).await,
            "drop_index" => self.drop_index(step, &bucket).await,
            "ensure_bucket" | "buckets" | "empty_bucket" | "drop_bucket" => {
                self.manage(name, step, &client, &bucket).await
            }
            "get" | "lookup" | "exists" | "explain" => self.read(name, step, &client, &bucket).await,
            "put" | "delete" | "update" => self.write(name, step, &client, &bucket).await,
            "increment" | "compare_and_set" => self.change(name, step, &client, &bucket).await,
            "transaction" => self.transaction(step, &client).await,
            "lock" => self.lock(step, &bucket).await,
            "renew" | "release" | "wait_lost" => self.change_lock(name, step).await,
            "get_many" | "put_many" | "delete_many" => self.many(name, step, &client, &bucket).await,
            "watch" | "watch_all" => self.watch(name, step, &client, &bucket).await,
            "feed" => self.feed(step, &bucket).await,
            "changes" => self.changes(step).await,
            "scan" | "scan_all" => self.scan(name, step, &client, &bucket).await,
            "connect" | "ring" | "stats" | "ping" | "close" => self.about(name, step, &client).await,
            unknown => Err(format!("no step is called {unknown}")),
        }
    }

    /// Goes on with a session by its token, or by a text.
    fn resume_session(&self, step: &Value) -> Called {
        self.check_fields(step, &["of", "text"])?;
        let token = match step["of"].as_str() {
            Some(name) => self.session(name).token(),
            None => step["text"].as_str().ok_or("text is a text")?.to_owned(),
        };
        Ok(Session::from_token(&token).map(|session| {
            let name = step["save"].as_str().unwrap_or_default().to_owned();
            self.sessions.lock().unwrap().insert(name, session);
            json!({ "is": "session", "short": token.len() < 100 })
        }))
    }

    async fn read(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "single", "renew_ms"])?;
        let (key, layout) = (bytes(&step["key"])?, client.ring());
        let found = match name {
            "exists" => {
                let exists = with_options!(bucket.exists(key), step, r).await;
                return Ok(exists.map(|exists| json!({ "is": "exists", "exists": exists })));
            }
            "explain" => return Ok(bucket.explain(key).await.map(|it| results::explanation(&it))),
            "lookup" => {
                let looked_up = with_options!(bucket.get(key), step, r).lookup().await;
                if let Ok(lookup) = &looked_up {
                    self.save(step, Some(lookup.context()))?;
                }
                return Ok(looked_up.map(|lookup| results::lookup(&lookup, &layout)));
            }
            _ => match (with_options!(bucket.get(key), step, r), milliseconds(step, "renew_ms")) {
                (get, Some(ttl)) => get.renew(ttl).await,
                (get, None) => get.await,
            },
        };
        match found {
            Ok(Some(found)) => {
                self.save(step, Some(found.context()))?;
                let value = found.value().map(|value| json!({ "is": "value", "value": super::pattern::show(value) }));
                Ok(if step["single"] == true { value } else { Ok(results::found(&found, &layout)) })
            }
            Ok(None) => Ok(Ok(json!({ "is": "absent" }))),
            Err(error) => Ok(Err(error)),
        }
    }

    async fn write(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "value", "context", "ttl_ms", "expires_at_ms", "add", "action"])?;
        let key = bytes(&step["key"])?;
        let context = step["context"].as_str().map(|name| self.context(name)).transpose()?;
        let mut values = None;
        let stored = match name {
            "put" => {
                let mut put = with_options!(bucket.put(key, bytes(&step["value"])?), step, w);
                if let Some(context) = context {
                    put = put.context(context);
                }
                if let Some(ttl) = milliseconds(step, "ttl_ms") {
                    put = put.ttl(ttl);
                }
                if let Some(since_1970) = milliseconds(step, "expires_at_ms") {
                    put = put.expires_at(std::time::UNIX_EPOCH + since_1970);
                }
                put.await
            }
            "delete" => {
                let delete = with_options!(bucket.delete(key), step, w);
                match context {
                    Some(context) => delete.context(context).await,
                    None => delete.await,
                }
            }
            _ => {
                let merge = |values: &[quorate::Bytes]| match (step["add"].as_str(), step["action"].as_str()) {
                    (Some(added), _) => quorate::Merged::Value(union(values, added).into()),
                    (None, Some("delete")) => quorate::Merged::Delete,
                    (None, _) => quorate::Merged::Unchanged,
                };
                let updated = self.with_defaults(bucket, step)?.update_with(key, merge).await;
                values = updated
                    .as_ref()
                    .ok()
                    .map(|it| it.values.iter().map(|value| super::pattern::show(value)).collect::<Value>());
                updated.map(|it| it.stored)
            }
        };
        if let Ok(stored) = &stored {
            self.save(step, stored.context.as_ref())?;
        }
        let mut result = stored.map(|stored| results::stored(&stored, &client.ring()));
        if let (Ok(result), Some(values)) = (&mut result, values) {
            result["values"] = values;
        }
        Ok(result)
    }

    async fn change(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "by", "minimum", "maximum", "ttl_ms", "idempotency_key", "expected", "value"])?;
        let key = bytes(&step["key"])?;
        if name == "increment" {
            let by = step["by"].as_i64().unwrap_or(1);
            let range = step["minimum"].as_i64().unwrap_or(i64::MIN)..=step["maximum"].as_i64().unwrap_or(i64::MAX);
            let total = match (milliseconds(step, "ttl_ms"), step["idempotency_key"].as_str()) {
                (ttl, Some(once)) => bucket.increment_once(key, by, range, ttl, once).await,
                (ttl, None) if range != (i64::MIN..=i64::MAX) => bucket.increment_within(key, by, range, ttl).await,
                (Some(ttl), None) => bucket.increment_with_ttl(key, by, ttl).await,
                (None, None) => bucket.increment(key, by).await,
            };
            return Ok(total.map(|total| json!({ "is": "number", "number": total })));
        }
        let stored = bucket.compare_and_set(key, bytes(&step["expected"])?, bytes(&step["value"])?).await;
        if let Ok(stored) = &stored {
            self.save(step, stored.context.as_ref())?;
        }
        Ok(stored.map(|stored| results::stored(&stored, &client.ring())))
    }

    async fn lock(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "ttl_ms", "wait_ms", "holder", "auto_renew"])?;
        let ttl = milliseconds(step, "ttl_ms").ok_or("ttl_ms is a number")?;
        let mut lock = bucket.lock(bytes(&step["key"])?, ttl).auto_renew(step["auto_renew"] == true);
        if let Some(wait) = milliseconds(step, "wait_ms") {
            lock = lock.wait(wait);
        }
        if let Some(holder) = step["holder"].as_str() {
            lock = lock.holder(holder);
        }
        Ok(lock.await.map(|lock| {
            let name = step["save"].as_str().unwrap_or_default().to_owned();
            self.locks.lock().unwrap().insert(name, Arc::new(lock));
            json!({ "is": "lock" })
        }))
    }

    async fn change_lock(&self, name: &str, step: &Value) -> Called {
        self.check_call(step, &["lock"])?;
        let saved = step["lock"].as_str().and_then(|name| self.locks.lock().unwrap().get(name).cloned());
        let lock = saved.ok_or_else(|| format!("no lock was saved as {}", step["lock"]))?;
        Ok(match name {
            "renew" => lock.renew().await.map(|()| json!({ "is": "renewed" })),
            "wait_lost" => {
                lock.wait_lost().await.map(|is_lost| json!({ "is": if is_lost { "lost" } else { "released" } }))
            }
            _ => lock.release().await.map(|()| json!({ "is": "released" })),
        })
    }

    async fn many(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["keys", "entries", "ttl_ms", "return_errors"])?;
        let layout = client.ring();
        let list = |name: &str| step[name].as_array().ok_or(format!("{name} are a list"));
        let keys = || list("keys")?.iter().map(bytes).collect::<Result<Vec<_>, _>>();
        let stored = |it: &quorate::Stored| results::stored(it, &layout);
        Ok(Ok(match name {
            "get_many" => {
                let shown = |it: &Option<quorate::Found>| {
                    it.as_ref().map_or_else(|| json!({ "is": "absent" }), |it| results::found(it, &layout))
                };
                results::batch(with_options!(bucket.get_many(keys()?), step, r), step, shown).await
            }
            "put_many" => {
                let entry = |entry: &Value| Ok::<_, String>((bytes(&entry[0])?, bytes(&entry[1])?));
                let entries: Vec<_> = list("entries")?.iter().map(entry).collect::<Result<_, _>>()?;
                let bucket = milliseconds(step, "ttl_ms").into_iter().fold(bucket.clone(), Bucket::ttl);
                results::batch(with_options!(bucket.put_many(entries), step, w), step, stored).await
            }
            _ => results::batch(with_options!(bucket.delete_many(keys()?), step, w), step, stored).await,
        }))
    }

    async fn scan(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["values", "prefix", "segment", "after", "limit"])?;
        let mut scan: Scan = if name == "scan" { bucket.scan() } else { client.scan_all() };
        if step["values"] == true {
            scan = scan.values();
        }
        if let Some(level) = level(step)? {
            scan = scan.level(level);
        }
        if let Some(replicas) = step["r"].as_u64() {
            scan = scan.r(replicas as u8);
        }
        for (name, given) in step.as_object().into_iter().flatten() {
            scan = match name.as_str() {
                "prefix" => scan.prefix(bytes(given)?),
                "segment" => scan.segment(segment(given)?),
                "after" => scan.after(&self.cursor(given)?),
                "limit" => scan.limit(given.as_u64().ok_or("limit is a number")? as usize),
                _ => scan,
            };
        }
        let keys: Result<Vec<_>, Error> = scan.collect::<Vec<_>>().await.into_iter().collect();
        self.save_cursor(step, keys.iter().flatten().last().map(quorate::Scanned::cursor));
        Ok(keys.map(|keys| results::scan(keys, &client.ring())))
    }

    /// Begins a watch, from now on or where a saved one is.
    async fn watch(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["prefix", "segment", "since", "resync", "close"])?;
        let saved = |name: &str| Some(self.watches.lock().unwrap().get(name)?.token());
        let since = step["since"].as_str().map(|name| saved(name).ok_or(format!("no watch was saved as {name}")));
        let watch = if name == "watch" { bucket.watch() } else { client.watch_all() };
        let mut watch = watch.since(&since.transpose()?.unwrap_or_default()).resync(step["resync"] == true);
        if let Some(given) = step.get("segment") {
            watch = watch.segment(segment(given)?);
        }
        if step.get("prefix").is_some() {
            watch = watch.prefix(bytes(&step["prefix"])?);
        }
        let started = watch.start().await;
        if step["close"] == true {
            watch.close();
        }
        self.watches.lock().unwrap().insert(step["save"].as_str().ok_or("a watch is saved")?.to_owned(), watch);
        Ok(started.map(|()| json!({ "is": "watching" })))
    }

    async fn feed(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["since", "existing", "segment"])?;
        let since = self.cursor(&step["since"]).unwrap_or_else(|_| step["since"].as_str().unwrap_or_default().into());
        let segment = step.get("segment").map(segment).transpose()?.unwrap_or_default();
        let mut feed = bucket.changes().since(&since).existing(step["existing"] != false).segment(segment);
        let (mut kinds, mut keys, text) = (Vec::new(), json!({}), |it: &[u8]| String::from_utf8_lossy(it).into_owned());
        while kinds.last() != Some(&"caught_up") {
            let event = match feed.next().await.ok_or("the feed has ended")? {
                Ok(event) => event,
                Err(error) => return Ok(Err(error)),
            };
            kinds.push(event.kind());
            if let FeedEvent::Change(change) = event {
                let name = format!("{}/{}", text(change.group.as_deref().unwrap_or_default()), text(&change.key));
                let value = change.found.as_ref().map(|found| text(&found.siblings()[0].value));
                keys[name] = change.content().map_or(json!(value), |content| content.to_json());
            }
        }
        self.save_cursor(step, Some(feed.token()));
        Ok(Ok(json!({ "is": "value", "value": { "kinds": kinds, "keys": keys } })))
    }

    /// The next changes that a saved watch shows, of one key if the step names it.
    async fn changes(&self, step: &Value) -> Called {
        self.check_call(step, &["watch", "key", "count"])?;
        let name = step["watch"].as_str().ok_or("a watch has a name")?;
        let key = step.get("key").map(bytes).transpose()?;
        let watch = self.watches.lock().unwrap().remove(name);
        let mut watch = watch.ok_or_else(|| format!("no watch was saved as {name}"))?;
        let mut changes = Vec::new();
        while changes.len() < step["count"].as_u64().unwrap_or(1) as usize {
            match watch.next().await {
                Some(Ok(change)) if key.as_ref().is_none_or(|key| change.key == *key) => {
                    changes.push(results::change(&change))
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Ok(Err(error)),
                None => return Err("the watch has ended".to_owned()),
            }
        }
        self.watches.lock().unwrap().insert(name.to_owned(), watch);
        Ok(Ok(json!({ "is": "changes", "changes": changes })))
    }

    async fn about(&self, name: &str, step: &Value, client: &Client) -> Called {
        self.check_call(step, &["settings"])?;
        Ok(match name {
            "connect" => Ok(json!({ "is": "connected" })),
            "ring" => Ok(results::ring(&client.ring())),
            "stats" => client.stats().await.map(|stats| results::stats(&stats)),
            "ping" => {
                let answers: Vec<Value> = client.ping().await.iter().map(|(_, ping)| json!(ping.is_ok())).collect();
                Ok(json!({ "is": "ping", "answers": answers }))
            }
            _ => {
                client.close().await;
                Ok(json!({ "is": "closed" }))
            }
        })
    }

    /// A context from text, from bytes, or from the text of a saved one.
    fn parse_context(&self, step: &Value) -> Called {
        self.check_fields(step, &["text", "bytes", "of"])?;
        let made = match (step["text"].as_str(), step["of"].as_str()) {
            (Some(text), None) => text.parse::<Context>(),
            (None, Some(name)) => self.context(name)?.to_string().parse::<Context>(),
            _ => Context::from_bytes(bytes(&step["bytes"])?),
        };
        if let Ok(context) = &made {
            self.save(step, Some(context))?;
        }
        Ok(made.map(|context| results::context(&context)))
    }

    /// The bucket with a step's options as its defaults, for a call without options of its own.
    pub(super) fn with_defaults(&self, bucket: &Bucket, step: &Value) -> Result<Bucket, String> {
        let replicas = |name: &str| step[name].as_u64().unwrap_or_default() as u8;
        let mut bucket = bucket.clone().replicas(replicas("r"), replicas("w"));
        if let Some(level) = level(step)? {
            bucket = bucket.level(level);
        }
        bucket = milliseconds(step, "ttl_ms").into_iter().fold(bucket, Bucket::ttl);
        Ok(milliseconds(step, "timeout_ms").into_iter().fold(bucket, Bucket::timeout))
    }

    pub(super) fn check_call(&self, step: &Value, own: &[&str]) -> Result<(), String> {
        self.check_fields(step, &[own, &OPTIONS].concat())
    }
}

/// What `update` merges in scenarios: sets of words, separated by commas.
fn union(values: &[quorate::Bytes], added: &str) -> String {
    let texts = values.iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect::<Vec<_>>();
    let mut words: Vec<&str> = texts.iter().flat_map(|text| text.split(',')).chain([added]).collect();
    words.sort();
    words.dedup();
    words.join(",")
}

pub(super) fn level(step: &Value) -> Result<Option<Level>, String> {
    match step["level"].as_str() {
        None => Ok(None),
        Some("one") => Ok(Some(Level::One)),
        Some("available") => Ok(Some(Level::Available)),
        Some("quorum") => Ok(Some(Level::Quorum)),
        Some("all") => Ok(Some(Level::All)),
        Some(unknown) => Err(format!("no level is called {unknown}")),
    }
}

pub(super) fn milliseconds(step: &Value, name: &str) -> Option<Duration> {
    step[name].as_u64().map(Duration::from_millis)
}

fn segment(pair: &Value) -> Result<Segment, &'static str> {
    format!("{}/{}", pair[0], pair[1]).parse().map_err(|_| "segment is [index, total]")
}
