//! The control socket of `quorate dev`, through which a second invocation asks the one that runs the cluster to start
//! or kill nodes.
//!
//! A request and its reply are one line of JSON each, over a Unix socket. The socket is named after a node's address,
//! so any address of the cluster finds it, and it serves only processes of the same user. The server acts only on
//! processes that it started itself. Killing a node on request does not shut down the others.

use std::{fs, io, net::SocketAddr, path::PathBuf, time::Duration};

use rustix::process::geteuid;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    exit::{CommandError, Exit},
    local::{LocalCluster, Node, NodeFiles, system},
};

/// The maximum line length: a request is a command and a name, and a reply lists at most a hundred node addresses.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// How long the other process may take to write its request, which it does at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a reply may take: a node has a minute to start, and the demonstration may have to finish first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The maximum number of queued requests; further ones wait in the socket's backlog.
const WAITING_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "do", deny_unknown_fields)]
pub(super) enum Request {
    /// Start another node, which asks to join the ring, replacing an existing node if one is named.
    Add {
        replaces: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        region: Option<String>,
    },
    /// Kill a node with SIGKILL.
    Kill {
        node: String,
    },
    Start {
        node: String,
    },
    /// Cut the links between a region and all others.
    CutOff {
        region: String,
    },
    Heal,
}

/// What was done, and the state of the cluster afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) node: String,
    pub(super) address: String,
    /// The node's process id. The process has exited if the request killed it.
    pub(super) process: u32,
    /// The addresses of the nodes that run.
    pub(super) endpoints: Vec<String>,
    /// The names of the nodes that do not run.
    pub(super) ended: Vec<String>,
}

/// A request, and the channel for its reply: what was done, or why nothing was.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Request,
    pub(super) answer: oneshot::Sender<Result<Reply, String>>,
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

    pub(super) fn listen_at(&self, address: SocketAddr) -> Result<(), CommandError> {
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
pub(super) async fn ask(endpoints: &[String], request: &Request) -> Result<Reply, CommandError> {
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
        Ok(Ok(Ok(done))) => Ok(done),
        Ok(Ok(Err(refused))) => Err(CommandError::new(Exit::Refused, refused)),
        Ok(Err(error)) => Err(silent(format!("closed the connection: {error}"))),
        Err(_) => Err(silent(format!("did not respond within {} s", ANSWER_TIMEOUT.as_secs()))),
    }
}

async fn exchange(stream: UnixStream, request: &Request) -> io::Result<Result<Reply, String>> {
    let mut stream = BufReader::new(stream);
    write_line(stream.get_mut(), request).await?;
    read_line(&mut stream).await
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
    let request = timeout(REQUEST_TIMEOUT, read_line(&mut stream)).await??;
    let (answer, answered) = oneshot::channel();
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    orders.send(PendingRequest { request, answer }).await.map_err(|error| gone(error.to_string()))?;
    let answer = answered.await.map_err(|error| gone(error.to_string()))?;
    write_line(stream.get_mut(), &answer).await
}

async fn write_line(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

async fn read_line<T: DeserializeOwned>(stream: &mut BufReader<UnixStream>) -> io::Result<T> {
    let mut line = Vec::new();
    stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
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
    let outcome = execute(&order.request, cluster, control).await.map_err(|error| error.to_string());
    // The client may have been interrupted: what was done is done.
    let _ = order.answer.send(outcome);
}

async fn execute(request: &Request, cluster: &mut LocalCluster, control: &Control) -> Result<Reply, CommandError> {
    let at = match request {
        Request::Add { replaces, region } => add(cluster, control, replaces.as_deref(), region.as_deref()).await?,
        Request::CutOff { region } => {
            cluster.cut_off(region)?;
            eprintln!("{region} is cut off");
            cluster.region(region)?.nodes[0]
        }
        Request::Heal => {
            cluster.heal();
            eprintln!("no region is cut off");
            0
        }
        Request::Kill { node } => {
            let at = cluster.position(node)?;
            let (_, ended) = cluster.census(at)?;
            if ended.contains(node) {
                return Err(CommandError::usage(format!("{node} is not running"))
                    .next(format!("quorate dev --start {node}, or quorate dev --add --replace {node}")));
            }
            cluster.kill(at)?;
            eprintln!("{node} was killed");
            at
        }
        Request::Start { node } => {
            let at = cluster.position(node)?;
            let (_, ended) = cluster.census(at)?;
            if !ended.contains(node) {
                return Err(CommandError::usage(format!("{node} is already running")));
            }
            cluster.start_again(at).await.inspect_err(|_| give_up(cluster, at))?;
            eprintln!("{node} is serving again");
            at
        }
    };
    done(cluster, at)
}

async fn add(
    cluster: &mut LocalCluster,
    control: &Control,
    replaces: Option<&str>,
    region: Option<&str>,
) -> Result<usize, CommandError> {
    let member = match (replaces, region) {
        (Some(replaced), _) => cluster.position(replaced)?,
        (None, Some(region)) => cluster.region(region)?.nodes[0],
        (None, None) => 0,
    };
    let (running, _) = cluster.census(member)?;
    if running.is_empty() {
        return Err(CommandError::usage("no node is running, so a new node has nothing to join")
            .next(format!("quorate dev --start {}", cluster.nodes()[member].files.name)));
    }
    let at = cluster.nodes().len();
    let added = cluster.add(&running, replaces).await;
    added.inspect_err(|_| give_up(cluster, at))?;
    cluster.wait_for_ring(at).await.inspect_err(|_| give_up(cluster, at))?;
    let NodeFiles { name, address, .. } = &cluster.nodes()[at].files;
    eprintln!("{name} is serving on {address} and has asked to join the ring");
    control.listen_at(*address)?;
    Ok(at)
}

/// Kills a node that could not start: left as it is, it would count as one that died, which ends the others.
fn give_up(cluster: &mut LocalCluster, at: usize) {
    if at < cluster.nodes().len() {
        // This fails only if the process has ended already.
        let _ = cluster.kill(at);
    }
}

fn done(cluster: &mut LocalCluster, at: usize) -> Result<Reply, CommandError> {
    let (endpoints, ended) = cluster.census(at)?;
    let Node { files, process, .. } = &cluster.nodes()[at];
    let (node, address) = (files.name.clone(), files.address.to_string());
    Ok(Reply { node, address, process: process.id(), endpoints, ended })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{Control, Exit, Reply, Request, ask};

    #[tokio::test]
    async fn what_is_asked_at_any_node_of_a_cluster_is_answered_by_who_runs_it() {
        // Held, so that no other process uses these addresses.
        let held = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = [0, 1].map(|at: usize| held[at].local_addr().unwrap());
        let endpoints = ["nonsense".to_owned(), addresses[1].to_string()];
        let request = Request::Add { replaces: Some("n2".into()), region: None };
        assert_eq!(ask(&endpoints, &request).await.unwrap_err().exit, Exit::Unavailable);

        let mut control = Control::listen(addresses).unwrap();
        let done =
            Reply { node: "n4".into(), address: "a".into(), process: 7, endpoints: vec!["b".into()], ended: vec![] };
        for answer in [Ok(done.clone()), Err("it does not run".to_owned())] {
            let (answered, ()) = tokio::join!(ask(&endpoints, &request), async {
                let order = control.next().await;
                assert_eq!(order.request, request);
                order.answer.send(answer.clone()).unwrap();
            });
            assert_eq!(answered.map_err(|error| error.message), answer);
        }
    }
}
