//! The channel through which a node's other threads send messages to its cross-region replication thread. Messages are
//! handled in order, so a request to drain covers all work that was sent before it.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

use bytes::Bytes;
use control::regions::{Call, LinkReport, Origin, Response};
use dynamo::{
    coordinator::LocalWrite,
    ident::StoreKey,
    layout::BucketProperties,
    operation::{ErrorCode, Failure, Operation, Reply},
    reap::{self, RegionAsk},
    tick::Tick,
};
use parking_lot::Mutex;
use reports::regions::{RegionAction, RegionsReport};
use schema::convert::SetBucket;
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum bytes of records that are queued for streaming to other regions. Other messages are bounded by admission
/// control.
const WAITING_BYTES_MAX: usize = 16 << 20;

type Answer<T> = oneshot::Sender<Result<T, Failure>>;

pub enum Message {
    /// Keys to stream to other regions, each with its record, or `None` if the record exceeded the byte limit.
    Stream(Vec<(StoreKey, Option<Bytes>)>),
    Replicate(Vec<LocalWrite>, Tick, Answer<Vec<Reply>>),
    Forward(Vec<Operation>, Tick, Answer<Vec<Reply>>),
    /// A call, with the earliest time at which it can have reached this machine.
    Call(Origin, Box<Call>, Instant, Answer<Response>),
    Operator(RegionAction, Answer<RegionsReport>),
    SetBucket(SetBucket, Answer<bool>),
    ConfirmBucket(String, BucketProperties, Answer<()>),
    Audit(RegionAsk, Answer<reap::Reply>),
    Drain(Answer<()>),
    /// A barrier that is answered as soon as it is received. By then, all writes that the thread has admitted have been
    /// submitted.
    Turn(Answer<()>),
    /// Answered when the queues are empty.
    Flush(Answer<()>),
    /// Answered when the other regions have sent what they had queued for this one.
    AwaitQueues(Answer<()>),
    /// Answered when the partition with this ring position has what the primary region had.
    Pull(u64, Answer<()>),
}

pub struct RegionHandle {
    sender: mpsc::UnboundedSender<Message>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Message>>>,
    waiting_bytes: AtomicUsize,
    /// Open connections from other regions.
    pub connections: AtomicUsize,
    /// The status of this node's link to each region, with the region's name. Updated on every timer tick.
    pub links: watch::Sender<Vec<(String, LinkReport)>>,
}

impl RegionHandle {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            sender,
            receiver: Some(receiver).into(),
            waiting_bytes: 0.into(),
            connections: 0.into(),
            links: watch::Sender::default(),
        }
    }

    pub fn take_receiver(&self) -> Option<mpsc::UnboundedReceiver<Message>> {
        self.receiver.lock().take()
    }

    pub fn stream(&self, mut records: Vec<(StoreKey, Option<Bytes>)>) {
        if self.waiting_bytes.load(Ordering::Relaxed) >= WAITING_BYTES_MAX {
            records.iter_mut().for_each(|(_, record)| *record = None);
        }
        self.waiting_bytes.fetch_add(bytes_of(&records), Ordering::Relaxed);
        // After the thread has ended, the next start syncs everything.
        let _ = self.sender.send(Message::Stream(records));
    }

    pub fn note_received(&self, records: &[(StoreKey, Option<Bytes>)]) {
        self.waiting_bytes.fetch_sub(bytes_of(records), Ordering::Relaxed);
    }

    /// Sends a message now, and returns its future answer.
    pub fn ask<T, M: FnOnce(Answer<T>) -> Message>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<T, Failure>> + use<T, M> {
        let (answer, answered) = oneshot::channel();
        let _ = self.sender.send(message(answer));
        let stopped = |_| Failure::new(ErrorCode::ShuttingDown, "the node is shutting down").after_another();
        async move { answered.await.map_err(stopped)? }
    }
}

fn bytes_of(records: &[(StoreKey, Option<Bytes>)]) -> usize {
    records.iter().filter_map(|(_, record)| record.as_ref()).map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Message, RegionHandle, StoreKey, WAITING_BYTES_MAX};

    #[test]
    fn a_stalled_thread_gets_keys_without_records_until_it_catches_up() {
        let (handle, key) = (RegionHandle::new(), StoreKey([1; 32]));
        let mut receiver = handle.take_receiver().unwrap();
        let send = |bytes| handle.stream(vec![(key, Some(Bytes::from(vec![0; bytes])))]);
        let mut receive = || {
            let Ok(Message::Stream(records)) = receiver.try_recv() else { panic!("no records") };
            handle.note_received(&records);
            records[0].1.is_some()
        };
        [WAITING_BYTES_MAX - 1, 1, 1].into_iter().for_each(send);
        assert_eq!([receive(), receive(), receive()], [true, true, false]);
        send(1);
        assert!(receive());
    }
}
