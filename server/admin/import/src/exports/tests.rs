//! Tests for parsing the exports of other stores. Each input has the form that the named tool writes.

use super::now_unix_ms;
use crate::{Options, Record};

fn read(line: &str, key: Option<&str>, value: Option<&str>) -> Result<(String, String), String> {
    let options = Options { key_field: key.map(Into::into), value_field: value.map(Into::into), ..Options::default() };
    let record = Record::read(line.as_bytes(), &options)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((text(&record.key), text(&record.values[0].bytes)))
}

fn pair(key: &str, value: &str) -> Result<(String, String), String> {
    Ok((key.to_owned(), value.to_owned()))
}

#[test]
fn redis_dump_has_types_and_the_rest_of_the_time() {
    assert_eq!(read(r#"{"db":0,"key":"a","ttl":-1,"type":"string","value":"x","size":1}"#, None, None), pair("a", "x"));
    let hash = r#"{"db":0,"key":"c","ttl":-1,"type":"hash","value":{"sku":"42","n":"2"},"size":6}"#;
    assert_eq!(read(hash, None, None), pair("c", r#"{"sku":"42","n":"2"}"#));
    let before = now_unix_ms();
    let session = Record::parse(br#"{"db":0,"key":"s","ttl":3600,"type":"string","value":"x","size":1}"#).unwrap();
    let expires = session.values[0].expires_unix_ms.unwrap();
    assert!((before + 3_600_000..=now_unix_ms() + 3_600_000).contains(&expires));
    let last_second = Record::parse(br#"{"db":0,"key":"s","ttl":0,"type":"string","value":"x","size":1}"#).unwrap();
    assert!(last_second.values[0].expires_unix_ms.unwrap() <= now_unix_ms(), "it is not permanent");
    assert!(read(r#"{"db":3,"key":"a","ttl":-1,"type":"string","value":"x","size":1}"#, None, None).is_err());
    assert!(read(r#"{"key":"a","ttl":1700,"type":"string","value":"x"}"#, None, None).unwrap_err().contains("unit"));
}

#[test]
fn consul_and_etcd_have_values_in_base64() {
    assert_eq!(read(r#"{"key":"app/theme","flags":0,"value":"ZGFyaw=="}"#, None, None), pair("app/theme", "dark"));
    let answer = r#"{"LockIndex":0,"Key":"app/","Flags":0,"Value":null,"CreateIndex":7,"ModifyIndex":7}"#;
    assert_eq!(read(answer, None, None), pair("app/", ""));
    assert!(read(r#"{"key":"a","flags":42,"value":"ZGFyaw=="}"#, None, None).unwrap_err().contains("flags 42"));
    let pair_of_etcd = r#"{"key":"L2Zvbw==","create_revision":2,"mod_revision":2,"version":1,"value":"YmFy"}"#;
    assert_eq!(read(pair_of_etcd, None, None), pair("/foo", "bar"));
    let leased = r#"{"key":"L2Zvbw==","create_revision":2,"mod_revision":2,"version":1,"value":"YmFy","lease":7587}"#;
    assert!(read(leased, None, None).unwrap_err().contains("lease"));
}

#[test]
fn an_item_of_dynamodb_needs_its_key_named() {
    let item = r#"{"Item":{"id":{"S":"user:1"},"age":{"N":"34"},"tags":{"SS":["a","b"]},"at":{"M":{"x":{"L":[{"BOOL":true},{"NULL":true}]}}}}}"#;
    assert!(read(item, None, None).unwrap_err().contains("--key-field"));
    let whole = r#"{"id":"user:1","age":34,"tags":["a","b"],"at":{"x":[true,null]}}"#;
    assert_eq!(read(item, Some("id"), None), pair("user:1", whole));
    assert_eq!(read(item, Some("id"), Some("age")), pair("user:1", "34"));
    let binary = r#"{"id":{"S":"p"},"photo":{"B":"ZGFyaw=="}}"#;
    assert_eq!(read(binary, Some("id"), Some("photo")), pair("p", "dark"));
    assert_eq!(read(binary, Some("id"), None), pair("p", r#"{"id":"p","photo":"ZGFyaw=="}"#));
}

fn attribute(content: &str) -> Result<String, String> {
    read(&format!(r#"{{"Item":{{"id":{{"S":"a"}},"x":{content}}}}}"#), Some("id"), None).map(|(_, value)| value)
}

#[test]
fn a_number_becomes_valid_json_or_is_refused() {
    let stored = attribute(r#"{"NS":[".5","007","+1","-1.","1.50","-0","1E+2"," 3 "]}"#).unwrap();
    assert_eq!(stored, r#"{"id":"a","x":[0.5,7,1,-1,1.50,-0,1E+2,3]}"#);
    for wrong in ["", ".", "NaN", "inf", "1e", "++1", "0x10", r#"1,\"admin\":true"#] {
        assert!(attribute(&format!(r#"{{"N":"{wrong}"}}"#)).unwrap_err().contains("not a number"), "{wrong}");
    }
}

#[test]
fn deep_nesting_and_huge_values_are_refused() {
    let nested =
        |levels| attribute(&[r#"{"L":["#.repeat(levels), r#"{"S":"[{"}"#.into(), "]}".repeat(levels)].concat());
    assert!(nested(32).is_ok());
    assert!([128, 100_000].map(nested).iter().all(|it| it.as_ref().unwrap_err().contains("recursion limit")));
    let wrapped = [r#"{"PutRequest":"#.repeat(100_000), "1".into(), "}".repeat(100_000)].concat();
    assert!(read(&wrapped, Some("id"), None).unwrap_err().contains("malformed"));
    assert_eq!(crate::dynamodb::attribute_names(&super::Outline::of(wrapped.as_bytes())), None);
    let sized = |bytes| Record::checked(None, "k".into(), vec![vec![0; bytes].into()]).is_ok();
    assert_eq!([16 << 20, (16 << 20) + 1].map(sized), [true, false]);
}
