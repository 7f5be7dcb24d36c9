//! Tests for reading the same few records from the many encodings and formats that real files have, and for the errors
//! on files that can't be read.

use std::io::{BufReader, Cursor, Read, Write};

use encoding_rs::{GB18030, IBM866, MACINTOSH, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252, WINDOWS_1253};
use flate2::{Compression, write::GzEncoder};
use proptest::{collection::vec, prelude::any, prop_assert_eq, proptest};

use super::Input;
use crate::{Line, Options, Position, Record, Refusal};

const LINES: &str = "{\"key\":\"user:1\",\"value\":\"Zoë, Zürich\"}\n{\"key\":\"user:2\",\"value\":\"two\\nlines \\\"€\\\"\"}\n{\"key\":\"user:3\",\"value\":\"\"}\n";

type Read3 = Result<Vec<(Position, Result<(String, String), String>)>, Refusal>;

fn read_with(bytes: &[u8], options: &Options) -> Read3 {
    let mut records = Input::open(Box::new(Cursor::new(bytes.to_vec())), options)?;
    let mut all = Vec::new();
    while let Some((place, line)) = records.advance()? {
        match line {
            Line::Record(Record { key, values, .. }) => {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                all.push((place, Ok((text(&key), text(&values[0].bytes)))));
            }
            Line::Bad(reason) => all.push((place, Err(reason))),
            Line::Blank => {}
        }
    }
    Ok(all)
}

fn option(encoding: &str) -> Options {
    Options { encoding: Some(encoding.into()), ..Options::default() }
}

fn field(key: &str, value: Option<&str>) -> Options {
    Options { key_field: Some(key.into()), value_field: value.map(Into::into), ..Options::default() }
}

fn read_as(bytes: &[u8], options: &Options) -> Vec<(String, String)> {
    let shown = String::from_utf8_lossy(bytes);
    let all = read_with(bytes, options).unwrap_or_else(|refusal| panic!("{shown}: {refusal:?}"));
    all.into_iter().map(|(_, record)| record.unwrap_or_else(|reason| panic!("{shown}: {reason}"))).collect()
}

fn refused(bytes: &[u8], options: &Options) -> String {
    match read_with(bytes, options) {
        Err(Refusal::NotRecords { message, next }) => format!("{message}; {}", next.unwrap_or_default()),
        other => panic!("{} was read: {other:?}", String::from_utf8_lossy(bytes)),
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn marks_encodings_and_compression_make_no_difference() {
    let expected = read_as(LINES.as_bytes(), &Options::default());
    assert_eq!(expected.len(), 3);
    assert_eq!(expected[0], ("user:1".to_owned(), "Zoë, Zürich".to_owned()));
    let mark = format!("\u{feff}{LINES}");
    let half = LINES.find('\n').unwrap() + 1;
    let skippable = [b"\x50\x2a\x4d\x18\x03\0\0\0abc".as_slice(), &zstd(LINES.as_bytes())].concat();
    let files = [
        mark.clone().into_bytes(),
        LINES.replace('\n', "\r\n").into_bytes(),
        LINES.replace('\n', ",\n").into_bytes(),
        LINES.replace('\n', "\r").into_bytes(),
        LINES.replace('\n', "").into_bytes(),
        LINES.replace('\n', "\n\u{feff}").into_bytes(),
        utf_16(&mark, u16::to_le_bytes),
        utf_16(&mark, u16::to_be_bytes),
        utf_16(&format!("\u{feff}{mark}"), u16::to_le_bytes),
        format!("\u{feff}{mark}").into_bytes(),
        utf_16(LINES, u16::to_le_bytes),
        utf_16(LINES, u16::to_be_bytes),
        gzip(LINES.as_bytes()),
        [gzip(&LINES.as_bytes()[..half]), gzip(&LINES.as_bytes()[half..])].concat(),
        gzip(&utf_16(&mark, u16::to_le_bytes)),
        zstd(mark.as_bytes()),
        [zstd(&LINES.as_bytes()[..half]), zstd(&LINES.as_bytes()[half..])].concat(),
        skippable,
    ];
    for file in files {
        assert_eq!(read_as(&file, &Options::default()), expected);
    }
}

#[test]
fn utf_16_may_contain_a_replacement_character_but_no_damage() {
    let file = utf_16("\u{feff}key\tvalue\r\n1\ta\u{fffd}b\r\n", u16::to_le_bytes);
    assert_eq!(read_as(&file, &Options::default())[0].1, "a\u{fffd}b");
    assert!(matches!(read_with(&file[..file.len() - 1], &Options::default()), Err(Refusal::Io(_))));
}

#[test]
fn a_row_is_not_taken_for_the_header() {
    let by_id = Options { key_field: Some("id".into()), ..Options::default() };
    assert!(refused(b"sku,name\nA2,id\nA3,cake\n", &by_id).contains("under the header `sku`, `name`"));
    assert!(refused(b"a,1\nb,2\nkey,value\nz,9\n", &Options::default()).contains("row 3"));
    for titles in ["Exported,2024\n", "Report,Sales\nExported,2024\n\n", "Report,\nExported,2024\n"] {
        assert_eq!(read_as(format!("{titles}key,value\nz,9\n").as_bytes(), &Options::default()).len(), 1);
    }
}

#[test]
fn a_table_that_continues_in_utf_16_is_refused() {
    let file = [b"key,value\r\n".to_vec(), b"a,1\r\n".repeat(200), utf_16("b,2", u16::to_le_bytes)].concat();
    assert!(refused(&file, &Options::default()).contains("UTF-16"));
}

#[test]
fn a_code_page_is_named_unless_its_letters_tell_it() {
    let expected = read_as(LINES.as_bytes(), &Options::default());
    let (bytes, _, _) = WINDOWS_1252.encode(LINES);
    let note = |bytes: &[u8], options: &Options| {
        let input = Input::open(Box::new(Cursor::new(bytes.to_vec())), options).unwrap();
        input.note.unwrap_or_default()
    };
    for options in [Options::default(), option("windows-1252")] {
        assert_eq!(read_as(&bytes, &options), expected);
        assert!(note(&bytes, &options).starts_with("windows-1252"));
    }
    assert!(note(&bytes, &Options::default()).contains("--encoding"));
    assert!(refused(&WINDOWS_1251.encode("key;value\n1;Привет\n").0, &Options::default()).contains("--encoding"));
    // What has been saved as UTF-8 since stays what it is.
    assert_eq!(read_as(LINES.as_bytes(), &option("windows-1252")), expected);
    let later = [bytes.to_vec(), b"{\"key\":\"a\",\"value\":\"1\"}\n".repeat(20_000), LINES.into()].concat();
    assert!(matches!(read_with(&later, &Options::default()), Err(Refusal::Io(_))));
    let table = "key,value\nユーザー,日本\n";
    assert_eq!(read_as(&SHIFT_JIS.encode(table).0, &option("Shift_JIS"))[0].1, "日本");
    assert!(refused(b"x", &option("klingon")).contains("unknown encoding `klingon`"));
}

#[test]
fn objects_may_stand_in_an_array_or_over_several_lines() {
    let expected = read_as(LINES.as_bytes(), &Options::default());
    let objects: Vec<&str> = LINES.lines().collect();
    let pretty = LINES.replace("{\"", "{\n  \"").replace(",\"", ",\n  \"").replace("\"}", "\"\n}");
    for file in [
        format!("[{}]", objects.join(",")),
        format!("[\n{}\n]\n", objects.join(",\n")),
        format!("[\n{}\n]\n", pretty.replace("}\n{", "},\n{")),
        pretty,
        format!("[{}][{},{}]", objects[0], objects[1], objects[2]),
    ] {
        assert_eq!(read_as(file.as_bytes(), &Options::default()), expected);
    }
    assert_eq!(read_as(b" [ ] ", &Options::default()), []);
}

#[test]
fn one_object_may_hold_keys_and_values() {
    let pairs = read_as(
        b"{\n \"user:1\": \"Ann\",\n \"user:2\": {\"a\": 1.50},\n\"n\":7 , \"b\": true}\n",
        &Options::default(),
    );
    let expected = [("user:1", "Ann"), ("user:2", "{\"a\":1.50}"), ("n", "7"), ("b", "true")];
    assert_eq!(pairs, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let large: Vec<String> = (0..200_000).map(|at| format!("\"key-{at}\":\"value\"")).collect();
    let all = read_with(format!("{{{}}}", large.join(",")).as_bytes(), &Options::default()).unwrap();
    assert_eq!((all.len(), all[199_999].1.as_ref().unwrap().0.as_str()), (200_000, "key-199999"));
}

#[test]
fn tables_have_a_header_and_any_usual_separator() {
    let rows = |separator: &str| {
        let text = "key,value\nuser:1,\"Zoë, Zürich\"\nuser:2,\"two\nlines \"\"€\"\"\"\nuser:3,\n";
        // Only those outside of quotes.
        text.replace("key,", &format!("key{separator}"))
            .replace("1,", &format!("1{separator}"))
            .replace("2,", &format!("2{separator}"))
            .replace("3,", &format!("3{separator}"))
    };
    let expected = read_as(LINES.as_bytes(), &Options::default());
    for file in [
        rows(","),
        rows(";"),
        rows("\t"),
        format!("\u{feff}{}", rows(";")),
        format!("sep=;\r\n{}", rows(";")),
        format!("Users of 2024\n\n{}\n;\n\n", rows(";")),
        rows(",").replacen("key,value", "\"Key\" , VALUE", 1),
        rows(", "),
        "| Key | Value |\n|---|:--|\n| user:1 | Zoë, Zürich |\n| user:2 | \"two\nlines \"\"€\"\"\" |\n| user:3 | |\n"
            .to_owned(),
        rows(",").replacen("user:2", " \t \nuser:2", 1),
        rows(";").replace("two\nlines", "two lines").replace('\n', "\r\r\n").replace("two lines", "two\nlines"),
        rows(";").replace("two\nlines", "two lines").replace('\n', "\r").replace("two lines", "two\nlines"),
        rows(",").replacen("key,value", "key,value,,", 1).replacen("user:3,", "user:3,,,", 1),
    ] {
        assert_eq!(read_as(file.as_bytes(), &Options::default()), expected, "{file}");
    }
    assert_eq!(read_as(b"key;value\ra;1\rb;2\r", &Options::default()).len(), 2);
    assert_eq!(read_as(&utf_16(&format!("\u{feff}{}", rows("\t")), u16::to_le_bytes), &Options::default()), expected);
}

#[test]
fn tables_may_be_put_behind_each_other() {
    let rows = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())];
    for again in ["key,value", "\u{feff}Key , VALUE", "\u{feff}\"key\",\"value\""] {
        assert_eq!(read_as(format!("key,value\na,1\n{again}\nb,2\n").as_bytes(), &Options::default()), rows, "{again}");
    }
    let people = b"id,name\na,1\nid,name\nb,2\n";
    assert_eq!(read_as(people, &field("id", Some("name"))), rows);
    assert_eq!(read_as(people, &field("id", None)).len(), 2);
    // A text that is only called as the key is.
    assert_eq!(read_as(b"id,name\na,id\n", &field("id", None)).len(), 1);
    let said = refused(b"key,value\na,1\nvalue,key\n2,b\n", &Options::default());
    assert!(said.contains("line 3: found a second header"), "{said}");
}

#[test]
fn rows_that_do_not_fit_their_header_are_refused() {
    let all = read_with(b"key,value\na,1,2\nb\nc,3\n", &Options::default()).unwrap();
    assert_eq!(
        all.iter().map(|(place, record)| (place.line, record.is_ok())).collect::<Vec<_>>(),
        [(2, false), (3, false), (4, true)]
    );
    let open = refused(b"key,value\na,1\nb,\"2\nc,3\n", &Options::default());
    assert!(open.contains("line 3") && open.contains("never closed"), "{open}");
}

#[test]
fn tables_of_pandas_and_r_number_their_rows() {
    let rows = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())];
    for table in [",key,value\n0,a,1\n1,b,2\n", "\"\",\"key\",\"value\"\n\"1\",\"a\",\"1\"\n\"2\",\"b\",\"2\"\n"] {
        assert_eq!(read_as(table.as_bytes(), &Options::default()), rows, "{table}");
    }
    assert_eq!(read_as(b",id,name\n0,a,Ann\n", &field("id", None))[0].1, r#"{"id":"a","name":"Ann"}"#);
    // Text there belongs to a column whose name is missing.
    let lost = read_with(b",key,value\nx,a,1\n", &Options::default()).unwrap();
    assert!(lost[0].1.as_ref().unwrap_err().contains("unnamed column"), "{lost:?}");
}

#[test]
fn keys_that_a_spreadsheet_has_rounded_do_not_become_one() {
    let table = b"key,value\n1.23457E+11,a\n\"1,23457E+11\",b\n1E+11,c\n1.5E+3,d\nE+11,e\n123456789012,f\n";
    let read = read_with(table, &Options::default()).unwrap();
    let refused = read.iter().filter(|(_, record)| record.as_ref().is_err_and(|reason| reason.contains("rounded")));
    assert_eq!(refused.map(|(place, _)| place.line).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!(read.iter().filter(|(_, record)| record.is_ok()).count(), 3);
    let options = Options { expires_field: Some("ttl".into()), ..field("id", None) };
    assert!(read_with(b"id,ttl\na,1.9E+09\n", &options).unwrap()[0].1.as_ref().unwrap_err().contains("rounded"));
    // In JSON it is a text like any other.
    assert_eq!(read_as(br#"{"key":"1.23457E+11","value":"a"}"#, &Options::default()).len(), 1);
}

#[test]
fn a_time_to_live_in_another_form_is_not_left_out_by_advice() {
    let said = refused(b"{\"key\":\"s\",\"value\":\"open\",\"ttl\":3600}\n", &Options::default());
    assert!(said.contains("(now + .ttl) * 1000") && !said.contains("--value-field"), "{said}");
    let said = refused(b"key,value,expires_at\ns,open,2030-01-01\n", &Options::default());
    assert!(said.contains("expires_unix_ms") && !said.contains("--value-field"), "{said}");
    let table = b"key,value,expires_unix_ms\na,1,\nb,1,NULL\nc,1,0\nd,1,1766102400000.0\ne,1,1.7661E+12\n";
    let read = read_with(table, &Options::default()).unwrap();
    assert_eq!(read.iter().filter(|(_, record)| record.is_err()).map(|(place, _)| place.line).collect::<Vec<_>>(), [6]);
}

#[test]
fn a_person_may_say_which_field_is_the_key() {
    let (lines, table) = (b"{\"id\":1,\"name\":\"Ann\"}\n{\"id\":2,\"name\":\"Bob\"}\n", b"id,name\n1,Ann\n2,Bob\n");
    for file in [lines.as_slice(), table] {
        assert!(refused(file, &Options::default()).contains("--key-field"));
        assert_eq!(read_as(file, &field("id", Some("name"))), [("1".into(), "Ann".into()), ("2".into(), "Bob".into())]);
    }
    assert_eq!(read_as(lines, &field("id", None))[0].1, r#"{"id":1,"name":"Ann"}"#);
    assert_eq!(read_as(table, &field("id", None))[0].1, r#"{"id":"1","name":"Ann"}"#);
}

#[test]
fn leaving_a_field_out_keeps_bucket_and_expiry() {
    let table = b"bucket,key,value,expires_unix_ms,comment\ncarts,a,1,1766102400000,x\n";
    let line = br#"{"bucket":"carts","key":"a","value":"1","expires_unix_ms":1766102400000,"comment":"x"}"#;
    for file in [table.as_slice(), line] {
        // As the message says.
        assert!(refused(file, &Options::default()).contains("--key-field key --value-field value"));
        let mut input = Input::open(Box::new(Cursor::new(file.to_vec())), &field("key", Some("value"))).unwrap();
        let Some((_, Line::Record(record))) = input.advance().unwrap() else { panic!() };
        assert_eq!(record.bucket.as_deref(), Some("carts"));
        assert_eq!(record.values[0].expires_unix_ms, Some(1_766_102_400_000));
    }
}

#[test]
fn exports_of_other_stores_are_read_with_what_is_around_them() {
    let etcd = br#"{"header":{"cluster_id":1,"revision":9},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"MQ=="},{"key":"Yg==","create_revision":3,"mod_revision":3,"version":1,"value":"Mg=="}],"count":2}"#;
    assert_eq!(read_as(etcd, &Options::default()), [("a".into(), "1".into()), ("b".into(), "2".into())]);
    let consul = b"[\n\t{\n\t\t\"key\": \"app/lang\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"ZnI=\"\n\t}\n]\n";
    assert_eq!(read_as(consul, &Options::default()), [("app/lang".into(), "fr".into())]);
    let scan = b"{\n \"Items\": [\n  {\n \"id\": {\"S\": \"a\"}, \"n\": {\"N\": \"1\"}}\n ],\n \"Count\": 1,\n \"ScannedCount\": 1\n}";
    let export = b"{\"Item\":{\"id\":{\"S\":\"a\"},\"n\":{\"N\":\"1\"}}}\n";
    for file in [scan.as_slice(), export] {
        let said = refused(file, &Options::default());
        assert!(said.contains("DynamoDB") && said.contains("id, n") && said.contains("--key-field"), "{said}");
        assert_eq!(read_as(file, &field("id", Some("n"))), [("a".into(), "1".into())]);
    }
}

#[test]
fn a_list_of_records_may_stand_in_a_field() {
    let expected = read_as(LINES.as_bytes(), &Options::default());
    let list = LINES.trim_end().replace('\n', ",\n");
    for file in [
        format!("{{\"records\":[{list}]}}"),
        format!(
            "{{\n\"count\": 3, \"next\": null,\n\"records\": [\n{list}\n],\n\"tags\": [1, [2]], \"errors\": [{{\"code\": 1}}], \"more\": {{\"a\": []}} }}\n"
        ),
    ] {
        assert_eq!(read_as(file.as_bytes(), &Options::default()), expected, "{file}");
    }
    assert_eq!(read_as(b"{\"users\":[{\"id\":1,\"name\":\"Ann\"}]}", &field("id", Some("name")))[0].1, "Ann");
    let batch = br#"{"Users":[{"PutRequest":{"Item":{"id":{"S":"a"},"n":{"N":"1"}}}}]}"#;
    assert!(refused(batch, &Options::default()).contains("--key-field"));
    assert_eq!(read_as(batch, &field("id", Some("n"))), [("a".into(), "1".into())]);
    // Keys whose values are other lists are keys.
    assert_eq!(read_as(b"{\"a\":[1,2],\"b\":[{\"x\":1}]}", &Options::default()).len(), 2);
}

#[test]
fn the_pages_of_a_scan_can_share_a_file() {
    let first = r#"{"Items": [{"id": {"S": "a"}}], "Count": 1, "LastEvaluatedKey": {"id": {"S": "a"}}}"#;
    let last = r#"{"ConsumedCapacity": null, "Count": 1, "Items": [{"id": {"S": "b"}}]}"#;
    let (empty, options) = ("{\"Items\": []}\n".repeat(3), field("id", Some("id")));
    let pages = format!("{empty}{first}\n{empty}{last}");
    assert_eq!(read_as(pages.as_bytes(), &options), [("a".into(), "a".into()), ("b".into(), "b".into())]);
    for (other, reason) in [
        (r#"{"id": {"S": "b"}}"#, "without the list `Items`"),
        (r#"{"More": [{"id": {"S": "b"}}], "Items": []}"#, "second list"),
        ("{", "truncated"),
    ] {
        assert!(refused(format!("{first}{other}").as_bytes(), &options).contains(reason), "{other}");
    }
}

#[test]
fn records_with_items_of_their_own_are_not_pages() {
    let [one, two] = [r#"{"id":"1","Items":[{"id":"tea"}]}"#, r#"{"id":"2","Items":[]}"#];
    let orders = read_as(format!("{one}\n{two}\n").as_bytes(), &field("id", None));
    assert_eq!(orders, [("1".into(), one.into()), ("2".into(), two.into())]);
}

#[test]
fn no_list_is_lost_behind_another() {
    let two = format!("{{\"a\":[{0}],\"b\":[{0}]}}", LINES.lines().next().unwrap());
    let said = refused(two.as_bytes(), &Options::default());
    assert!(said.contains("`b` is a second list") && said.contains("jq"), "{said}");
    // Where the second one is too far behind to be seen at the beginning.
    let long = LINES.trim_end().replace('\n', ",").repeat(20_000).replace("}{", "},{");
    let said = refused(format!("{{\"a\":[{long}],\"b\":[{long}]}}").as_bytes(), &Options::default());
    assert!(said.contains("`b` is a second list"), "{said}");
}

#[test]
fn a_file_without_records_is_refused_once() {
    let tar = [b"users.jsonl".as_slice(), &[0; 246], b"ustar", &[0; 250], LINES.as_bytes()].concat();
    let cases: [(&[u8], &str); 22] = [
        (&tar, ".tar file"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\0", ".png file"),
        (b"\x01\x02\x03\x04", "binary data"),
        (b"{'key': 'a', 'value': 'b'}\n", "double quotes"),
        (b"{\"header\":{\"cluster_id\":1,\"revision\":9},\"count\":0}", "without any keys"),
        (b"[{\"user:1\":\"Ann\",\"user:2\":\"Bob\"}]", "jq '.[]'"),
        (b"REDIS0011\xfa\x09redis-ver\x05", "Redis"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n", "Redis"),
        (b"SELECT 0\nSET a b\n", "Redis"),
        (b"{\"a\":{\"type\":\"string\",\"value\":\"1\"},\"b\":{\"type\":\"string\",\"value\":\"2\"}}", "Redis"),
        (b"key;value\na;1\nb;\xcf\xf0\xe8\xe2\n", "line 3: not a record: the text is not UTF-8"),
        (b"PK\x03\x04\x14\0\0\0\0\0\0\0\0\0\0\0", "Excel"),
        (b"Dear Sir,\nplease find enclosed\nour offer\n", "columns"),
        (b"user:1=Ann\nuser:2=Bob\n", "no records"),
        (b"user:1,Ann\nuser:2,Bob\n", "add a header with `key` and `value`"),
        (b"[\"ann\",\"1990-02-03\",null]\n[\"bob\",\"1991-02-03\",null]\n", "records must be objects"),
        (b"[1,2,3]", "records must be objects"),
        (b"{\"key\":\"a\",\"value\":\"1\",\n", "middle of a record"),
        (b"[{\"key\":\"a\",\"value\":\"1\"},", "closing bracket is missing"),
        (b"{\"a\":1,", "first object is truncated"),
        (b"key,value,comment\na,1,x\n", "column `comment`"),
        (b"Name;Stra\xdfe\nAnn;Z\xfcrich\n", "`Straße`"),
    ];
    for (file, reason) in cases {
        let said = refused(file, &Options::default());
        assert!(said.contains(reason), "{said} should contain {reason}");
    }
}

#[test]
#[ignore = "long"]
fn lines_that_all_lack_the_same_are_refused_once() {
    let line = "{\"key\":\"a\",\"value\":\"1\",\"note\":\"x\"}\n";
    for file in [line.to_owned(), line.repeat(1_000)] {
        let said = refused(file.as_bytes(), &Options::default());
        assert!(
            said.contains("unknown field `note`") && said.contains("--key-field key --value-field value"),
            "{said}"
        );
        assert_eq!(read_as(file.as_bytes(), &field("key", Some("value")))[0], ("a".into(), "1".into()));
    }
    let said = refused(line.as_bytes(), &field("id", None));
    assert!(said.contains("`id` is missing") && said.contains("key, value, note"), "{said}");
    // One that has what was asked for is enough to go on.
    let some = read_with(format!("{line}{{\"id\":7}}\n").as_bytes(), &field("id", None)).unwrap();
    assert_eq!(some.iter().map(|(_, record)| record.is_ok()).collect::<Vec<_>>(), [false, true]);
}

#[test]
fn a_first_line_that_is_no_record_spoils_no_other() {
    for first in [
        "{\"note\":\"exported today\"}",
        "{\"key\":\"a\",\"value\":\"1\"",
        "{\"key\":\"a\"}",
        "Export of today",
        "[INFO] done",
    ] {
        let file = format!("{first}\n{LINES}");
        let all = read_with(file.as_bytes(), &Options::default()).unwrap();
        assert_eq!(all.iter().filter(|(_, record)| record.is_ok()).count(), 3, "{file}");
        assert_eq!((all.len(), all[0].0.line), (4, 1), "{file}");
    }
}

#[test]
fn comments_above_the_records_are_skipped() {
    let array = format!("[{}]", LINES.trim_end().replace('\n', ",\n"));
    let many = "# note\n".repeat(200);
    for comments in ["// exported\n", "# by Ann, today\r\n\r\n", "-- a\n  ; b\n", "/* a\n b */\n", &many] {
        for records in [LINES, &array, "{\n\"key\": \"a\",\n\"value\": \"1\"\n}\n", "key,value\na,1\n"] {
            let (file, options) = (format!("{comments}{records}"), Options::default());
            assert_eq!(read_as(file.as_bytes(), &options), read_as(records.as_bytes(), &options));
            let line = |text: &str| read_with(text.as_bytes(), &options).unwrap()[0].0.line;
            assert_eq!(line(&file), line(records) + comments.lines().count() as u64, "{file}");
        }
    }
    assert_eq!(read_as(b"#id,name\n1,Ann\n", &field("#id", Some("name"))), [("1".into(), "Ann".into())]);
    assert!(refused(b"# nothing else\n", &Options::default()).contains("no records"));
}

#[test]
fn a_record_is_there_as_soon_as_its_line_is() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(LINES.as_bytes()).unwrap();
    // The writer stays open: a reader that waits for more hangs.
    let mut input = Input::open(Box::new(BufReader::new(reader)) as Box<dyn Read + Send>, &Options::default()).unwrap();
    assert!(matches!(input.advance().unwrap(), Some((_, Line::Record(_)))));
    drop(writer);
}

#[test]
fn only_the_last_page_of_a_scan_says_whether_it_is_finished() {
    let continuation = |text: String| {
        let mut records = Input::open(Box::new(Cursor::new(text)), &field("id", None)).unwrap();
        while records.advance().unwrap().is_some() {}
        records.continuation()
    };
    let page =
        |before: &str, after: &str| format!(r#"{{{before}"Items":[{{"id":{{"S":"a"}}}}],"ScannedCount":1{after}}}"#);
    let (last, key) = (page("", ""), r#""LastEvaluatedKey": {"id":{"S":"a"}}"#);
    for open in [page("", &format!(",{key}")), page(&format!("{key},"), ""), format!(r#"{{"Items":[],{key}}}"#)] {
        assert_eq!(continuation(open.clone()), Some("LastEvaluatedKey"), "{open}");
        assert_eq!(continuation(format!("{last}\n{open}")), Some("LastEvaluatedKey"), "{open}");
        assert_eq!(continuation(format!("{open}\n{last}")), None, "{open}");
    }
    assert_eq!(continuation(page("", r#","NextToken":"abc""#)), Some("NextToken"));
    for none in [r#","NextToken":null"#, r#","LastEvaluatedKey":{ }"#, r#","Note":"NextToken","Count":1"#] {
        assert_eq!(continuation(page("", none)), None, "{none}");
    }
}

fn pairs<const COUNT: usize>(pairs: [(&str, &str); COUNT]) -> [(String, String); COUNT] {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned()))
}

#[test]
fn only_western_text_is_guessed() {
    let table = |text: &str| format!("key;value\r\n1;{text}\r\n");
    let mut wrong = Vec::new();
    for text in [
        "Zoë Müller, Zürich",
        "„Spaß“ für 12,50 €",
        "Il a été à l’hôtel, créée cœur",
        "mañana será otro día, ação, São Paulo",
        "Ålesund, Købmagergade 5–7, Malmö",
        "José García",
        "Muñoz",
        "café",
        "naïve",
        "Zoë",
        "Søren",
        "João",
        "città",
        "crème brûlée",
        "Åsa",
        "François",
        "Noël",
        "Größe",
        "Loïc",
        "Anaïs, Hélène",
        "Tromsø",
        "£5",
        "Müller, Miloš",
        "20 °C",
        "it’s",
    ] {
        let read = read_with(&WINDOWS_1252.encode(&table(text)).0, &Options::default());
        if !read.as_ref().is_ok_and(|read| read[0].1.as_ref().is_ok_and(|(_, value)| value == text)) {
            wrong.push(format!("{text}: {read:?}"));
        }
    }
    for (encoding, text) in [
        (WINDOWS_1251, "Привет, мир"),
        (WINDOWS_1253, "Καλημέρα"),
        (WINDOWS_1250, "piątek, Łódź"),
        (WINDOWS_1250, "Dvořák, Příbram"),
        (IBM866, "Привет"),
        (SHIFT_JIS, "ユーザー,日本"),
        (SHIFT_JIS, "りんご"),
        (SHIFT_JIS, "山田"),
        (encoding_rs::WINDOWS_1257, "Jānis Bērziņš"),
        (GB18030, "中文 and English"),
        (MACINTOSH, "Müller, Zürich"),
        (MACINTOSH, "naïve"),
        (MACINTOSH, "é"),
        (MACINTOSH, "José García, Málaga"),
    ] {
        match read_with(&encoding.encode(&table(text)).0, &Options::default()) {
            Err(Refusal::NotRecords { message, .. }) if message.contains("--encoding") => {}
            read => wrong.push(format!("{text} in {}: {read:?}", encoding.name())),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn malformed_text_is_not_replaced() {
    let lone_surrogate = [utf_16("\u{feff}key,value\na,", u16::to_le_bytes), vec![0, 0xd8, b'\n', 0]].concat();
    for (file, options) in [(&lone_surrogate[..], Options::default()), (b"key,value\na,\x81\n", option("shift_jis"))] {
        assert!(
            matches!(read_with(file, &options), Err(Refusal::Io(error)) if error.to_string().contains("not valid"))
        );
    }
}

#[test]
fn a_header_cell_may_have_a_line_break() {
    let table = b"Report\r\n\"Customer\nID\";\"Full \r\nname\"\r\n1;Ann\r\n\"Customer\nID\";\"Full name\"\r\n2;Bob\r\n";
    for key in ["Customer ID", "Customer\nID"] {
        assert_eq!(read_as(table, &field(key, Some("Full name"))), pairs([("1", "Ann"), ("2", "Bob")]));
    }
    let whole = read_with(table, &field("Customer ID", None)).unwrap().remove(0);
    assert_eq!((whole.0.line, whole.1.unwrap().1.as_str()), (5, r#"{"Customer ID":"1","Full name":"Ann"}"#));
}

#[test]
fn two_columns_for_one_field_are_refused() {
    let grouped = Options { group_field: Some("shop".into()), ..field("id", Some("name")) };
    for (header, options) in [
        ("id,name,id", field("id", Some("name"))),
        ("ID,name,Id", field("id", None)),
        ("id,name,name", field("id", Some("name"))),
        ("id,name,name", field("id", None)),
        ("id,name,shop,shop", grouped),
        ("key,value,Key", Options::default()),
        ("key,value,value_base64", Options::default()),
        ("bucket,key,value,bucket", Options::default()),
    ] {
        let said = refused(format!("{header}\n1,2,3\n").as_bytes(), &options);
        assert!(said.contains("two columns") && said.contains("rename"), "{header}: {said}");
    }
    assert_eq!(read_as(b"ID,name,id\n1,Ann,77\n", &field("ID", Some("name"))), pairs([("1", "Ann")]));
    assert_eq!(read_as(b"id,name,x,x\n1,Ann,7,8\n", &field("id", Some("name"))), pairs([("1", "Ann")]));
}

#[test]
fn quotes_escaped_with_backslashes_are_named() {
    for cell in [r#"{\"a\":\"b\"}"#, r#"27\" screen"#, r#""{\"a\":1,\"b\":2}""#, r#""big, 27\"""#, r#"\"x\""#] {
        let said = refused(format!("key,value\na,1\nb,{cell}\nc,\"3\"\n").as_bytes(), &Options::default());
        assert!(said.contains("line 3") && said.contains("backslash"), "{cell}: {said}");
    }
    let json = r#"{"a":"say \"hi\""}"#;
    let quoted = format!("\"{}\"", json.replace('"', "\"\""));
    for (cell, value) in [(r#""C:\dir\""#, r"C:\dir\"), ("5\" pipe", "5\" pipe"), (json, json), (&quoted, json)] {
        let read = read_as(format!("key\tvalue\na\t{cell}\n").as_bytes(), &Options::default());
        assert_eq!(read, pairs([("a", value)]));
    }
    let mut input = Input::open(Box::new(&b"key,value\na,C:\\\\dir\n"[..]), &Options::default()).unwrap();
    input.advance().unwrap();
    assert!(input.take_origin().note.unwrap().contains("backslashes"));
}

#[test]
fn an_unclosed_quote_swallows_no_rows() {
    for rest in ["\"2", "\"2\r\nc,3\r\n", "\"2\nc,\"3\"\nd,4\n", "\"2\"\"\n"] {
        let said = refused(format!("key,value\r\na,1\r\nb,{rest}").as_bytes(), &Options::default());
        assert!(said.contains("line 3: a quote opened here is never closed"), "{rest}: {said}");
    }
    let read = read_with(b"key,value\na,\"b\" c\nd,e\n", &Options::default()).unwrap();
    assert!(read[0].1.as_ref().unwrap_err().contains("after a closing quote") && read[1].1.is_ok(), "{read:?}");
}

#[test]
#[ignore = "long"]
fn an_endless_record_is_refused_at_the_limit() {
    for (start, filler, reason) in [
        ("key,value\na,\"", b'x', "line 2: the record that starts here has more than"),
        ("key,value\na", b',', "line 2: the row has over"),
        ("[\n{\"key\":\"a\",\"value\":\"", b'x', "line 2: the record that starts here has more than"),
    ] {
        let endless = Box::new(start.as_bytes().chain(std::io::repeat(filler)));
        let end = Input::open(endless, &Options::default()).and_then(|mut input| input.advance());
        assert!(matches!(&end, Err(Refusal::NotRecords { message, .. }) if message.contains(reason)), "{end:?}");
    }
}

#[test]
fn positions_are_where_records_end() {
    let text = "{\n\"a\":1,\"b\":\"x\",\r\n\"c\":[\n2],}";
    let places = read_with(text.as_bytes(), &Options::default()).unwrap().into_iter().map(|(place, _)| place);
    let ends: Vec<_> = places.map(|place| (place.line, &text[place.end_offset as usize..])).collect();
    assert_eq!(ends, [(2, ",\"b\":\"x\",\r\n\"c\":[\n2],}"), (2, ",\r\n\"c\":[\n2],}"), (4, ",}")]);
}

proptest! {
    #[test]
    fn quoted_cells_read_back(values in vec("[a-z\"\\\\;, \r\n€]{0,400}", 1..5), has_last_newline in any::<bool>()) {
        let rows = values.iter().map(|value| format!("\r\nk;\"{}\"", value.replace('"', "\"\"")));
        let table = format!("key;value{}{}", rows.collect::<String>(), if has_last_newline { "\r\n" } else { "" });
        let read = read_as(table.as_bytes(), &Options::default());
        prop_assert_eq!(read.into_iter().map(|(_, value)| value).collect::<Vec<_>>(), values);
    }
}
