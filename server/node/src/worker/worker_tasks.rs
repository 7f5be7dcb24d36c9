//! Queues through which other threads run closures on a worker thread. There, a closure can use the worker's
//! coordinator without a lock.

use std::rc::Rc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Driver;

/// Maximum number of queued tasks per worker. A worker runs them between requests, so only a flood of new connections
/// comes near this limit.
const WAITING_MAX: usize = 1_024;

type Task = Box<dyn FnOnce(&Rc<Driver>) + Send>;

/// The queue of each worker.
pub struct WorkerTasks(Vec<Queue>);

struct Queue {
    sender: mpsc::Sender<Task>,
    /// Taken by the worker when it starts.
    receiver: Mutex<Option<mpsc::Receiver<Task>>>,
}

impl WorkerTasks {
    /// Creates a queue for each worker.
    pub fn new(workers: usize) -> Self {
        let queue = || {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            Queue { sender, receiver: Mutex::new(Some(receiver)) }
        };
        Self((0..workers).map(|_| queue()).collect())
    }

    /// Runs a task, which must be short, on a worker. Waits while the worker's queue is full. If the worker has ended,
    /// the task is dropped.
    pub async fn give(&self, worker: usize, task: impl FnOnce(&Rc<Driver>) + Send + 'static) {
        let _ = self.0[worker].sender.send(Box::new(task)).await;
    }

    /// Returns the number of operations in flight on the partition with this hash prefix, summed over all workers'
    /// coordinators. Returns `None` if a worker does not respond.
    pub async fn running(&self, prefix: u32) -> Option<usize> {
        let mut running = 0;
        for worker in 0..self.0.len() {
            let (answer, answered) = oneshot::channel();
            let tell = move |driver: &Rc<Driver>| {
                // The caller may have stopped waiting.
                let _ = answer.send(driver.in_flight_on(prefix));
            };
            self.give(worker, tell).await;
            running += answered.await.ok()?;
        }
        Some(running)
    }
}

/// Executes the tasks that are given to a worker, forever.
pub(super) async fn execute(driver: Rc<Driver>) {
    let queue = &driver.node.worker_tasks.0[driver.number];
    let receiver = queue.receiver.lock().take();
    let Some(mut receiver) = receiver else { return };
    while let Some(task) = receiver.recv().await {
        task(&driver);
    }
}
