//! Converts the results of client calls to the JSON notation of scenarios. All clients use the same notation, so each
//! step needs only one expected result.

use quorate::{Change, Context, Error, Explanation, Found, Layout, Lookup, Receipt, Scanned, Sibling, Stats, Stored};
use serde_json::{Value, json};

use super::pattern::show;

/// The kind of an error: the same word in every language.
pub(crate) fn kind(error: &Error) -> &'static str {
    match error {
        Error::Timeout(_) => "Timeout",
        Error::Unavailable(_) => "Unavailable",
        Error::QuorumTimeout(_) => "QuorumTimeout",
        Error::Overloaded(_) => "Overloaded",
        Error::TooManySiblings(_) => "TooManySiblings",
        Error::Conflict(_) if error.failed_action().is_some() => "Condition",
        Error::Conflict(_) => "Conflict",
        Error::Siblings(_) => "Siblings",
        Error::TooLarge(_) => "TooLarge",
        Error::InvalidRequest(_) => "InvalidRequest",
        Error::Unauthenticated(_) => "Unauthenticated",
        Error::Forbidden(_) => "Forbidden",
        Error::Connection(_) => "Connection",
        Error::ClientClosed(_) => "ClientClosed",
        Error::Corrupt(_) => "Corrupt",
        Error::Decode(_) => "Decode",
        Error::Internal(_) => "Internal",
        unknown => panic!("a kind of error that no scenario knows: {unknown}"),
    }
}

pub(crate) fn error(error: &Error) -> Value {
    let (need, got) = error.need_and_got().unzip();
    let mut shown = json!({
        "is": "error",
        "kind": kind(error),
        "code": error.code(),
        "retryable": error.retryable(),
        "maybe_applied": error.maybe_applied(),
        "attempts": error.attempts(),
        "node": error.node(),
        "need": need,
        "got": got,
    });
    if let Some(index) = error.failed_action() {
        shown["index"] = index.into();
    }
    shown
}

/// Runs the batch of a step, and converts its results or its error to JSON.
pub(crate) async fn batch<T>(batch: quorate::Batch<T>, step: &Value, shown: impl Fn(&T) -> Value) -> Value {
    let items = |results: &[Result<T, Error>]| -> Value {
        results.iter().map(|result| result.as_ref().map_or_else(error, &shown)).collect()
    };
    if step["return_errors"] == true {
        return json!({ "is": "many", "items": items(&batch.return_errors().await) });
    }
    match batch.await {
        Ok(values) => json!({ "is": "many", "items": values.iter().map(&shown).collect::<Value>() }),
        Err(failed) => {
            let mut whole = error(&failed.error);
            whole["results"] = items(&failed.results);
            whole
        }
    }
}

/// Converts the live values of a read to JSON, with siblings sorted by their bytes.
pub(crate) fn found(found: &Found, layout: &Layout) -> Value {
    let mut siblings: Vec<&Sibling> = found.siblings().iter().collect();
    siblings.sort_by(|a, b| a.value.cmp(&b.value));
    json!({
        "is": "found",
        "values": siblings.iter().map(|sibling| show(&sibling.value)).collect::<Vec<_>>(),
        "clocks": siblings.iter().map(|sibling| sibling.clock.to_string()).collect::<Vec<_>>(),
        "hashes": siblings.iter().map(|sibling| format!("{:032x}", sibling.hash)).collect::<Vec<_>>(),
        "value_bytes": siblings.iter().map(|sibling| sibling.value_bytes).collect::<Vec<_>>(),
        "context": found.context().to_string(),
        "siblings": found.siblings().len(),
        "content": found.content().map(|content| content.to_json()),
        "conflict": found.is_conflict(),
        "expires": found.expires_at().is_some(),
        "receipt": receipt(found.receipt(), layout),
    })
}

/// Converts the result of a read to JSON, including its causal context.
pub(crate) fn lookup(lookup: &Lookup, layout: &Layout) -> Value {
    match lookup {
        Lookup::Found(it) => found(it, layout),
        Lookup::Absent(absent) => json!({
            "is": "absent",
            "seen_nothing": absent.context.is_empty(),
            "context": absent.context.to_string(),
            "receipt": receipt(&absent.receipt, layout),
        }),
    }
}

pub(crate) fn stored(stored: &Stored, layout: &Layout) -> Value {
    json!({
        "is": "stored",
        "siblings": stored.siblings,
        "stands_alone": stored.context.is_some(),
        "context": stored.context.as_ref().map(Context::to_string),
        "clock": stored.clock.to_string(),
        "receipt": receipt(&stored.receipt, layout),
    })
}

/// A context, with its bytes and its text.
pub(crate) fn context(context: &Context) -> Value {
    json!({
        "is": "context",
        "bytes": show(context.as_bytes()),
        "text": context.to_string(),
        "seen_nothing": context.is_empty(),
    })
}

pub(crate) fn receipt(receipt: &Receipt, layout: &Layout) -> Value {
    let name = |node: &quorate::NodeIndex| layout.member(*node).map(|member| member.name.clone());
    json!({
        "answered": receipt.answered.iter().map(name).collect::<Vec<_>>(),
        "epoch": receipt.epoch.to_string(),
        "need": receipt.need,
        "durable": receipt.durable,
        "stand_ins": receipt.stand_ins,
        "repaired": receipt.repaired,
        "replicas": receipt.replicas,
    })
}

pub(crate) fn change(change: &Change) -> Value {
    json!({
        "bucket": change.bucket,
        "key": show(&change.key),
        "value": change.value.as_ref().map(|value| show(value)),
        "clock": change.clock.to_string(),
        "expires": change.expires_at().is_some(),
        "marker": change.marker.map(quorate::Marker::word),
    })
}

/// The keys of a scan, in the order of their bytes.
pub(crate) fn scan(mut keys: Vec<Scanned>, layout: &Layout) -> Value {
    keys.sort_by(|a, b| (&a.bucket, &a.key).cmp(&(&b.bucket, &b.key)));
    let shown = |key: &Scanned| {
        json!({
            "bucket": key.bucket,
            "key": show(&key.key),
            "siblings": key.siblings,
            "value_bytes": key.value_bytes,
            "content": key.content().map(|content| content.to_json()),
            "values": key.found.as_ref().map(|values| found(values, layout)["values"].clone()),
        })
    };
    json!({ "is": "scan", "keys": keys.iter().map(shown).collect::<Vec<_>>() })
}

/// The items of a group, or the results of an index query.
pub(crate) fn page(items: &[Scanned], has_more: bool) -> Value {
    let values = items.iter().map(|item| Some(show(item.found.as_ref()?.value().ok()?)));
    let contents = items.iter().map(|item| item.content().map(|content| content.to_json()));
    json!({
        "is": "page",
        "keys": items.iter().map(|item| show(item.name().key)).collect::<Vec<_>>(),
        "values": Vec::from_iter(values),
        "contents": Vec::from_iter(contents),
        "more": has_more,
    })
}

pub(crate) fn explanation(explanation: &Explanation) -> Value {
    json!({
        "is": "explanation",
        "id": explanation.id.to_string(),
        "partition": explanation.partition,
        "epoch": explanation.epoch,
        "owners": explanation.owners.iter().map(|owner| owner.name.as_str()).collect::<Vec<_>>(),
    })
}

pub(crate) fn ring(layout: &Layout) -> Value {
    json!({
        "is": "ring",
        "epoch": layout.epoch,
        "partitions": layout.partitions(),
        "replicas": layout.replicas,
        "nodes": layout.members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(),
    })
}

pub(crate) fn stats(stats: &Stats) -> Value {
    json!({
        "is": "stats",
        "succeeded": stats.succeeded,
        "failed": stats.failed,
        "retries": stats.retries,
        "refreshes": stats.refreshes,
        "epoch": stats.epoch,
        "connected": stats.nodes.iter().filter(|node| node.connected).count(),
        "nodes": stats.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(),
    })
}
