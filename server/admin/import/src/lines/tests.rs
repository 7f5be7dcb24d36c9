//! Tests for the JSON lines format: valid records, invalid lines, and round trips through writing and reading.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use proptest::{collection::vec, option, prelude::any, prop_assert_eq, proptest};

use super::Lines;
use crate::{Line, Options, Position, Record, Value, decode_base64};

fn record(key: &'static str, values: &[&'static str]) -> Record {
    Record {
        is_readable: false,
        bucket: None,
        group: None,
        key: key.into(),
        values: values.iter().map(|value| Value::from(*value)).collect(),
    }
}

fn lines(input: &[u8]) -> Lines<&[u8]> {
    Lines::new(input, Position::default(), Options::default())
}

#[test]
fn an_item_of_a_group_is_read_as_it_was_written() {
    for (group, field) in [(&b"ann"[..], r#""group":"ann""#), (b"\xff", r#""group_base64":"/w==""#)] {
        let (item, mut line) = (Record { group: Some(group.into()), ..record("a\0b", &["v"]) }, Vec::new());
        item.write(&mut line).unwrap();
        assert!(String::from_utf8_lossy(&line).contains(field));
        assert_eq!(Record::parse(&line), Ok(item));
    }
    let with = |group: &str| Record::parse(format!(r#"{{"group":{group},"key":"k","value":"v"}}"#).as_bytes());
    assert_eq!(with("null"), Ok(record("k", &["v"])));
    for wrong in ["7", r#""""#, r#""a\u0000b""#, &format!("{:?}", "g".repeat(1_023))] {
        assert!(with(wrong).unwrap_err().contains("group"), "{wrong}");
    }
}

#[test]
fn a_line_is_text_base64_or_several_values() {
    assert_eq!(Record::parse(br#"{"key":"ann","value":"x\n\u0000"}"#), Ok(record("ann", &["x\n\0"])));
    assert_eq!(Record::parse(br#"{"key_base64":"YW5u","value_base64":"eA=="}"#), Ok(record("ann", &["x"])));
    assert_eq!(Record::parse(br#"{"key":"ann","values":["x","y"]}"#), Ok(record("ann", &["x", "y"])));
    assert_eq!(Record::parse(br#"{"values_base64":["eA==","eQ=="],"key":"ann"}"#), Ok(record("ann", &["x", "y"])));
    assert_eq!(Record::parse(br#"{"Key":"ann","Value":"x"}"#), Ok(record("ann", &["x"])));
    let carts = Record { bucket: Some("carts".into()), ..record("ann", &[""]) };
    assert_eq!(Record::parse(br#" {"bucket":"carts","key":"ann","value":""} "#), Ok(carts));
}

#[test]
fn fields_that_are_null_are_left_out() {
    for line in [
        r#"{"bucket":null,"key":"ann","key_base64":null,"value":"x","values":null,"expires_unix_ms":null}"#,
        r#"{"key":null,"key_base64":"YW5u","value":null,"value_base64":"eA=="}"#,
    ] {
        assert_eq!(Record::parse(line.as_bytes()), Ok(record("ann", &["x"])), "{line}");
    }
    assert!(Record::parse(br#"{"key":"ann","value":null}"#).unwrap_err().contains("null"));
    assert!(Record::parse(br#"{"key":"ann","value_base64":null}"#).unwrap_err().contains("value is missing"));
}

#[test]
fn base64_may_have_lines_no_padding_and_the_alphabet_for_urls() {
    let bytes: Vec<u8> = (0..=255).collect();
    let plain = STANDARD.encode(&bytes);
    let lines = format!("{}\r\n{}\n", &plain[..76], &plain[76..]);
    for text in [&plain, &lines, &URL_SAFE.encode(&bytes), &URL_SAFE_NO_PAD.encode(&bytes)] {
        assert_eq!(decode_base64(text).as_ref(), Ok(&bytes), "{text}");
    }
    for wrong in ["hello world", "a", "YWJj=YWJj"] {
        assert!(decode_base64(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn what_is_no_text_is_stored_as_its_json_text() {
    let value = |json: &str| {
        let line = format!("{{\"key\":\"k\",\"value\":{json}}}");
        Record::parse(line.as_bytes()).map(|record| String::from_utf8(record.values[0].bytes.to_vec()).unwrap())
    };
    for same in
        ["42", "1.50", "12345678901234567890123", "-0.1e-7", "true", "false", "[1,2,3]", r#"{"b":"é","a":["x",null]}"#]
    {
        assert_eq!(value(same).as_deref(), Ok(same));
    }
    assert_eq!(value("{ \"b\" : \"\\u00e9\",\t\"a\": [1, 2] }").as_deref(), Ok(r#"{"b":"é","a":[1,2]}"#));
    assert!(value("null").unwrap_err().contains("null"));
}

#[test]
fn a_value_may_expire() {
    let expiring = |text, expires_unix_ms| Value { bytes: Bytes::from_static(text), expires_unix_ms };
    let one = Record::parse(br#"{"key":"s","value":"open","expires_unix_ms":1766102400000}"#).unwrap();
    assert_eq!(one.values, [expiring(b"open", Some(1_766_102_400_000))]);
    let two = Record::parse(br#"{"key":"s","values":["a","b"],"expires_unix_ms":[null,5]}"#).unwrap();
    assert_eq!(two.values, [expiring(b"a", None), expiring(b"b", Some(5))]);
    assert!(Record::parse(br#"{"key":"s","values":["a","b"],"expires_unix_ms":[5]}"#).is_err());
    assert!(Record::parse(br#"{"key":"s","value":"a","expires_unix_ms":"tomorrow"}"#).is_err());
    // Text and fractions of zeros are what tables and programs without whole numbers make of it.
    for (written, time) in [
        ("1766102400000.0", Some(1_766_102_400_000)),
        ("\"1766102400000\"", Some(1_766_102_400_000)),
        ("0", None),
        ("\"\"", None),
        ("null", None),
    ] {
        let line = format!("{{\"key\":\"s\",\"value\":\"a\",\"expires_unix_ms\":{written}}}");
        assert_eq!(Record::parse(line.as_bytes()).unwrap().values, [expiring(b"a", time)], "{written}");
    }
    assert!(
        Record::parse(br#"{"key":"s","value":"a","expires_unix_ms":1.7661E+12}"#).unwrap_err().contains("1.7661E+12")
    );
    let seconds = Record::parse(br#"{"key":"s","value":"a","expires_unix_ms":1766102400}"#).unwrap_err();
    assert!(seconds.contains("1766102400000"), "{seconds}");
}

#[test]
fn a_bad_line_says_what_is_wrong() {
    let cases: [(&[u8], &str); 17] = [
        (b"nonsense", "not a record"),
        (b"{\"key\":\"a\",\"value\":\"Z\xfcrich\"}", "not UTF-8 after `\"key\":\"a\",\"value\":\"Z` (byte fc)"),
        (br#"{"key":"a","value":"b"} trailing"#, "not a record"),
        // An array is not taken for an object whose names were left out.
        (br#"["ann","1990-02-03",null]"#, "an object"),
        (br#"["ann","1990-02-03",null,"x",null,null,null]"#, "an object"),
        (br#"{"key":17,"value":"b"}"#, "put it in quotes"),
        (br#"{"key":"a","value":"b","vaule":"c"}"#, "unknown field `vaule`"),
        (br#"{"value":"b"}"#, "key is missing"),
        (br#"{"key":"a"}"#, "value is missing"),
        (br#"{"key":"","value":"b"}"#, "0 bytes"),
        (br#"{"key":"a","key_base64":"YQ==","value":"b"}"#, "two keys"),
        (br#"{"key":"a","key":"b","value":"b"}"#, "two keys"),
        (br#"{"key":"a","value":"b","values":["c"]}"#, "more than one"),
        (br#"{"key":"a","values":[]}"#, "empty"),
        (br#"{"key":"a","values":"x"}"#, "not a list"),
        (br#"{"key":"a","value_base64":"*"}"#, "not base64"),
        (br#"{"bucket":"a/b","key":"a","value":"b"}"#, "bucket name"),
    ];
    for (line, reason) in cases {
        let error = Record::parse(line).expect_err(&String::from_utf8_lossy(line));
        assert!(error.contains(reason), "{error} should contain {reason}");
    }
    assert!(Record::parse(format!(r#"{{"key":"{}","value":""}}"#, "k".repeat(1025)).as_bytes()).is_err());
}

#[test]
fn lines_are_counted_and_know_where_they_end() {
    let input = b"{\"key\":\"a\",\"value\":\"1\"}\r\n\n  \nbad\n{\"key\":\"b\",\"value\":\"2\"}";
    let mut lines = lines(input);
    let mut seen = Vec::new();
    while let Some(line) = lines.advance().unwrap() {
        seen.push(line);
    }
    assert_eq!(seen.len(), 5);
    assert_eq!(seen[0], (Position { line: 1, end_offset: 25 }, Line::Record(record("a", &["1"]))));
    assert_eq!(seen[1].1, Line::Blank);
    assert_eq!(seen[2].1, Line::Blank);
    assert!(matches!(&seen[3], (Position { line: 4, .. }, Line::Bad(_))));
    assert_eq!(seen[4], (Position { line: 5, end_offset: input.len() as u64 }, Line::Record(record("b", &["2"]))));
}

#[test]
fn a_line_above_the_limit_is_refused_and_the_next_one_read() {
    let input = format!("{{\"key\":\"a\",\"value\":\"{}\"}}\n{{\"key\":\"b\",\"value\":\"2\"}}\n", "x".repeat(500));
    let reader = std::io::BufReader::with_capacity(16, input.as_bytes());
    let mut lines = Lines { line_bytes_max: 100, ..Lines::new(reader, Position::default(), Options::default()) };
    assert!(matches!(lines.advance().unwrap(), Some((Position { line: 1, .. }, Line::Bad(_)))));
    assert!(lines.buffer.len() < 200);
    assert_eq!(lines.advance().unwrap().unwrap().1, Line::Record(record("b", &["2"])));
    assert_eq!(lines.advance().unwrap(), None);
}

proptest! {
    #[test]
    fn what_is_written_reads_back_byte_for_byte(
        bucket in option::of("[A-Za-z0-9._-]{1,64}"),
        key in vec(any::<u8>(), 1..100),
        values in vec((vec(any::<u8>(), 0..100), option::of(any::<u64>())), 1..4),
        text in any::<String>(),
    ) {
        let value = |(bytes, expires_unix_ms): (Vec<u8>, _)| Value { bytes: bytes.into(), expires_unix_ms };
        let mut values: Vec<Value> = values.into_iter().map(value).collect();
        for _ in 0..2 {
            let record = Record { bucket: bucket.clone(), group: None, key: key.clone().into(), values: values.clone(), is_readable: false };
            let mut line = Vec::new();
            record.write(&mut line).unwrap();
            prop_assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
            prop_assert_eq!(lines(&line).advance().unwrap().unwrap().1, Line::Record(record));
            values = vec![text.clone().into()];
        }
    }
}
