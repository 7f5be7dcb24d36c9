//! Emulates a network of several hosts on one machine. Each host is a network namespace with an IP address, connected
//! to the bridge of its zone, and another bridge connects the zones. Links fail as real ones do: packets in transit are
//! dropped silently.
//!
//! The machine's own network is not changed, and nothing is left behind: the namespaces have no names, and end with the
//! last process that runs in them or has them open.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::fd::{AsFd, AsRawFd},
    panic::resume_unwind,
    process::{Command, Stdio},
    thread,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The subnet of all hosts, which is the one in the manual's examples.
const NETWORK: &str = "10.0.0.";

#[derive(Debug)]
pub struct Network {
    switches: File,
    hosts: Vec<File>,
}

impl Network {
    /// Creates hosts, given as the last byte of an address and a zone. A host without a zone is connected to the bridge
    /// between the zones. The error is the reason why this machine can't do that.
    pub fn new(hosts: &[(u8, Option<usize>)]) -> Result<Self, String> {
        let refused =
            |error: io::Error| format!("no network namespaces, which need root and `unshare` of util-linux: {error}");
        let switches = namespace().map_err(refused)?;
        let namespaces: Vec<File> = hosts.iter().map(|_| namespace()).collect::<io::Result<_>>().map_err(refused)?;
        let network = Self { switches, hosts: namespaces };
        let mut cables = "link set lo up\nlink add core type bridge\nlink set core up\n".to_owned();
        let zones = hosts.iter().filter_map(|(_, zone)| *zone).max().map_or(0, |last| last + 1);
        for zone in 0..zones {
            cables += &format!(
                "link add zone{zone} type bridge\nlink set zone{zone} up\n\
                 link add uplink{zone} type veth peer name core{zone}\n\
                 link set uplink{zone} master zone{zone} up\nlink set core{zone} master core up\n"
            );
        }
        for (host, (_, zone)) in hosts.iter().enumerate() {
            let namespace = format!("/proc/{}/fd/{}", std::process::id(), network.hosts[host].as_raw_fd());
            let bridge = zone.map_or_else(|| "core".to_owned(), |zone| format!("zone{zone}"));
            cables += &format!(
                "link add host{host} type veth peer name eth0 netns {namespace}\nlink set host{host} master {bridge} up\n"
            );
        }
        inside(&network.switches, || ip(&cables))?;
        for (host, (address, _)) in hosts.iter().enumerate() {
            let up = format!("link set lo up\naddress add {NETWORK}{address}/24 dev eth0\nlink set eth0 up\n");
            inside(&network.hosts[host], || ip(&up))?;
        }
        Ok(network)
    }

    /// Runs `act` on a host: every connection and process that it starts is in the host's namespace.
    pub fn on<T: Send>(&self, host: usize, act: impl FnOnce() -> T + Send) -> T {
        inside(&self.hosts[host], act)
    }

    /// Disconnects a zone from all others, or reconnects it. Its own hosts still reach each other.
    pub fn connect_zone(&self, zone: usize, is_connected: bool) {
        self.switch(&format!("core{zone}"), is_connected);
    }

    /// Disconnects a host, or reconnects it.
    pub fn connect_host(&self, host: usize, is_connected: bool) {
        self.switch(&format!("host{host}"), is_connected);
    }

    /// Replaces the address of a host.
    pub fn readdress(&self, host: usize, address: u8) {
        let change = format!("address flush dev eth0\naddress add {NETWORK}{address}/24 dev eth0\n");
        self.on(host, || ip(&change)).expect("a host can have another address");
    }

    fn switch(&self, link: &str, is_up: bool) {
        let change = format!("link set {link} {}\n", if is_up { "up" } else { "down" });
        inside(&self.switches, || ip(&change)).expect("a link can be set up and down");
    }
}

/// A new network namespace. The process that creates one is moved into it, so a short-lived child process does that.
fn namespace() -> io::Result<File> {
    let mut first = Command::new("unshare")
        .args(["--net", "sh", "-c", "echo; read end"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // It prints a byte once the namespace exists, or ends.
    let is_there = first.stdout.as_mut().expect("its output was asked for").read_exact(&mut [0]).is_ok();
    let opened = File::open(format!("/proc/{}/ns/net", first.id()));
    drop(first.stdin.take());
    let ended = first.wait_with_output()?;
    if is_there { opened } else { Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim().to_owned())) }
}

/// Runs `act` in a network namespace, on a thread of its own, whose threads and processes stay there.
fn inside<T: Send>(namespace: &File, act: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let entered = move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
        entered.expect("a namespace that is open can be entered");
        act()
    };
    thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Has `ip` execute these lines in the namespace of this thread. The error is its output.
fn ip(lines: &str) -> Result<(), String> {
    let refused = |error: io::Error| format!("`ip` of iproute2 can't be run: {error}");
    let command = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut command = command.map_err(refused)?;
    let written = command.stdin.take().expect("its input was asked for").write_all(lines.as_bytes());
    let ended = command.wait_with_output().map_err(refused)?;
    match ended.status.success() {
        true => written.map_err(refused),
        false => Err(format!("`ip` can't make links between hosts: {}", String::from_utf8_lossy(&ended.stderr).trim())),
    }
}
