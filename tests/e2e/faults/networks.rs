//! Tests for nodes on networks that are harder than loopback: several addresses of which only some are reachable, a cut
//! link, and a firewall that allows only TCP. Each test runs a script in its own network namespace, so the machine's
//! network is not affected.

use std::process::{Command, Stdio};

use quorate_tests::{command::binary, skip};

/// The prelude of every script. It adds a non-loopback address, creates a folder, and stops the nodes on exit.
const STAGE: &str = r#"
set -u
ip link set lo up; ip address add 10.77.0.1/24 dev lo
folder=$(mktemp -d); nodes=()
trap 'kill -9 "${nodes[@]}" 2>/dev/null; wait; tail -n 30 "$folder"/*.log >&2; rm -rf "$folder"' EXIT
serve() { "$quorate" serve --name "$1" --data "$folder/$1" --set workers=1 --set shards=1 --insecure "${@:2}" 2>"$folder/$1.log" & nodes+=($!); }
until_so() { for _ in $(seq 300); do eval "$1" && return; sleep 0.1; done; echo "never so: $1"; exit 1; }
status() { "$quorate" status --output json --endpoints "$1"; }
"#;

/// Runs a script, or reports why it can't run here.
fn run(name: &str, needs: &str, script: &str) {
    let command = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rmn", "bash", "-c", script]).env("quorate", binary()).stdin(Stdio::null());
        command
    };
    let can = command(&format!("ip link set lo up && {needs}")).output();
    if !can.is_ok_and(|output| output.status.success()) {
        return skip(&format!(
            "networks: {name}: no network namespace for this user, or `{needs}` does not work there"
        ));
    }
    let output = command(&format!("{STAGE}{script}")).output().expect("it ran a moment ago");
    let (said, logs) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{said}\n{logs}");
}

#[test]
fn a_node_that_listens_on_all_addresses_tells_one_that_others_can_reach() {
    let script = r#"
serve n1 --listen 0.0.0.0:7601 --found
until_so '"$quorate" ring show --endpoints 127.0.0.1:7601 | grep -q "^n1 .*10.77.0.1:7601"'
serve n2 --listen 0.0.0.0:7602 --join 10.77.0.1:7601
until_so '"$quorate" ring plan --endpoints 10.77.0.1:7601 | grep -q "n2 joins.*10.77.0.1:7602"'
# The latest --address is what counts.
kill -9 "${nodes[0]}"; wait "${nodes[0]}"; ip address add 10.77.0.2/24 dev lo
serve n1 --listen 0.0.0.0:7601 --address 10.77.0.2:7601
until_so '"$quorate" ring plan --endpoints 10.77.0.1:7601 | grep -q "10.77.0.2:7601"'
"#;
    run("an address to tell", "ip address add 10.77.0.9/24 dev lo", script);
}

#[test]
fn every_address_of_a_name_is_tried_for_calls_and_for_gossip() {
    let script = r#"
printf '127.0.0.1 localhost\n::1 dual\n10.77.0.1 dual\n' > "$folder/hosts"; mount --bind "$folder/hosts" /etc/hosts
serve n1 --listen 10.77.0.1:7601 --address dual:7601 --found
until_so '"$quorate" kv put a b --endpoints dual:7601 >/dev/null'
serve n2 --listen 10.77.0.1:7602 --address dual:7602 --join dual:7601
until_so '"$quorate" ring plan --endpoints dual:7601 | grep -q "n2 joins"'
line=$("$quorate" ring plan --output json --endpoints dual:7601 | grep -o 'ring commit --epoch [0-9]* --plan [0-9a-f]*' | head -1)
"$quorate" $line --wait --endpoints dual:7601 || exit 1
until_so 'status dual:7601 | grep -q "\"alive\"" && status dual:7602 | grep -q "\"alive\""'
"#;
    run("a name with two addresses", "mount --bind /etc/hostname /etc/hosts", script);
}

#[test]
fn nodes_hear_of_each_other_again_after_a_cut_that_separated_everybody() {
    let script = r#"
members='cluster.members=[{name="n1",address="127.0.0.1:7601"},{name="n2",address="127.0.0.1:7602"}]'
for n in 1 2; do serve n$n --listen 127.0.0.1:760$n --set "$members" --set gossip.probe_every_ms=200 --set gossip.probe_timeout_ms=80; done
until_so 'status 127.0.0.1:7601 | grep -q "\"alive\""'
ip link set lo down
until_so 'grep -q "gossip reports a node as down" "$folder/n1.log" && grep -q "gossip reports a node as down" "$folder/n2.log"'
ip link set lo up
until_so 'status 127.0.0.1:7601 | grep -q "\"alive\""'
"#;
    run("a cut", "ip link set lo down", script);
}

#[test]
fn a_network_that_lets_only_tcp_through_is_told() {
    let script = r#"
tc qdisc add dev lo clsact; eval "$udp_dropped"
members='cluster.members=[{name="n1",address="127.0.0.1:7601"},{name="n2",address="127.0.0.1:7602"}]'
for n in 1 2; do serve n$n --listen 127.0.0.1:760$n --set "$members"; done
until_so '"$quorate" status --endpoints 127.0.0.1:7601 | grep -q "no gossip arrives over UDP"'
grep -q "allow UDP on port 760" "$folder/n1.log" "$folder/n2.log"
"#;
    // Drops what has 17 in the protocol's byte of the IP header.
    const UDP_DROPPED: &str =
        "tc filter add dev lo ingress protocol ip bpf da bytecode '4,48 0 0 23,21 0 1 17,6 0 0 2,6 0 0 4294967295'";
    let script = format!("udp_dropped=\"{UDP_DROPPED}\"{script}");
    run("only TCP", &format!("tc qdisc add dev lo clsact && {UDP_DROPPED}"), &script);
}
