//! Tests that *direct* calls, which bypass `capnp-rpc` on the client or the server, behave like ordinary calls.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use capnp::traits::HasTypeId;
use capnp::{ErrorKind, any_pointer};
use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use wire::{CloseReason, ConnectionHandle, DirectAnswer, DirectMethod, Limits};

use crate::echo_capnp::echo;
use crate::frames::{LARGE, SLOW, bootstrap, frame};
use crate::service::{DIRECT_METHODS, EchoServer, MIB, Service, admitted, budget, echo, on_one_thread};

/// A delay longer than any test may take.
const FOR_EVER_MS: u32 = 600_000;

async fn method(client: &echo::Client, handle: &ConnectionHandle, ordinal: u16) -> DirectMethod {
    let fork = fork(client).await;
    let read = |results: any_pointer::Reader<'_>| results.get_as::<echo::fork_results::Reader<'_>>()?.get_echo();
    handle.direct_method(&fork.client, (echo::Client::TYPE_ID, ordinal), read).unwrap()
}

/// Calls `slow` or `large`, which both take one number.
fn call(method: &DirectMethod, number: u32) -> impl Future<Output = capnp::Result<DirectAnswer>> + use<> {
    method.call(move |params| params.init_as::<echo::large_params::Builder<'_>>().set_bytes(number))
}

fn length(answer: capnp::Result<DirectAnswer>) -> capnp::Result<usize> {
    Ok(answer?.results()?.get_as::<echo::large_results::Reader<'_>>()?.get_data()?.len())
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Serves one object on an in-memory connection. The object is returned by a call, because calls on the bootstrap
/// object target a promised answer instead of an export.
async fn connect(object: echo::Client) -> echo::Client {
    struct Bootstrap(echo::Client);

    impl echo::Server for Bootstrap {
        async fn fork(self: Rc<Self>, _: echo::ForkParams, mut results: echo::ForkResults) -> capnp::Result<()> {
            results.get().set_echo(self.0.clone());
            Ok(())
        }
    }

    let (here, there) = tokio::io::duplex(MIB);
    let ((reader, writer), (client_reader, client_writer)) = (tokio::io::split(there), tokio::io::split(here));
    let bootstrap: echo::Client = wire::new_client(Bootstrap(object));
    wire::serve_over(reader, writer, admitted(), budget(), bootstrap.client).serve_directly(DIRECT_METHODS);
    fork(&wire::connect_over(client_reader, client_writer, Limits::client(MIB), budget()).0).await
}

async fn fork(client: &echo::Client) -> echo::Client {
    client.fork_request().send().promise.await.unwrap().get().unwrap().get_echo().unwrap()
}

#[test]
fn results_and_exceptions_reach_their_callers() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let (client, handle) = server.client().await;
        let large = method(&client, &handle, LARGE).await;
        for _ in 0..2 {
            let answers = join_all((0..300).map(|bytes| call(&large, bytes))).await;
            assert!(answers.into_iter().map(|answer| length(answer).unwrap()).eq(0..300));
        }
        let error = length(call(&large, u32::MAX).await).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Failed);
        assert!(error.extra.contains("too many"), "{error}");
        assert_eq!(length(call(&large, MIB as u32).await).unwrap(), MIB);
        assert_eq!((handle.own_calls_in_flight(), server.handles.borrow()[0].calls_in_flight()), (0, 0));
    });
}

#[test]
fn dropped_calls_are_cancelled_and_the_limit_of_calls_holds() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { calls_in_flight: 8, ..admitted() });
        let (client, handle) = server.client().await;
        let slow = method(&client, &handle, SLOW).await;
        for _ in 0..20 {
            let calls: Vec<_> = (0..8).map(|_| call(&slow, FOR_EVER_MS)).collect();
            until(|| server.shared.running.get() == 8).await;
            drop(calls);
            until(|| server.shared.running.get() == 0).await;
        }
        assert!(join_all((0..100).map(|_| call(&slow, 1))).await.iter().all(Result::is_ok));
        assert_eq!((server.shared.most_running.get(), server.shared.served.get()), (8, 100));
        assert_eq!(handle.own_calls_in_flight(), 0);
    });
}

#[test]
fn the_end_of_a_connection_fails_its_calls_and_frees_its_objects() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let owners = Rc::strong_count(&server.shared);
        let (client, handle) = server.client().await;
        let slow = method(&client, &handle, SLOW).await;
        call(&slow, 0).await.unwrap();
        let running = call(&slow, FOR_EVER_MS);
        until(|| server.shared.running.get() == 1).await;
        handle.close();
        assert_eq!(length(running.await).unwrap_err().kind, ErrorKind::Disconnected);
        assert_eq!(length(call(&slow, 0).await).unwrap_err().kind, ErrorKind::Disconnected);
        until(|| Rc::strong_count(&server.shared) == owners).await;
    });
}

#[test]
fn a_question_id_in_use_ends_the_connection() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let slow = |question| {
            frame(|root| {
                let mut call = root.init_call();
                call.set_question_id(question);
                call.set_interface_id(echo::Client::TYPE_ID);
                call.set_method_id(SLOW);
                call.reborrow().init_target().set_imported_cap(0);
                call.init_params().init_content().init_as::<echo::slow_params::Builder<'_>>().set_millis(FOR_EVER_MS);
            })
        };
        let mut peer = TcpStream::connect(server.address).await.unwrap();
        peer.write_all(&[bootstrap(0), slow(1), slow(2)].concat()).await.unwrap();
        until(|| server.shared.running.get() == 2).await;
        peer.write_all(&slow(2)).await.unwrap();
        assert!(matches!(server.reasons(1).await[..], [CloseReason::Protocol { .. }]));
        assert_eq!(server.shared.most_running.get(), 2);

        // The RPC layer keeps the answer to the bootstrap until its `Finish`.
        let mut peer = TcpStream::connect(server.address).await.unwrap();
        peer.write_all(&[bootstrap(0), slow(1)].concat()).await.unwrap();
        until(|| server.shared.running.get() == 1).await;
        peer.write_all(&slow(0)).await.unwrap();
        assert!(matches!(server.reasons(2).await[1], CloseReason::Protocol { .. }));
    });
}

#[test]
fn every_call_passes_the_gate_in_the_order_in_which_it_was_sent() {
    on_one_thread(async {
        let (seen, is_closed) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(false)));
        let (methods, refuses) = (Rc::clone(&seen), Rc::clone(&is_closed));
        let gate: wire::Gate = Rc::new(move |_, method, _| {
            methods.borrow_mut().push(method);
            if refuses.get() { Err(capnp::Error::failed("no entry".to_owned())) } else { Ok(false) }
        });
        let client =
            connect(wire::new_gated_client(Service { handle: Rc::default(), shared: Rc::default() }, gate)).await;
        let send = |_| (client.echo_request().send().promise, client.admit_request().send().promise);
        for (direct, other) in (0..200).map(send).collect::<Vec<_>>() {
            assert!(direct.await.is_ok() && other.await.is_ok());
        }
        assert_eq!(*seen.borrow(), [0, 5].repeat(200));
        is_closed.set(true);
        assert!(echo(&client, b"again").await.unwrap_err().extra.contains("no entry"));
    });
}

#[test]
fn a_reused_export_id_reaches_its_new_object() {
    struct Numbered(u8, Cell<u8>);

    impl echo::Server for Numbered {
        async fn echo(self: Rc<Self>, _: echo::EchoParams, mut results: echo::EchoResults) -> capnp::Result<()> {
            results.get().set_data(&[self.0]);
            Ok(())
        }

        async fn fork(self: Rc<Self>, _: echo::ForkParams, mut results: echo::ForkResults) -> capnp::Result<()> {
            self.1.set(self.1.get() + 1);
            results.get().set_echo(wire::new_client(Self(self.1.get(), Cell::new(0))));
            Ok(())
        }
    }

    on_one_thread(async {
        let client = connect(wire::new_client(Numbered(0, Cell::new(0)))).await;
        for number in 1..10 {
            let fork = fork(&client).await;
            for _ in 0..3 {
                assert_eq!(echo(&fork, b"").await.unwrap(), [number]);
                assert_eq!(echo(&client, b"").await.unwrap(), [0]);
            }
        }
    });
}
