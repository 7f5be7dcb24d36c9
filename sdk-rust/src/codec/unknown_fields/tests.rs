//! Updates through a codec that does not know the fields whose names start with `_`, and reads numbers as floats.

use bytes::Bytes;
use serde_json::Value;

use super::keep_unknown_fields;

/// It also sorts the array `set`, and reads the field `former` as `current`.
fn known(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(known).collect(),
        Value::Object(mut fields) => {
            if let Some(former) = fields.remove("former") {
                fields.insert("current".to_owned(), former);
            }
            fields.retain(|name, _| !name.starts_with('_'));
            let mut object: Value = fields.into_iter().map(|(name, field)| (name, known(field))).collect();
            if let Some(Value::Array(set)) = object.get_mut("set") {
                set.sort_by_key(Value::to_string);
            }
            object
        }
        scalar => scalar,
    }
}

/// The documents are written with `'` for `"`.
fn update(stored: &[&str], result: &str) -> Result<String, String> {
    let bytes = |text: &str| Bytes::from(text.replace('\'', "\""));
    let reencode = |bytes: &[u8]| Ok(known(serde_json::from_slice(bytes).unwrap()).to_string().into());
    let stored: Vec<Bytes> = stored.iter().copied().map(bytes).collect();
    let merged = keep_unknown_fields(bytes(result), &stored, reencode, |why| why)?;
    Ok(str::from_utf8(&merged).unwrap().replace('"', "'"))
}

#[track_caller]
fn check(stored: &str, result: &str, expected: &str) {
    assert_eq!(update(&[stored], result).as_deref(), Ok(expected));
}

#[test]
fn unknown_fields_stay_at_every_depth() {
    check(
        "{'_a':1.50,'b':{'_c':[12345678901234567890123],'d':1},'gone':{'_e':1},'n':0}",
        "{'b':{'d':2},'n':1}",
        "{'_a':1.50,'b':{'_c':[12345678901234567890123],'d':2},'n':1}",
    );
}

#[test]
fn unchanged_numbers_keep_their_digits() {
    check(
        "{'a':0.50000000000000000001,'b':[0.25000000000000000001],'c':0.50000000000000000001}",
        "{'a':0.5,'b':[1,0.25],'c':1.5}",
        "{'a':0.50000000000000000001,'b':[1,0.25000000000000000001],'c':1.5}",
    );
}

#[test]
fn unknown_fields_follow_their_items() {
    let stored = "[{'_x':1,'n':1,'s':'a'},{'_x':2,'n':1,'s':'b'}]";
    check(stored, "[{'n':1,'s':'b'}]", "[{'_x':2,'n':1,'s':'b'}]");
    check(stored, "[{'n':5,'s':'a'},{'n':6,'s':'b'}]", "[{'_x':1,'n':5,'s':'a'},{'_x':2,'n':6,'s':'b'}]");
    check(stored, "[{'n':1,'s':'b'},{'n':2,'s':'c'}]", "[{'_x':2,'n':1,'s':'b'},{'n':2,'s':'c'}]");
    check(
        stored,
        "[{'n':1,'s':'c'},{'n':1,'s':'b'},{'n':1,'s':'a'}]",
        "[{'n':1,'s':'c'},{'_x':2,'n':1,'s':'b'},{'_x':1,'n':1,'s':'a'}]",
    );
    check(
        "[{'_x':1,'is':'open','s':'a'},{'_x':2,'is':'open','s':'b'}]",
        "[{'is':'open','s':'a'},{'is':'done','s':'b'}]",
        "[{'_x':1,'is':'open','s':'a'},{'_x':2,'is':'done','s':'b'}]",
    );
    check("{'set':[{'_x':2,'s':'b'},{'_x':1,'s':'a'}]}", "{'set':[{'s':'a'}]}", "{'set':[{'_x':1,'s':'a'}]}");
}

#[test]
fn unknown_fields_follow_an_object_that_moves() {
    check("{'a':{'_x':1,'n':1}}", "{'b':{'n':1}}", "{'b':{'_x':1,'n':1}}");
    check(
        "{'done':[],'open':[{'_x':1,'id':7,'s':'open'}]}",
        "{'done':[{'id':7,'s':'done'}],'open':[{'id':8,'s':'open'}]}",
        "{'done':[{'_x':1,'id':7,'s':'done'}],'open':[{'id':8,'s':'open'}]}",
    );
}

#[test]
fn another_object_inherits_nothing() {
    check("{'a':{'_x':1,'id':1}}", "{'a':{'id':2}}", "{'a':{'id':2}}");
    check("{'a':{'_x':1,'card':'1','is':'card'}}", "{'a':{'bank':'2','is':'bank'}}", "{'a':{'bank':'2','is':'bank'}}");
}

#[test]
fn an_update_that_needs_a_guess_is_refused() {
    for (stored, result) in [
        ("[{'_x':1,'n':1,'s':'a'}]", "[{'n':1,'s':'b'}]"),
        ("[{'_x':1,'is':'open','s':'a'},{'is':'open','s':'b'}]", "[{'is':'open','s':'c'},{'is':'open','s':'b'}]"),
        ("[{'_x':1,'n':1},{'_x':2,'n':2}]", "[{'n':2},{'n':3}]"),
        ("[{'_x':1,'s':'a'},{'_x':2,'s':'a'}]", "[{'s':'a'}]"),
        ("{'a':{'_x':1,'s':'a'},'b':{'_x':2,'s':'b'}}", "{'a':{'s':'b'},'b':{'s':'a'}}"),
    ] {
        let refusal = update(&[stored], result).unwrap_err();
        assert!(refusal.contains("\"_x\"") && refusal.contains("add the missing fields"), "{refusal}");
    }
}

#[test]
fn siblings_contribute_their_unknown_fields_unless_they_disagree() {
    assert_eq!(update(&["{'_a':1,'n':1}", "{'_a':1,'_b':2,'n':2}"], "{'n':3}").unwrap(), "{'_a':1,'_b':2,'n':3}");
    assert!(update(&["{'_a':1,'n':1}", "{'_a':2,'n':2}"], "{'n':3}").unwrap_err().contains("concurrent values differ"));
}

#[test]
fn a_field_that_the_codec_reads_under_another_name_does_not_override_the_update() {
    check("{'_a':1,'former':1}", "{'current':2}", "{'_a':1,'current':2}");
}

#[test]
fn other_results_are_written_as_they_were_encoded() {
    check("{'b':1, 'a':2}", "{'b': 2, 'a': 2}", "{'b': 2, 'a': 2}");
    check("not JSON", "{'a':1}", "{'a':1}");
    check("{'_a':1}", "null", "null");
}
