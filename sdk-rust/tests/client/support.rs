//! Test helpers: an in-process cluster of fake nodes ([`stage`]), clients that connect to it, and an executor.

#[path = "../../../tests/support/src/ports.rs"]
#[allow(dead_code, unreachable_pub)]
mod ports;

use std::{
    net::TcpListener,
    ops::Deref,
    sync::{Arc, Mutex, mpsc},
    time::{Duration, Instant},
};

use quorate::{Action, Address, Builder, Client, Completer, Consistency, Error, NodeIndex, Operation, Reply};

pub(crate) use stage::{Act, layout};

/// A timeout that is longer than any test runs.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

/// How long a test waits for what is expected to happen. It detects hangs and says nothing about speed.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The fake cluster, with ways to connect to it.
pub(crate) struct Cluster(stage::Cluster);

impl Cluster {
    /// Starts `count` nodes, each in its own zone, with three owners for each key. Their ports are reserved, so that no
    /// other test reuses the port of a killed node.
    pub(crate) fn start(count: u16) -> Self {
        let addresses: Vec<String> = (0..count).map(|_| free_address()).collect();
        let map = Arc::default();
        let start = |(at, address)| {
            let listener = TcpListener::bind(address).unwrap();
            stage::Node::start(NodeIndex(at), listener, Arc::clone(&map), layout(&addresses, 1))
        };
        let nodes = (0..).zip(&addresses).map(start).collect();
        Self(stage::Cluster { nodes, map })
    }

    /// A builder whose timeouts only detect hangs: a call that is expected to time out sets its own.
    pub(crate) fn builder(&self) -> Builder {
        let builder = Client::builder().endpoints(&self.endpoints());
        builder.timeout(TEST_TIMEOUT).attempt_timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT)
    }

    /// A builder whose own timeouts never expire, for tests of other deadlines. A call that ignores those deadlines
    /// hangs.
    pub(crate) fn builder_without_timeouts(&self) -> Builder {
        self.builder().timeout(NEVER).attempt_timeout(NEVER).connect_timeout(NEVER)
    }

    pub(crate) async fn client(&self) -> Client {
        self.builder().connect().await.unwrap()
    }

    /// Blocks a node at its next call until the gate is dropped.
    pub(crate) fn block_node(&self, node: usize) -> Gate {
        let (gate, obstacle) = gate();
        self.node(node).script(move |_| {
            obstacle.block();
            Act::Serve
        });
        gate
    }
}

impl Deref for Cluster {
    type Target = stage::Cluster;

    fn deref(&self) -> &stage::Cluster {
        &self.0
    }
}

/// An address at which nothing listens, and which no other test uses.
pub(crate) fn free_address() -> String {
    ports::free_addresses(1)[0].to_string()
}

/// Keeps another thread blocked until it is dropped.
pub(crate) struct Gate {
    reached: mpsc::Receiver<()>,
    _release: mpsc::Sender<()>,
}

impl Gate {
    pub(crate) fn wait_until_reached(&self) {
        self.reached.recv_timeout(TEST_TIMEOUT).expect("the thread reaches the gate");
    }
}

/// The blocked thread's side of a [`Gate`].
struct Obstacle {
    reached: mpsc::Sender<()>,
    released: Mutex<mpsc::Receiver<()>>,
}

impl Obstacle {
    fn block(&self) {
        // Both fail at once when the gate is gone.
        _ = self.reached.send(());
        _ = self.released.lock().unwrap().recv();
    }
}

impl Completer for Obstacle {
    fn complete(&self, _token: u64, _result: Result<Reply, Error>) {
        self.block();
    }
}

fn gate() -> (Gate, Obstacle) {
    let ((reach, reached), (release, released)) = (mpsc::channel(), mpsc::channel());
    (Gate { reached, _release: release }, Obstacle { reached: reach, released: Mutex::new(released) })
}

/// Blocks the only I/O thread of a client until the gate is dropped; the thread then finds all that was submitted
/// meanwhile at once. Reads the key `gate` for that.
pub(crate) fn block_io_thread(client: &Client) -> Gate {
    let (gate, obstacle) = gate();
    client.submit(get_operation("gate"), Instant::now() + TEST_TIMEOUT, 0, Arc::new(obstacle)).unwrap();
    gate.wait_until_reached();
    gate
}

pub(crate) fn get_operation(key: &'static str) -> Operation {
    Operation {
        address: Address::new("default".into(), key.into()),
        consistency: Consistency::default(),
        action: Action::Get { without_values: false },
    }
}

/// Waits until every operation that was submitted has ended, and its result is delivered.
pub(crate) async fn wait_until_idle(client: &Client) {
    let began = Instant::now();
    loop {
        let stats = client.stats().await.unwrap();
        if stats.in_flight + stats.waiting == 0 {
            return;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "operations are left: {stats:?}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Runs a test on an executor other than tokio's: the client must not need one.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    let mut test = std::pin::pin!(test);
    let began = Instant::now();
    loop {
        if let std::task::Poll::Ready(result) = test.as_mut().poll(&mut context) {
            return result;
        }
        assert!(began.elapsed() < Duration::from_secs(300), "the test hangs");
        std::thread::park_timeout(Duration::from_secs(1));
    }
}
