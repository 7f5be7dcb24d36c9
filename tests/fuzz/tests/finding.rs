//! Tests that the fuzzer reports a target that panics. This is a separate test binary, because the panic would be
//! blamed on the in-process node that other targets share.

use std::time::Duration;

use quorate_fuzz::{Target, drive::drive};

#[test]
fn a_body_that_is_wrong_is_found_out() {
    // A buggy parser that trusts a length field in its input.
    fn trusting(bytes: &[u8]) {
        if let [b'l', length, rest @ ..] = bytes {
            assert!(rest.get(..usize::from(*length)).is_some(), "beyond the end");
        }
    }
    let target = Target { name: "trusting", body: trusting, seeds: || vec![("four", b"l\x04abcd".to_vec())] };
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let finding = drive(&target, 1, Duration::from_secs(5));
    std::panic::set_hook(hook);
    assert!(finding.is_err(), "it was not found");
}
