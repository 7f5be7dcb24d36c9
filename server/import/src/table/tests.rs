//! Tests that CSV rows are parsed as RFC 4180 specifies.

use proptest::{collection::vec, prelude::any, prop_assert_eq, proptest};

use super::{Row, Rows};

fn rows(text: &[u8], separator: u8, at_once: usize) -> Vec<(Row, Vec<Vec<u8>>, u64)> {
    let input = std::io::BufReader::with_capacity(at_once, text);
    let mut rows = Rows::new(input, separator, b'\n', false);
    let mut all = Vec::new();
    while let Some(row) = rows.advance().unwrap() {
        all.push((row, rows.fields.clone(), rows.lines));
    }
    all
}

#[test]
fn quotes_hold_separators_lines_and_quotes() {
    let read = rows(b"a,\"b, \"\"c\"\"\r\nd\"\r\n,5\" pipe\r\n\"\"", b',', 3);
    let fields: Vec<Vec<&str>> =
        read.iter().map(|row| row.1.iter().map(|field| std::str::from_utf8(field).unwrap()).collect()).collect();
    assert_eq!(fields, [vec!["a", "b, \"c\"\r\nd"], vec!["", "5\" pipe"], vec![""]]);
    assert_eq!(read.iter().map(|row| row.2).collect::<Vec<_>>(), [2, 1, 1]);
}

#[test]
fn an_open_quote_and_text_behind_one_are_noticed() {
    assert_eq!(rows(b"a,\"b\nc,d\n", b',', 64)[0].0, Row::Open);
    assert_eq!(rows(b"a,\"b\" c\nd,e\n", b',', 64)[0].0, Row::TextBehindQuote);
}

proptest! {
    #[test]
    fn rows_written_with_quotes_read_back(
        table in vec(vec(any::<String>(), 2..4), 1..5),
        at_once in 1..20_usize,
    ) {
        let quoted = |field: &String| format!("\"{}\"", field.replace('"', "\"\""));
        let text: String =
            table.iter().map(|row| row.iter().map(quoted).collect::<Vec<_>>().join(";") + "\r\n").collect();
        let read = rows(text.as_bytes(), b';', at_once);
        let expected: Vec<Vec<Vec<u8>>> =
            table.iter().map(|row| row.iter().map(|field| field.clone().into_bytes()).collect()).collect();
        prop_assert_eq!(read.iter().map(|row| row.1.clone()).collect::<Vec<_>>(), expected);
        prop_assert_eq!(read.iter().filter(|row| row.0 != Row::Whole).count(), 0);
    }
}
