//! Tests with malicious peers on raw sockets: each protocol or limit violation closes that peer's connection, and no
//! other.

use std::time::Duration;

use proptest::prelude::{any, prop};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use wire::{Budget, CloseReason, Limits};

use crate::frames::{LARGE, SLOW, bootstrap, call, finish, frame, table};
use crate::service::{EchoServer, MIB, admitted, echo, on_one_thread};

/// A timeout that expires quickly in a test.
const SOON: Duration = Duration::from_millis(300);

/// A timeout that a well-behaved peer meets even on a busy machine.
const AMPLE: Duration = Duration::from_secs(4);

/// Sends these bytes while another client is served, and returns the server's reason for closing the connection.
async fn end_of(limits: Limits, bytes: &[u8]) -> CloseReason {
    let server = EchoServer::start(limits);
    let (bystander, _handle) = server.client().await;
    echo(&bystander, b"before").await.unwrap();
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(bytes).await.unwrap();
    let reason = server.reasons(1).await[0].clone();
    assert_eq!(echo(&bystander, b"after").await.unwrap(), b"after");
    reason
}

#[test]
fn tables_beyond_the_limits_end_the_connection_at_once() {
    on_one_thread(async {
        let limits = admitted();
        let limit_bytes = limits.frame_bytes;
        assert_eq!(
            end_of(limits.clone(), &512_u32.to_le_bytes()).await,
            CloseReason::TooManySegments { announced: 513, limit: 512 }
        );
        let announced_bytes = 8 + (64 << 20);
        assert_eq!(
            end_of(limits.clone(), &table(&[8 << 20])).await,
            CloseReason::FrameTooLarge { announced_bytes, limit_bytes }
        );
        let many = end_of(limits, &table(&[u32::MAX; 512])).await;
        assert!(matches!(many, CloseReason::FrameTooLarge { .. }), "{many:?}");
    });
}

#[test]
fn bytes_that_are_no_message_end_the_connection() {
    on_one_thread(async {
        for body in [vec![], vec![0xFF; 8], vec![0x55; 4096]] {
            let bytes = [table(&[body.len() as u32 / 8]), body].concat();
            let reason = end_of(admitted(), &bytes).await;
            assert!(matches!(reason, CloseReason::Malformed { .. } | CloseReason::Protocol { .. }), "{reason:?}");
        }
    });
}

#[test]
fn an_abort_is_remembered_with_its_words() {
    on_one_thread(async {
        let bytes = frame(|root| root.init_abort().set_reason("enough of this"));
        let reason = end_of(admitted(), &bytes).await;
        assert!(matches!(&reason, CloseReason::Protocol { detail } if detail.contains("enough of this")), "{reason:?}");
    });
}

#[test]
fn an_incomplete_frame_is_cut_after_its_time_wherever_it_stops() {
    on_one_thread(async {
        let limits = Limits { frame_timeout: SOON, ..admitted() };
        let large = table(&[MIB as u32 / 8]);
        for bytes in
            [vec![0; 3], large.clone(), [large.clone(), vec![0; 20_000]].concat(), [large, vec![0; 100_000]].concat()]
        {
            assert_eq!(end_of(limits.clone(), &bytes).await, CloseReason::FrameTimeout { limit: SOON });
        }
    });
}

#[test]
fn dripping_bytes_do_not_extend_the_time_of_a_frame() {
    on_one_thread(async {
        for head in [table(&[100]), [table(&[MIB as u32 / 8]), vec![0; 40_000]].concat()] {
            let server = EchoServer::start(Limits { frame_timeout: SOON, ..admitted() });
            let mut socket = TcpStream::connect(server.address).await.unwrap();
            socket.write_all(&head).await.unwrap();
            while socket.write_all(&[0]).await.is_ok() && server.reasons.borrow().is_empty() {
                sleep(SOON / 20).await;
            }
            assert_eq!(server.reasons(1).await, [CloseReason::FrameTimeout { limit: SOON }]);
        }
    });
}

#[test]
fn a_large_frame_may_outlast_its_timeout_while_it_makes_progress() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { frame_timeout: AMPLE, ..admitted() });
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        let mut body = bootstrap(0).split_off(8);
        body.resize(MIB, 0);
        socket.write_all(&table(&[MIB as u32 / 8])).await.unwrap();
        for part in body.chunks(MIB / 16) {
            sleep(AMPLE / 12).await;
            socket.write_all(part).await.unwrap();
        }
        socket.read_exact(&mut [0; 8]).await.unwrap();
        assert_eq!(*server.reasons.borrow(), []);
    });
}

#[test]
fn progress_does_not_extend_a_frame_while_another_waits_for_its_memory() {
    on_one_thread(async {
        let server = EchoServer::start_with(Limits { frame_timeout: SOON, ..admitted() }, Budget::new(6 * MIB));
        let head = [table(&[4 * MIB as u32 / 8]), vec![0; 40_000]].concat();
        let mut slow = TcpStream::connect(server.address).await.unwrap();
        slow.write_all(&head).await.unwrap();
        let mut waiting = TcpStream::connect(server.address).await.unwrap();
        waiting.write_all(&head).await.unwrap();
        let part = vec![0; MIB / 16];
        while slow.write_all(&part).await.is_ok() && server.reasons.borrow().is_empty() {
            sleep(SOON / 10).await;
        }
        assert_eq!(server.reasons(1).await[0], CloseReason::FrameTimeout { limit: SOON });
    });
}

#[test]
fn an_idle_connection_and_slow_whole_frames_are_not_cut() {
    on_one_thread(async {
        let frame_timeout = AMPLE;
        let server = EchoServer::start(Limits { frame_timeout, ..admitted() });
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        for question in 0..12 {
            // Each frame takes a tenth of the timeout, so together they take longer than it.
            let frame = bootstrap(question);
            let (start, rest) = frame.split_at(5);
            socket.write_all(start).await.unwrap();
            sleep(frame_timeout / 10).await;
            socket.write_all(rest).await.unwrap();
            let mut answer = [0; 8];
            socket.read_exact(&mut answer).await.unwrap();
        }
        sleep(frame_timeout + SOON).await;
        assert_eq!(*server.reasons.borrow(), []);
    });
}

#[test]
fn a_stream_that_ends_inside_a_frame_is_told_from_one_that_ends_after_it() {
    on_one_thread(async {
        for (bytes, expected) in [
            (bootstrap(0), CloseReason::PeerClosed),
            (vec![], CloseReason::PeerClosed),
            (bootstrap(0)[..20].to_vec(), CloseReason::PeerClosedInFrame),
            ([table(&[MIB as u32 / 8]), vec![0; 100_000]].concat(), CloseReason::PeerClosedInFrame),
        ] {
            let server = EchoServer::start(admitted());
            let mut socket = TcpStream::connect(server.address).await.unwrap();
            socket.write_all(&bytes).await.unwrap();
            socket.shutdown().await.unwrap();
            assert_eq!(server.reasons(1).await, [expected]);
        }
    });
}

#[test]
fn an_unidentified_peer_has_small_frames_and_little_time_and_an_admitted_peer_has_more() {
    on_one_thread(async {
        let limits = Limits { hello_timeout: Some(AMPLE), ..Limits::server(MIB) };
        let limit_bytes = limits.frame_bytes_before_hello;
        let server = EchoServer::start(limits);
        let (unidentified, _handle) = server.client().await;
        assert!(echo(&unidentified, &[7; 100_000]).await.is_err());
        assert!(
            matches!(server.reasons(1).await[0], CloseReason::FrameTooLarge { limit_bytes: limit, .. } if limit == limit_bytes)
        );
        let (known, _handle) = server.client().await;
        known.admit_request().send().promise.await.map(|_| ()).unwrap();
        assert_eq!(echo(&known, &[7; 100_000]).await.unwrap(), [7; 100_000]);
        let _silent = TcpStream::connect(server.address).await.unwrap();
        assert_eq!(server.reasons(2).await[1], CloseReason::HelloTimeout { limit: AMPLE });
        assert_eq!(echo(&known, b"still welcome").await.unwrap(), b"still welcome");
    });
}

/// A connection that asks for large answers and reads none of them.
async fn unread_answers(server: &EchoServer, answers: u32, answer_bytes: usize) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    let mut bytes = bootstrap(0);
    (1..=answers).for_each(|question| bytes.extend(call(question, LARGE, answer_bytes as u32, 0)));
    socket.write_all(&bytes).await.unwrap();
    socket
}

#[test]
fn a_peer_that_reads_nothing_is_dropped_when_too_much_waits_for_it() {
    on_one_thread(async {
        let limits = Limits { outgoing_pause_bytes: usize::MAX, ..admitted() };
        let server = EchoServer::start(limits.clone());
        let _socket = unread_answers(&server, 40, MIB).await;
        let reason = server.reasons(1).await[0].clone();
        assert!(
            matches!(reason, CloseReason::OutgoingOverflow { queued_bytes, .. } if queued_bytes < limits.outgoing_bytes + 2 * MIB),
            "{reason:?}"
        );
        assert_eq!(server.handles.borrow()[0].bytes_queued(), 0);
    });
}

#[test]
fn a_peer_that_reads_nothing_is_given_no_more_answers_and_dropped_after_a_while() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { outgoing_stall: SOON, ..admitted() });
        let _socket = unread_answers(&server, 200, MIB).await;
        let mut most_queued = 0;
        while server.reasons.borrow().is_empty() {
            most_queued = server.handles.borrow().first().map_or(0, |handle| handle.bytes_queued()).max(most_queued);
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(server.reasons(1).await, [CloseReason::OutgoingStalled { limit: SOON }]);
        assert!((1..6 * MIB).contains(&most_queued), "{most_queued} bytes were queued at most");
    });
}

#[test]
fn reading_a_byte_now_and_then_is_not_reading() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { outgoing_stall: SOON, ..admitted() });
        let mut socket = unread_answers(&server, 200, MIB).await;
        while server.reasons.borrow().is_empty() {
            let _ = socket.read(&mut [0; 64]).await;
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(server.reasons(1).await, [CloseReason::OutgoingStalled { limit: SOON }]);
    });
}

#[test]
fn a_slow_but_steady_reader_gets_everything() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { outgoing_stall: AMPLE, ..admitted() });
        let mut socket = unread_answers(&server, 64, MIB).await;
        let mut buffer = vec![0; MIB];
        // Answers wait at the server for longer than the limit.
        for _ in 0..64 {
            socket.read_exact(&mut buffer).await.unwrap();
            sleep(AMPLE / 40).await;
        }
        assert_eq!(*server.reasons.borrow(), []);
    });
}

#[test]
fn answers_that_are_never_finished_are_counted() {
    on_one_thread(async {
        let bytes: Vec<u8> = (0..5000).flat_map(bootstrap).collect();
        assert_eq!(end_of(admitted(), &bytes).await, CloseReason::TooManyAnswers { answers: 4097, limit: 4096 });
        let finished: Vec<u8> =
            (0..20_000).flat_map(|question| [bootstrap(question), finish(question)].concat()).collect();
        let goodbye = frame(|root| root.init_abort().set_reason("goodbye"));
        let reason = end_of(admitted(), &[finished, goodbye].concat()).await;
        assert!(matches!(&reason, CloseReason::Protocol { detail } if detail.contains("goodbye")), "{reason:?}");
    });
}

#[test]
fn a_long_list_of_capabilities_is_refused_before_anybody_walks_it() {
    on_one_thread(async {
        let bytes = [bootstrap(0), call(1, SLOW, 0, 64), call(2, SLOW, 0, 65)].concat();
        assert_eq!(end_of(admitted(), &bytes).await, CloseReason::TooManyCapabilities { count: 65, limit: 64 });
    });
}

#[test]
fn announced_bytes_take_nothing_from_the_budget_that_others_need() {
    on_one_thread(async {
        let budget = Budget::new(16 * MIB);
        let server = EchoServer::start_with(admitted(), budget.clone());
        let mut sockets = Vec::new();
        for _ in 0..50 {
            let mut socket = TcpStream::connect(server.address).await.unwrap();
            socket.write_all(&table(&[8 * MIB as u32 / 8])).await.unwrap();
            sockets.push(socket);
        }
        let (client, _handle) = server.client().await;
        assert_eq!(echo(&client, &[3; MIB]).await.unwrap(), [3; MIB]);
        assert_eq!(*server.reasons.borrow(), []);
        assert_eq!(budget.used(), 0);
    });
}

#[test]
fn damaged_conversations_never_harm_anybody_else() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { frame_timeout: SOON, ..admitted() });
        let (bystander, _handle) = server.client().await;
        let clean: Vec<u8> = [
            bootstrap(0),
            call(1, SLOW, 1, 2),
            call(2, LARGE, 3000, 0),
            finish(1),
            frame(|root| root.init_release().set_id(0)),
            call(3, LARGE, 10, 0),
        ]
        .concat();
        let mut runner = TestRunner::deterministic();
        let damage = (prop::collection::vec((0..clean.len(), any::<u8>()), 1..6), clean.len() * 7 / 8..=clean.len());
        for round in 1..=400 {
            let mut bytes = clean.clone();
            let (changes, length) = damage.new_tree(&mut runner).unwrap().current();
            changes.into_iter().for_each(|(position, value)| bytes[position] = value);
            bytes.truncate(length);
            let mut socket = TcpStream::connect(server.address).await.unwrap();
            let _ = socket.write_all(&bytes).await;
            let _ = socket.shutdown().await;
            let _ = socket.read_to_end(&mut Vec::new()).await;
            server.reasons(round).await;
        }
        assert_eq!(echo(&bystander, b"alive").await.unwrap(), b"alive");
        let panics =
            server.reasons.borrow().iter().filter(|reason| matches!(reason, CloseReason::Panicked { .. })).count();
        assert_eq!(panics, 0);
    });
}
