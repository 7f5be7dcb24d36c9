//! Generates the golden vectors for errors. They list each kind of error with its class in every language, and test
//! cases that pair a cause (as scenario steps) with the error that the client must return. The cases cover the client's
//! own errors and every error code of a node, both with and without the flag that the write may have been applied.

use dynamo::operation::ErrorCode;
use serde_json::{Value, json};

use crate::support::golden;

/// Each kind, with its additional base class in Python's standard library.
const KINDS: &[(&str, Option<&str>)] = &[
    ("Timeout", Some("TimeoutError")),
    ("Unavailable", None),
    ("QuorumTimeout", Some("TimeoutError")),
    ("Overloaded", None),
    ("TooManySiblings", None),
    ("Conflict", None),
    ("Siblings", Some("ValueError")),
    ("TooLarge", Some("ValueError")),
    ("InvalidRequest", Some("ValueError")),
    ("Unauthenticated", Some("PermissionError")),
    ("Forbidden", Some("PermissionError")),
    ("Connection", Some("ConnectionError")),
    ("ClientClosed", None),
    ("Corrupt", None),
    ("Decode", Some("ValueError")),
    ("Internal", None),
];

pub(crate) fn made() -> String {
    let kind = |(kind, base): &(&str, Option<&str>)| {
        let class = format!("{kind}Error");
        json!({ "kind": kind, "rust": format!("Error::{kind}"), "python": class, "python_base": base, "node": class })
    };
    let cases = cases().into_iter().map(|(name, steps)| {
        let said = super::play(&json!({ "steps": steps }), 3).unwrap_or_else(|slip| panic!("{name}: {slip}"));
        json!({ "name": name, "steps": steps, "error": without_node(said) })
    });
    golden::text(&json!({
        "about": "The last step of a case ends with the error. python_base is the class of Python's standard library that it is besides.",
        "kinds": KINDS.iter().map(kind).collect::<Vec<_>>(),
        "cases": cases.collect::<Vec<_>>(),
    }))
}

pub(crate) fn check(vectors: &Value) {
    let cases = vectors["cases"].as_array().expect("there are cases");
    for case in cases {
        let mut steps = case["steps"].clone();
        *steps.as_array_mut().and_then(|steps| steps.last_mut()).expect("a case has steps") =
            with_expectation(steps[steps.as_array().map_or(0, Vec::len) - 1].clone(), &case["error"]);
        super::play(&json!({ "steps": steps }), 3).unwrap_or_else(|slip| panic!("{}: {slip}", case["name"]));
    }
    // Each language decodes values itself, so no scenario step can cause a `Decode` error.
    for (kind, _) in KINDS.iter().filter(|(kind, _)| *kind != "Decode") {
        assert!(cases.iter().any(|case| case["error"]["kind"] == *kind), "no case ends with {kind}");
    }
}

fn with_expectation(mut step: Value, error: &Value) -> Value {
    step["expect"] = error.clone();
    step
}

/// Removes the node name from an error, because the client picks the last node that it tries at random.
fn without_node(mut error: Value) -> Value {
    error.as_object_mut().expect("an error is an object").remove("node");
    error
}

fn cases() -> Vec<(String, Value)> {
    let act = |act: Value| json!({ "do": "world", "ask": { "do": "act", "node": "all", "then": act } });
    let last = |step: Value| with_expectation(step, &json!({ "is": "error" }));
    // Otherwise transient errors would be retried for as long as the call lasts.
    let at_once = || json!({ "do": "connect", "settings": { "fail_fast": true } });
    let put = || json!({ "do": "put", "key": "k", "value": "v", "timeout_ms": 4000 });
    let mut cases = Vec::new();
    for code in ALL {
        let name = stage::notation::code_name(code);
        for applied in [false, true] {
            let fail = json!({ "fail": { "code": name, "maybe_applied": applied, "need": 3, "got": 1 } });
            let how = if applied { "; the write may have been applied" } else { "" };
            cases.push((format!("nodes answer {name}{how}"), json!([at_once(), act(fail), last(put())])));
        }
    }
    let two =
        json!({ "siblings": [{ "value": "x", "clock": "1" }, { "value": "y", "clock": "2" }], "context": "AAAA" });
    let short = |step: Value| {
        let mut step = last(step);
        step["timeout_ms"] = json!(200);
        step
    };
    let get = || json!({ "do": "get", "key": "k" });
    // A call may be sent before the client notices that its connection is closed.
    let mut gone = with_expectation(put(), &json!({ "is": "error", "kind": "Connection" }));
    gone["timeout_ms"] = json!(500);
    gone["until"] = json!(true);
    let own: [(&str, Value); 9] = [
        ("a write that nobody answers", json!([act(json!("hang")), short(put())])),
        ("a read that nobody answers", json!([act(json!("hang")), short(get())])),
        ("a write whose connections break", json!([at_once(), act(json!("hang_up")), last(put())])),
        ("a read whose answers are damaged", json!([put(), act(json!("damage")), last(get())])),
        (
            "one value where there are two",
            json!([
                act(json!({ "answer": { "found": two } })),
                last(json!({ "do": "get", "key": "k", "single": true }))
            ]),
        ),
        ("a key that is too long", json!([last(json!({ "do": "get", "key": { "bytes": 1025 } }))])),
        ("a key without a byte", json!([last(json!({ "do": "get", "key": "" }))])),
        ("a client that was closed", json!([put(), { "do": "close" }, last(get())])),
        ("nodes that are gone", json!([put(), { "do": "world", "ask": { "do": "kill", "node": "all" } }, gone])),
    ];
    cases.extend(own.map(|(name, steps)| (name.to_owned(), steps)));
    cases
}

const ALL: [ErrorCode; 16] = stage::notation::CODES;
