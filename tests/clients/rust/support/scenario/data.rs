//! Executes the scenario steps for counters, sets, maps, groups, TTLs, codecs and bucket management.

use futures_util::TryStreamExt;
use quorate::{Bucket, Client, ConflictRule, Error, Page, Stored, types::Edit};
use serde_json::{Value, json};

use super::{
    Scenario,
    calls::{Called, level, milliseconds},
    indexes::definitions,
    pattern::bytes,
    results,
};

const RULES: [(&str, ConflictRule); 3] = [
    ("siblings", ConflictRule::Siblings),
    ("last-writer-wins", ConflictRule::LastWriterWins),
    ("strong", ConflictRule::Strong),
];

impl Scenario<'_> {
    /// Executes a step that calls a method of a counter, set or map.
    pub(super) async fn data_type(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(
            step,
            &[
                "key",
                "call",
                "by",
                "members",
                "field",
                "fields",
                "value",
                "count",
                "ttl_ms",
                "changes",
                "idempotency_key",
            ],
        )?;
        let (bucket, key) = (self.with_defaults(bucket, step)?, bytes(&step["key"])?);
        let (counter, set, map) = (bucket.counter(key.clone()), bucket.set(key.clone()), bucket.map(key));
        let (by, field) = (step["by"].as_i64().unwrap_or(1), step["field"].as_str().unwrap_or_default());
        let texts = |list: &str| step[list].as_array().into_iter().flatten().filter_map(Value::as_str);
        let stored = |stored: Result<Stored, Error>| stored.map(|stored| results::stored(&stored, &client.ring()));
        Ok(match (name, step["call"].as_str().unwrap_or_default()) {
            ("counter", "add") => stored(once(counter.add(by), step).await),
            ("counter", "delete") => stored(counter.delete().await),
            ("counter", "get") => counter.get().await.map(|total| value(json!(total))),
            ("set", "add") => stored(once(set.add(texts("members")), step).await),
            ("set", "remove") => stored(set.remove(texts("members")).await),
            ("set", "delete") => stored(set.delete().await),
            ("set", "get") => set.get().await.map(|members| value(json!(members))),
            ("map", "put") => stored(map.put(field, &step["value"]).await),
            ("map", "increment") => stored(once(map.increment(field, by), step).await),
            ("map", "remove") => stored(map.remove(texts("fields")).await),
            ("map", "edit") => stored(once(map.edit(edits(&step["changes"])), step).await),
            ("map", "delete") => stored(map.delete().await),
            ("map", "get") => map.get().await.map(|fields| value(json!(Vec::from_iter(fields)))),
            ("map", "top") => map.top(step["count"].as_u64().unwrap_or(0) as usize).await.map(|top| value(json!(top))),
            (_, unknown) => return Err(format!("a {name} has no method {unknown}")),
        })
    }

    pub(super) async fn touch(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "ttl_ms"])?;
        let ttl = milliseconds(step, "ttl_ms").ok_or("ttl_ms is a number")?;
        Ok(bucket.touch(bytes(&step["key"])?, ttl).await.map(|exists| json!({ "is": "exists", "exists": exists })))
    }

    pub(super) async fn expire(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "ttl_ms"])?;
        let exists = bucket.expire(bytes(&step["key"])?, milliseconds(step, "ttl_ms")).await;
        Ok(exists.map(|exists| json!({ "is": "exists", "exists": exists })))
    }

    /// Executes a put or a `get_value` through a codec.
    pub(super) async fn with_codec(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(step, &["key", "codec", "value"])?;
        let (bucket, key) = (self.with_defaults(bucket, step)?, bytes(&step["key"])?);
        let stored = match (name, step["codec"].as_str().unwrap_or_default()) {
            ("get_value", "json") => return Ok(bucket.json::<Value>().get_value(key).await.map(|it| value(json!(it)))),
            ("get_value", "text") => return Ok(bucket.text().get_value(key).await.map(|it| value(json!(it)))),
            ("put", "json") => bucket.json::<Value>().put(key, &step["value"]).await,
            ("put", "text") => bucket.text().put(key, &step["value"].as_str().unwrap_or_default().to_owned()).await,
            (_, unknown) => return Err(format!("no codec is called {unknown}")),
        };
        Ok(stored.map(|stored| results::stored(&stored, &client.ring())))
    }

    pub(super) async fn list(&self, name: &str, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["prefix", "start", "end", "after", "limit", "page_size", "reverse", "values"])?;
        let mut list = self.with_defaults(bucket, step)?.group(bytes(&step["group"])?).list();
        for (name, given) in step.as_object().into_iter().flatten() {
            list = match name.as_str() {
                "prefix" => list.prefix(bytes(given)?),
                "start" => list.start(bytes(given)?),
                "end" => list.end(bytes(given)?),
                "after" => list.after(&self.cursor(given)?),
                "limit" | "page_size" => list.limit(given.as_u64().ok_or("limit is a number")? as usize),
                "reverse" if given == true => list.reverse(),
                "values" if given == true => list.values(),
                _ => list,
            };
        }
        Ok(match name {
            "list" => list.await.map(|page| self.page(step, page)),
            _ => list.stream().try_collect().await.map(|items: Vec<_>| results::page(&items, false)),
        })
    }

    /// The result of a step that has read a page, whose cursor it may save.
    pub(super) fn page(&self, step: &Value, page: Page) -> Value {
        let shown = results::page(&page.items, page.next.is_some());
        self.save_cursor(step, page.next);
        shown
    }

    pub(super) async fn whole_group(&self, name: &str, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["keep_last"])?;
        let group = self.with_defaults(bucket, step)?.group(bytes(&step["group"])?);
        let number = match name {
            "count" => group.count().await,
            "trim" => group.trim(step["keep_last"].as_u64().ok_or("keep_last is a number")?).await,
            _ => group.clear().await,
        };
        Ok(number.map(|number| json!({ "is": "number", "number": number })))
    }

    pub(super) async fn ranking(&self, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        self.check_call(
            step,
            &["key", "call", "member", "by", "score", "count", "expires_at_ms", "limit", "after", "idempotency_key"],
        )?;
        let ranking = self.with_defaults(bucket, step)?.ranking(bytes(&step["key"])?);
        let end = step["expires_at_ms"].as_u64().map(|ms| std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms));
        let ranking = end.into_iter().fold(ranking, quorate::Ranking::expires_at);
        let number = |name: &str| step[name].as_i64().ok_or(format!("{name} is a number"));
        let member = step["member"].as_str().unwrap_or_default();
        let stored = |stored: Stored| results::stored(&stored, &client.ring());
        Ok(match step["call"].as_str().unwrap_or_default() {
            "add" => once(ranking.add(member, step["by"].as_i64().unwrap_or(1)), step).await.map(stored),
            "set" => ranking.set(member, number("score")?).await.map(stored),
            "set_best" => ranking.set_best(member, number("score")?).await.map(|best| value(json!(best))),
            "around" => {
                let page = ranking.around(member, number("count")? as usize).await;
                page.map(|page| json!({ "is": "top", "entries": page.entries, "first_rank": page.first_rank }))
            }
            "remove" => ranking.remove(member).await.map(stored),
            "score" => ranking.score(member).await.map(|score| value(json!(score))),
            "rank" => ranking.rank(member).await.map(|rank| value(json!(rank))),
            "count" => ranking.count().await.map(|count| value(json!(count))),
            "clear" => ranking.clear().await.map(|count| value(json!(count))),
            "top" => {
                let limit = step["limit"].as_u64().ok_or("limit is a number")? as usize;
                let after = step.get("after").map(|name| self.cursor(name)).transpose()?.unwrap_or_default();
                ranking.top_after(limit, &after).await.map(|page| {
                    let shown = json!({ "is": "top", "entries": page.entries, "more": page.next.is_some() });
                    self.save_cursor(step, page.next);
                    shown
                })
            }
            unknown => return Err(format!("a ranking has no method {unknown}")),
        })
    }

    pub(super) async fn manage(&self, name: &str, step: &Value, client: &Client, bucket: &Bucket) -> Called {
        let fields = [
            "conflict_rule",
            "max_bytes",
            "when_full",
            "compression",
            "feed",
            "deletion_protection",
            "indexes",
            "group_indexes",
        ];
        self.check_call(step, &fields)?;
        let done = |_| json!({ "is": "done" });
        Ok(match name {
            "ensure_bucket" => {
                let mut ensure = client.ensure_bucket(bucket.name());
                if let Some((_, rule)) = RULES.iter().find(|(name, _)| step["conflict_rule"] == *name) {
                    ensure = ensure.conflict_rule(*rule);
                }
                if let Some(bytes) = step["max_bytes"].as_u64() {
                    ensure = ensure.max_bytes(bytes);
                }
                if let Some(policy) = step["when_full"].as_str() {
                    ensure = ensure.when_full(policy.parse()?);
                }
                if let Some(seconds) = step["feed"].as_str().and_then(|text| text.strip_suffix('s')?.parse().ok()) {
                    ensure = ensure.feed(std::time::Duration::from_secs(seconds));
                }
                if let Some(is_protected) = step["deletion_protection"].as_bool() {
                    ensure = ensure.deletion_protection(is_protected);
                }
                if let Some(method) = step["compression"].as_str() {
                    ensure = ensure.compression(method.parse()?);
                }
                for (name, fields) in definitions(&step["indexes"]) {
                    ensure = ensure.index(name, fields);
                }
                for (name, fields) in definitions(&step["group_indexes"]) {
                    ensure = ensure.group_index(name, fields);
                }
                level(step)?.into_iter().fold(ensure, |ensure, level| ensure.level(level)).await.map(drop).map(done)
            }
            "empty_bucket" => client.empty_bucket(bucket.name()).await.map(|count| value(json!(count))),
            "drop_bucket" => client.drop_bucket(bucket.name()).await.map(done),
            _ => client.buckets().await.map(|buckets| {
                let own = buckets.iter().find(|info| info.name == bucket.name());
                let rule = own.and_then(|own| RULES.iter().find(|(_, rule)| *rule == own.conflict_rule));
                value(json!(rule.map(|(name, _)| name)))
            }),
        })
    }

    /// The token that a scan or a listing has saved under this name.
    pub(super) fn cursor(&self, name: &Value) -> Result<String, String> {
        let saved = self.cursors.lock().unwrap().get(name.as_str().unwrap_or_default()).cloned();
        saved.ok_or_else(|| format!("no cursor was saved as {name}"))
    }

    pub(super) fn save_cursor(&self, step: &Value, cursor: Option<String>) {
        self.cursors.lock().unwrap().extend(step["save"].as_str().map(str::to_owned).zip(cursor));
    }
}

fn once(update: quorate::types::Update, step: &Value) -> quorate::types::Update {
    step["idempotency_key"].as_str().into_iter().fold(update, quorate::types::Update::idempotency_key)
}

fn value(value: Value) -> Value {
    json!({ "is": "value", "value": value })
}

fn edits(changes: &Value) -> Vec<Edit> {
    let fields = |name: &str| changes[name].as_object().cloned().unwrap_or_default().into_iter();
    let removed = changes["remove"].as_array().into_iter().flatten().filter_map(Value::as_str);
    (removed.map(|field| Edit::Remove(field.to_owned())))
        .chain(fields("put").map(|(field, value)| Edit::Put(field, value.to_string())))
        .chain(fields("increment").map(|(field, by)| Edit::Increment(field, by.as_i64().unwrap_or(0))))
        .collect()
}
