//! Formats the results of reads, writes, scans and watches as JSON. The command line and the HTTP API share this
//! format.

use dynamo::{ident::KeyName, operation::Sibling};
pub use quorate::FeedEvent;
use serde_json::{Value, json};

use crate::{
    client::{ChangeOfKey, Lookup, RankingPage, ReceiptText, Scanned, Stored},
    encoding::{insert_clock, insert_json, insert_name, insert_value},
    format,
};

/// The result of a read, as JSON.
pub fn as_json(name: KeyName<'_>, got: &Lookup, receipt: &ReceiptText) -> Value {
    let siblings = got.siblings();
    let mut answer = json!({
        "bucket": name.bucket,
        "found": !siblings.is_empty(),
        "siblings": siblings.iter().map(sibling_as_json).collect::<Vec<_>>(),
        "context": got.context().to_string(),
        "receipt": receipt.json(),
    });
    insert_name(&mut answer, name);
    answer
}

/// The result of reading a counter, set or map, without the value itself.
pub fn typed_as_json(name: KeyName<'_>, got: &Lookup, receipt: &ReceiptText) -> Value {
    let expires = got.siblings().first().filter(|state| state.expires != 0).map(|state| format::clock(state.expires));
    let mut answer = json!({"found": !got.siblings().is_empty(), "expires": expires, "receipt": receipt.json()});
    insert_name(&mut answer, name);
    answer
}

fn sibling_as_json(sibling: &Sibling) -> Value {
    let mut object = json!({
        "bytes": sibling.value_bytes,
        "written": format::clock(sibling.clock),
        "expires": (sibling.expires != 0).then(|| format::clock(sibling.expires)),
        "xxh3_128": format!("{:032x}", sibling.hash),
    });
    insert_value(&mut object, &sibling.value);
    insert_clock(&mut object, sibling.clock);
    object
}

/// A scanned key as JSON, with its values if they were read.
pub fn scanned_as_json(key: &Scanned) -> Value {
    let mut object = json!({"bucket": key.bucket, "siblings": key.siblings, "value_bytes": key.value_bytes});
    insert_name(&mut object, key.name());
    if let Some(found) = &key.found {
        object["values"] = found.siblings().iter().map(sibling_as_json).collect();
        object["context"] = found.context().to_string().into();
    }
    object
}

/// An item of a page as JSON, with its values if they were read. `group` is the group that was listed, if any.
pub fn listed_as_json(group: Option<&[u8]>, item: &Scanned) -> Value {
    let mut object = scanned_as_json(item);
    if let Some(group) = group {
        insert_json(&mut object, "group", group);
    }
    object
}

/// A page of a ranking (a group ordered by score), as JSON.
pub fn top_as_json(page: &RankingPage) -> Value {
    json!({"top": page.entries, "next": page.next})
}

/// The result of a write, as JSON.
pub fn stored_as_json(did: &str, written: &Stored, receipt: &ReceiptText) -> Value {
    let mut answer = json!({
        did: true,
        "siblings": written.siblings,
        "context": written.context.as_ref().map(ToString::to_string),
        "receipt": receipt.json(),
    });
    insert_clock(&mut answer, written.clock);
    answer
}

/// A change, as JSON.
pub fn change_as_json(change: &ChangeOfKey, token: &str) -> Value {
    if let Some(marker) = change.marker {
        return json!({ "marker": marker.word(), "token": token });
    }
    let expires = (change.expires > 0).then(|| format::clock(change.expires));
    let mut object = json!({
        "bucket": change.bucket,
        "deleted": change.value.is_none(),
        "written": format::clock(change.clock),
        "expires": expires,
        "token": token,
    });
    insert_name(&mut object, name_of(change));
    if let Some(value) = &change.value {
        insert_value(&mut object, value);
    }
    insert_clock(&mut object, change.clock);
    object
}

/// A batch of a feed's events as JSON lines, the last of which has the token.
pub fn feed_lines(events: &[FeedEvent], token: &str) -> String {
    let line = |(at, event): (usize, &FeedEvent)| {
        let mut object = json!({"kind": event.kind()});
        if let FeedEvent::Change(change) = event {
            insert_name(&mut object, change.name());
            if let Some(found) = &change.found {
                object["siblings"] = found.siblings().iter().map(sibling_as_json).collect();
                object["context"] = found.context().to_string().into();
            }
        }
        if at + 1 == events.len() {
            object["token"] = token.into();
        }
        object.to_string() + "\n"
    };
    events.iter().enumerate().map(line).collect()
}

/// The key that has changed.
pub fn name_of(change: &ChangeOfKey) -> KeyName<'_> {
    KeyName { bucket: &change.bucket, group: change.group.as_deref(), key: &change.key }
}
