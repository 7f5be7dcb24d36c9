//! The fault-injection proxies of a local cluster. TCP proxies apply their link's faults in each direction, and UDP
//! proxies forward, delay or drop datagrams. A node sends datagrams from the port it listens on, which identifies it.
//! They are forwarded from the sender's own proxy, so that the receiver sees the address it knows and can reply to it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream, UdpSocket,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{LinkEnd, LinkFaults, Shared, origin};

/// The size of a forwarded chunk: small enough that a delay applies evenly.
const CHUNK_BYTES: usize = 32 << 10;

/// The maximum number of chunks in flight: 1.5 MiB at [`CHUNK_BYTES`] each, as much as sockets buffer themselves.
const CHUNKS_MAX: usize = 48;

/// The pause after a failed accept, which means a temporary shortage of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn accept(
    shared: Arc<Shared>,
    node: usize,
    listener: TcpListener,
    origins: std::sync::mpsc::Sender<origin::OriginLookup>,
) {
    loop {
        match listener.accept().await {
            Ok((stream, caller)) => {
                let Ok(called) = stream.local_addr() else { continue };
                let (sender, origin) = oneshot::channel();
                let shared = Arc::clone(&shared);
                // If the lookup thread has exited, the connection is closed.
                let _ = origins.send((caller, called, sender));
                tokio::spawn(async move {
                    if let Ok(from) = origin.await {
                        carry(shared, from, node, stream).await;
                    }
                });
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn carry(shared: Arc<Shared>, from: LinkEnd, node: usize, caller: TcpStream) {
    let to = LinkEnd::Node(node);
    let (forth, back) = (shared.weather(from, to), shared.weather(to, from));
    let mut fair = forth.subscribe();
    if fair.wait_for(|weather| !weather.is_cut).await.is_err() {
        return;
    }
    // Failures to set socket options are harmless. If the node can't be reached, the caller's connection is closed.
    let _ = caller.set_zero_linger();
    let Ok(callee) = TcpStream::connect(shared.listen[node]).await else { return };
    let _ = callee.set_zero_linger();
    let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
    let (from_caller, to_caller) = caller.into_split();
    let (from_callee, to_callee) = callee.into_split();
    let both = async {
        let forth = pass(from_caller, to_callee, forth.subscribe());
        let back = pass(from_callee, to_caller, back.subscribe());
        tokio::try_join!(forth, back)
    };
    // However it ends, both sides are closed; with bytes on their way, that is a reset.
    tokio::select! {
        _ = both => {}
        () = broken(forth.subscribe()) => {}
        () = broken(back.subscribe()) => {}
    }
}

/// Waits until open connections are to be reset.
async fn broken(mut weather: watch::Receiver<LinkFaults>) {
    let before = weather.borrow_and_update().resets;
    let _ = weather.wait_for(|weather| weather.resets != before).await;
}

/// Forwards bytes in one direction until their end.
async fn pass(from: OwnedReadHalf, to: OwnedWriteHalf, weather: watch::Receiver<LinkFaults>) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    tokio::try_join!(take(from, sender, weather.clone()), give(to, receiver, weather))?;
    Ok(())
}

async fn take(
    mut from: OwnedReadHalf,
    sender: mpsc::Sender<(Instant, Vec<u8>)>,
    mut weather: watch::Receiver<LinkFaults>,
) -> io::Result<()> {
    /// Counts the chunks of all connections: which one breaks need not be random.
    static CHUNKS: AtomicU32 = AtomicU32::new(0);
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let now = *wait_until_healed(&mut weather).await?;
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        let is_last = now.breaks_one_in > 0 && CHUNKS.fetch_add(1, Ordering::Relaxed).is_multiple_of(now.breaks_one_in);
        if is_last {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let due = Instant::now() + weather.borrow().delay;
        if sender.send((due, buffer[..count].to_vec())).await.is_err() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
    }
}

async fn give(
    mut to: OwnedWriteHalf,
    mut receiver: mpsc::Receiver<(Instant, Vec<u8>)>,
    mut weather: watch::Receiver<LinkFaults>,
) -> io::Result<()> {
    while let Some((due, bytes)) = receiver.recv().await {
        // Timers have a resolution of a millisecond, and a call passes several links: without a delay, no timer is
        // used.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        wait_until_healed(&mut weather).await?;
        to.write_all(&bytes).await?;
    }
    wait_until_healed(&mut weather).await?;
    to.shutdown().await
}

async fn wait_until_healed(weather: &mut watch::Receiver<LinkFaults>) -> io::Result<watch::Ref<'_, LinkFaults>> {
    weather.wait_for(|weather| !weather.is_cut).await.map_err(io::Error::other)
}

/// Maximum size of an IP datagram.
const DATAGRAM_BYTES_MAX: usize = 65_536;

/// The pause after a failed receive: the kernel reports here that a node is down.
const PAUSE: Duration = Duration::from_millis(1);

/// Forwards what is sent to a node, for ever.
pub(super) async fn relay(shared: Arc<Shared>, node: usize, sockets: Arc<[UdpSocket]>) {
    /// Counts the datagrams of all links: which one is lost need not be random.
    static DATAGRAMS: AtomicU32 = AtomicU32::new(0);
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((count, sender)) = sockets[node].recv_from(&mut buffer).await else {
            sleep(PAUSE).await;
            continue;
        };
        let known = shared.listen.iter().position(|listen| *listen == sender);
        let (from, through) = (known.map_or(LinkEnd::Clients, LinkEnd::Node), known.unwrap_or(node));
        let weather = *shared.weather(from, LinkEnd::Node(node)).borrow();
        let is_lost = weather.breaks_one_in > 0
            && DATAGRAMS.fetch_add(1, Ordering::Relaxed).is_multiple_of(weather.breaks_one_in);
        if weather.is_cut || is_lost {
            continue;
        }
        let (bytes, to, sockets) = (buffer[..count].to_vec(), shared.listen[node], Arc::clone(&sockets));
        tokio::spawn(async move {
            if !weather.delay.is_zero() {
                sleep(weather.delay).await;
            }
            sockets[through].send_to(&bytes, to).await
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime;

    use super::{AsyncReadExt, Instant, LinkFaults, TcpListener, TcpStream, give, mpsc, watch};

    #[test]
    fn what_is_not_to_be_late_waits_for_no_timer() {
        // Without timers in this runtime, any use of one panics.
        let runtime = runtime::Builder::new_current_thread().enable_io().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (callee, _) = listener.accept().await.unwrap();
            let (sender, receiver) = mpsc::channel(1);
            sender.send((Instant::now(), b"bytes".to_vec())).await.unwrap();
            drop(sender);
            let weather = watch::Sender::new(LinkFaults::default());
            give(callee.into_split().1, receiver, weather.subscribe()).await.unwrap();
            let mut arrived = Vec::new();
            caller.read_to_end(&mut arrived).await.unwrap();
            assert_eq!(arrived, b"bytes");
        });
    }
}
