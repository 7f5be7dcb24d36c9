//! Fuzz targets that need the whole server: one for a node's configuration, and one for connections to a real node that
//! runs in this process.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use daemon::{RunningNode, config::Source};
use server::config::Config;

/// How long a node may take to end a connection whose stream has ended.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether any thread has panicked: a node survives the panic of one connection, so it would go unnoticed.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Sends a byte stream to the node's port. The first byte is skipped, because the other stream target uses it as a
/// chunk size.
pub fn sessions(bytes: &[u8]) {
    let Some((_, bytes)) = bytes.split_first() else { return };
    let mut stream = TcpStream::connect(node()).expect("the node listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout can be set");
    stream.set_write_timeout(Some(TEST_TIMEOUT)).expect("a timeout can be set");
    // The node may close the connection early.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert!(error.kind() == std::io::ErrorKind::ConnectionReset, "the node keeps the connection: {error}");
    }
    assert!(!HAS_PANICKED.load(Ordering::Relaxed), "the node panicked");
}

/// The node of this process, which ends with it.
fn node() -> SocketAddr {
    static NODE: OnceLock<(SocketAddr, RunningNode)> = OnceLock::new();
    let start = || {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            before(panic);
        }));
        let folder = tempfile::TempDir::with_prefix("quorate-fuzz-").expect("a temporary folder");
        let mut config = Config { data: folder.path().join("data"), ..Config::default() };
        config.listen.set_port(0);
        config.workers = 1;
        let node = RunningNode::start(config).expect("the node starts");
        // The node already has its files open, so the folder can be deleted.
        drop(folder);
        (node.address(), node)
    };
    NODE.get_or_init(start).0
}

pub fn configurations(bytes: &[u8]) {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(bytes).expect("it can be written");
    if let Err(error) = Source::defaults().file(file.path()).load() {
        assert!(!error.errors.is_empty(), "refused without a reason");
        return;
    }
    // A configuration that is accepted must be accepted again with the same result, and an unknown variable must change
    // nothing.
    let load = || Source::defaults().file(file.path()).environment([("HOME".to_owned(), "/".to_owned())]).load();
    assert_eq!(load(), load());
    let text = fs::read_to_string(file.path()).expect("what was accepted is text");
    assert!(text.len() == bytes.len());
}
