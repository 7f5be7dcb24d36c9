//! The control socket of `quorate dev`, through which a second invocation asks the one that runs the cluster to start
//! or kill nodes.
//!
//! It serves the [testkit's protocol](crate::testkit::protocol) on a Unix socket that is named after a node's address,
//! so any address of the cluster finds it, and it serves only processes of the same user. The server acts only on
//! processes that it started itself. Killing a node on request does not shut down the others.

use std::{fs, io, net::SocketAddr, path::PathBuf, time::Duration};

use rustix::process::geteuid;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    exit::{CommandError, Exit},
    local::{LocalCluster, system},
    testkit::{protocol::Command, session::Session},
};

/// The maximum line length: a reply describes at most a few hundred nodes.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// How long the other process may take to write its request, which it does at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a reply may take: a node has a minute to start, and the demonstration may have to finish first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The maximum number of queued requests; further ones wait in the socket's backlog.
const WAITING_MAX: usize = 8;

/// A command line, and the channel for its reply.
#[derive(Debug)]
pub(super) struct PendingRequest {
    line: Vec<u8>,
    answer: oneshot::Sender<Value>,
}

/// The listening side of the socket, in the process that runs the nodes.
#[derive(Debug)]
pub(super) struct Control {
    orders: mpsc::Receiver<PendingRequest>,
    sender: mpsc::Sender<PendingRequest>,
}

impl Control {
    /// Listens under the addresses of these nodes.
    pub(super) fn listen(addresses: impl IntoIterator<Item = SocketAddr>) -> Result<Self, CommandError> {
        let (sender, orders) = mpsc::channel(WAITING_MAX);
        let control = Self { orders, sender };
        addresses.into_iter().try_for_each(|address| control.listen_at(address))?;
        Ok(control)
    }

    fn listen_at(&self, address: SocketAddr) -> Result<(), CommandError> {
        let listener = bind(address)
            .map_err(|error| CommandError::failed(format!("can't listen on the control socket: {error}")))?;
        tokio::spawn(serve(listener, self.sender.clone()));
        Ok(())
    }

    pub(super) async fn next(&mut self) -> PendingRequest {
        match self.orders.recv().await {
            Some(order) => order,
            // Impossible while `self` holds a sender.
            None => std::future::pending().await,
        }
    }
}

/// Sends a request to the `quorate dev` that runs a node at one of these addresses.
pub(super) async fn ask(endpoints: &[String], request: &Value) -> Result<Value, CommandError> {
    let Some(stream) = connect(endpoints).await else {
        let message = format!("no quorate dev started by this user has a node at {}", endpoints.join(" or "));
        return Err(CommandError::new(Exit::Unavailable, message)
            .next("start quorate dev in another terminal; if it is already running, pass its --endpoints or --dir"));
    };
    let answer = timeout(ANSWER_TIMEOUT, exchange(stream, request)).await;
    let silent = |why: String| {
        CommandError::new(
            Exit::MaybeApplied,
            format!("the running quorate dev {why}; the request may have been carried out"),
        )
    };
    match answer {
        Ok(Ok(reply)) => match reply["error"].as_str() {
            Some(refused) => Err(CommandError::new(Exit::Refused, refused)),
            None => Ok(reply),
        },
        Ok(Err(error)) => Err(silent(format!("closed the connection: {error}"))),
        Err(_) => Err(silent(format!("did not respond within {} s", ANSWER_TIMEOUT.as_secs()))),
    }
}

async fn exchange(stream: UnixStream, request: &Value) -> io::Result<Value> {
    let mut stream = BufReader::new(stream);
    write_line(stream.get_mut(), request).await?;
    Ok(serde_json::from_slice(&read_line(&mut stream).await?)?)
}

async fn connect(endpoints: &[String]) -> Option<UnixStream> {
    for address in endpoints.iter().filter_map(|endpoint| endpoint.parse::<SocketAddr>().ok()) {
        if let Ok(path) = path(address)
            && let Ok(stream) = UnixStream::connect(path).await
            && is_mine(&stream)
        {
            return Some(stream);
        }
    }
    None
}

async fn serve(listener: UnixListener, orders: mpsc::Sender<PendingRequest>) {
    // One after the other: people type these requests.
    while let Ok((stream, _)) = listener.accept().await {
        if is_mine(&stream) {
            // An error means that the client has gone: there is nothing left to do for it.
            let _ = converse(stream, &orders).await;
        }
    }
}

async fn converse(stream: UnixStream, orders: &mpsc::Sender<PendingRequest>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let line = timeout(REQUEST_TIMEOUT, read_line(&mut stream)).await??;
    let (answer, answered) = oneshot::channel();
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    orders.send(PendingRequest { line, answer }).await.map_err(|error| gone(error.to_string()))?;
    let answer = answered.await.map_err(|error| gone(error.to_string()))?;
    write_line(stream.get_mut(), &answer).await
}

async fn write_line(stream: &mut UnixStream, value: &Value) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

async fn read_line(stream: &mut BufReader<UnixStream>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    Ok(line)
}

/// Whether the process at the other end belongs to the same user: any user may connect to such a socket, or create one.
fn is_mine(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

fn bind(address: SocketAddr) -> io::Result<UnixListener> {
    let path = path(address)?;
    // This process has reserved the address, so a socket file is left over from an earlier cluster.
    if path.exists() {
        fs::remove_file(&path)?;
    }
    UnixListener::bind(path)
}

fn path(address: SocketAddr) -> io::Result<PathBuf> {
    system::socket_path(&format!("quorate-dev-{address}"))
}

pub(super) async fn serve_request(order: PendingRequest, cluster: &mut LocalCluster, control: &Control) {
    let mut session = Session::new(cluster);
    let request = session.parse(&order.line);
    let command = request.command.clone();
    let reply = session.answer(request).await;
    let node = &reply["nodes"][reply["node"].as_u64().unwrap_or(0) as usize];
    let name = node["name"].as_str().unwrap_or_default();
    match command.ok().filter(|_| reply["ok"] == true) {
        Some(Command::Kill(_)) => eprintln!("{name} was killed"),
        Some(Command::Restart(_)) => eprintln!("{name} is serving again"),
        Some(Command::CutOff(region)) => eprintln!("{region} is cut off"),
        Some(Command::Heal) => eprintln!("no region is cut off"),
        Some(Command::Join { .. }) => {
            let address = cluster.nodes()[cluster.nodes().len() - 1].files.address;
            eprintln!("{name} is serving on {address} and has asked to join the ring");
            control.listen_at(address).unwrap_or_else(|error| eprintln!("{error}"));
        }
        _ => {}
    }
    // The client may have been interrupted: what was done is done.
    let _ = order.answer.send(reply);
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use serde_json::json;

    use super::{Control, Exit, ask};

    #[tokio::test]
    async fn what_is_asked_at_any_node_of_a_cluster_is_answered_by_who_runs_it() {
        // Held, so that no other process uses these addresses.
        let held = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = [0, 1].map(|at: usize| held[at].local_addr().unwrap());
        let endpoints = ["nonsense".to_owned(), addresses[1].to_string()];
        let request = json!({"do": "heal"});
        assert_eq!(ask(&endpoints, &request).await.unwrap_err().exit, Exit::Unavailable);

        let mut control = Control::listen(addresses).unwrap();
        let done = json!({"ok": true});
        let refused = json!({"ok": false, "error": "it does not run"});
        for (reply, answer) in [(done.clone(), Ok(done)), (refused, Err("it does not run".to_owned()))] {
            let (answered, ()) = tokio::join!(ask(&endpoints, &request), async {
                let order = control.next().await;
                assert_eq!(order.line, format!("{request}\n").as_bytes());
                order.answer.send(reply).unwrap();
            });
            assert_eq!(answered.map_err(|error| error.message), answer);
        }
    }
}
