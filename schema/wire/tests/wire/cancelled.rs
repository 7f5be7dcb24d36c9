//! Tests for call cancellation: a cancelled call still gets an answer, and leaks nothing.

use std::time::Duration;

use capnp::message::ReaderOptions;
use capnp_rpc::rpc_capnp::{message, return_};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::Limits;

use crate::frames::{LARGE, SLOW, SLOW_FORK, bootstrap, call, call_on, finish};
use crate::service::{EchoServer, admitted, echo, on_one_thread};

/// A delay longer than any test may take.
const FOR_EVER_MS: u32 = 600_000;

#[derive(Debug, PartialEq)]
enum Answer {
    Results,
    Exception,
    Canceled,
}

/// A raw peer that has bootstrapped the server's object as the answer to question 0.
struct Peer(TcpStream);

impl Peer {
    async fn of(server: &EchoServer) -> Self {
        let mut peer = Self(TcpStream::connect(server.address).await.unwrap());
        peer.send(&[bootstrap(0)]).await;
        assert_eq!(peer.answer().await, (0, Answer::Results));
        peer
    }

    async fn send(&mut self, frames: &[Vec<u8>]) {
        self.0.write_all(&frames.concat()).await.unwrap();
    }

    /// Reads the next answer, and returns it with its question id.
    async fn answer(&mut self) -> (u32, Answer) {
        let mut frame = vec![0; 8];
        self.0.read_exact(&mut frame).await.unwrap();
        assert_eq!(frame[..4], [0; 4], "a short answer has one segment");
        let words = u32::from_le_bytes(frame[4..].try_into().unwrap()) as usize;
        frame.resize(8 + 8 * words, 0);
        self.0.read_exact(&mut frame[8..]).await.unwrap();
        let frame = capnp::serialize::read_message(&frame[..], ReaderOptions::new()).unwrap();
        let message::Return(answer) = frame.get_root::<message::Reader<'_>>().unwrap().which().unwrap() else {
            panic!("no answer")
        };
        let answer = answer.unwrap();
        let kind = match answer.which().unwrap() {
            return_::Results(_) => Answer::Results,
            return_::Exception(_) => Answer::Exception,
            return_::Canceled(()) => Answer::Canceled,
            _ => panic!("an unusual answer"),
        };
        (answer.get_answer_id(), kind)
    }
}

#[test]
fn a_cancelled_call_is_answered_and_its_number_can_be_used_again() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let mut peer = Peer::of(&server).await;
        for _ in 0..1000 {
            peer.send(&[call(1, SLOW, FOR_EVER_MS, 0), finish(1)]).await;
            assert_eq!(peer.answer().await, (1, Answer::Canceled));
        }
        peer.send(&[call(1, LARGE, 10, 0)]).await;
        assert_eq!(peer.answer().await, (1, Answer::Results));
        assert_eq!(server.handles.borrow()[0].calls_in_flight(), 0);
        assert_eq!((server.shared.running.get(), server.shared.served.get()), (0, 0));
    });
}

#[test]
fn calls_cancelled_by_the_thousand_at_a_time_are_all_answered() {
    on_one_thread(async {
        let server = EchoServer::start(Limits { answers_unfinished: 300, ..admitted() });
        let mut peer = Peer::of(&server).await;
        let frames: Vec<_> =
            (1..=5000).flat_map(|question| [call(question, SLOW, FOR_EVER_MS, 0), finish(question)]).collect();
        peer.send(&frames).await;
        let mut answered = Vec::new();
        for _ in 1..=5000 {
            let (question, answer) = peer.answer().await;
            assert_eq!(answer, Answer::Canceled);
            answered.push(question);
        }
        answered.sort_unstable();
        assert!(answered.into_iter().eq(1..=5000));
    });
}

#[test]
fn saying_finish_twice_changes_nothing() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let mut peer = Peer::of(&server).await;
        peer.send(&[call(1, SLOW, FOR_EVER_MS, 0), finish(1), finish(1), finish(7), call(2, LARGE, 10, 0)]).await;
        let mut answers = [peer.answer().await, peer.answer().await];
        answers.sort_by_key(|(question, _)| *question);
        assert_eq!(answers, [(1, Answer::Canceled), (2, Answer::Results)]);
        peer.send(&[call(1, LARGE, 10, 0)]).await;
        assert_eq!(peer.answer().await, (1, Answer::Results));
    });
}

#[test]
fn a_call_on_whose_results_another_builds_is_carried_out() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let mut peer = Peer::of(&server).await;
        peer.send(&[call(1, SLOW_FORK, 50, 0), call_on((1, &[0]), 2, LARGE, 10, 0), finish(1)]).await;
        // The new object is the peer's, and is released by its `Finish`.
        assert_eq!(peer.answer().await, (1, Answer::Results));
        assert_eq!(peer.answer().await, (2, Answer::Results));
        peer.send(&[call(1, LARGE, 10, 0)]).await;
        assert_eq!(peer.answer().await, (1, Answer::Results));
    });
}

#[test]
fn an_object_that_can_not_be_stopped_answers_when_it_is_done() {
    on_one_thread(async {
        let server = EchoServer::start(admitted());
        let (client, handle) = server.client().await;
        let object = client.slow_fork_request().send().promise.await.unwrap().get().unwrap().get_echo().unwrap();
        let mut request = object.slow_request();
        request.get().set_millis(50);
        let waited = tokio::time::timeout(Duration::from_millis(1), request.send().promise).await;
        assert!(waited.is_err());
        assert_eq!(echo(&client, b"meanwhile").await.unwrap(), b"meanwhile");
        while handle.own_calls_in_flight() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(server.shared.served.get(), 2);
    });
}
