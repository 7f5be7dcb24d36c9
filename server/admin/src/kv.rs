//! The results of reads, writes, scans and watches as JSON, the same from the command and over HTTP.

use dynamo::operation::Sibling;
use serde_json::{Value, json};

use crate::{
    client::{ChangeOfKey, Lookup, ReceiptText, Scanned, Stored},
    encoding::{insert_clock, insert_json},
    format,
};

/// What a read has found, as JSON.
pub fn as_json(bucket: &str, key: &[u8], got: &Lookup, receipt: &ReceiptText) -> Value {
    let siblings = got.siblings();
    let mut answer = json!({
        "bucket": bucket,
        "found": !siblings.is_empty(),
        "siblings": siblings.iter().map(sibling_as_json).collect::<Vec<_>>(),
        "context": got.context().to_string(),
        "receipt": receipt.json(),
    });
    insert_json(&mut answer, "key", key);
    answer
}

fn sibling_as_json(sibling: &Sibling) -> Value {
    let mut object = json!({
        "bytes": sibling.value_bytes,
        "written": format::clock(sibling.clock),
        "expires": (sibling.expires != 0).then(|| format::clock(sibling.expires)),
        "xxh3_128": format!("{:032x}", sibling.hash),
    });
    insert_json(&mut object, "value", &sibling.value);
    insert_clock(&mut object, sibling.clock);
    object
}

/// A key of a list, as JSON.
pub fn scanned_as_json(key: &Scanned) -> Value {
    let mut object = json!({"bucket": key.bucket, "siblings": key.siblings, "value_bytes": key.value_bytes});
    insert_json(&mut object, "key", &key.key);
    object
}

/// What a write has done, as JSON.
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
    insert_json(&mut object, "key", &change.key);
    if let Some(value) = &change.value {
        insert_json(&mut object, "value", value);
    }
    insert_clock(&mut object, change.clock);
    object
}
