//! Tests for parsing the W3C `traceparent` header.

use schema::convert::TraceContext;

#[test]
fn the_headers_of_the_standard_are_read() {
    let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let context = TraceContext::parse(text).unwrap();
    assert!(context.is_sampled && context.span == 0x00f0_67aa_0ba9_02b7);
    assert_eq!(context.to_string(), text);
    assert!(!TraceContext::parse(&text.replace("-01", "-00")).unwrap().is_sampled);
    let later = format!("01{}-more", &text[2..]);
    assert_eq!(TraceContext::parse(&later), Some(context));
    let zero = "00-00000000000000000000000000000000-00f067aa0ba902b7-01";
    for wrong in ["", "00", zero, &text.to_uppercase(), &format!("{text}-more"), &format!("ff{}", &text[2..])] {
        assert_eq!(TraceContext::parse(wrong), None, "{wrong}");
    }
}
