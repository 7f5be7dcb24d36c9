//! Test helpers that build raw RPC frames by hand, to simulate peers that violate the protocol.

use capnp::message::{Builder, HeapAllocator};
use capnp_rpc::rpc_capnp::message;

use crate::echo_capnp::echo;

/// The interface and the methods of `Echo`, for calls that are put together by hand.
const INTERFACE: u64 = 0x9ad1_4e50_c3f7_b821;
pub(crate) const SLOW: u16 = 1;
pub(crate) const LARGE: u16 = 3;
pub(crate) const SLOW_FORK: u16 = 7;

pub(crate) fn table(lengths_words: &[u32]) -> Vec<u8> {
    let mut table = (lengths_words.len() as u32 - 1).to_le_bytes().to_vec();
    lengths_words.iter().for_each(|length| table.extend(length.to_le_bytes()));
    table.resize(table.len().next_multiple_of(8), 0);
    table
}

pub(crate) fn frame(fill: impl FnOnce(message::Builder<'_>)) -> Vec<u8> {
    let mut message = Builder::new(HeapAllocator::new());
    fill(message.init_root());
    capnp::serialize::write_message_to_words(&message)
}

pub(crate) fn bootstrap(question: u32) -> Vec<u8> {
    frame(|root| root.init_bootstrap().set_question_id(question))
}

/// Builds a call on the answer to question 0, with one numeric parameter and `capabilities` null capabilities.
pub(crate) fn call(question: u32, method: u16, parameter: u32, capabilities: u32) -> Vec<u8> {
    call_on((0, &[]), question, method, parameter, capabilities)
}

/// Like `call`, but targets the capability at `path` in the answer to any question.
pub(crate) fn call_on(
    (answer, path): (u32, &[u16]),
    question: u32,
    method: u16,
    parameter: u32,
    capabilities: u32,
) -> Vec<u8> {
    frame(|root| {
        let mut call = root.init_call();
        call.set_question_id(question);
        call.set_interface_id(INTERFACE);
        call.set_method_id(method);
        let mut target = call.reborrow().init_target().init_promised_answer();
        target.set_question_id(answer);
        let mut transform = target.init_transform(path.len() as u32);
        for (at, field) in path.iter().enumerate() {
            transform.reborrow().get(at as u32).set_get_pointer_field(*field);
        }
        let mut params = call.init_params();
        params.reborrow().init_cap_table(capabilities);
        params.init_content().init_as::<echo::large_params::Builder<'_>>().set_bytes(parameter);
    })
}

pub(crate) fn finish(question: u32) -> Vec<u8> {
    frame(|root| root.init_finish().set_question_id(question))
}
