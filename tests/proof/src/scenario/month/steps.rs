//! The steps of the "month" scenario, each named after its section in the operations guides (see `manual.rs`).

use std::{
    thread::{scope, sleep},
    time::Duration,
};

use super::{SHOP, ring::Ring};

/// How long the cluster stays in each state.
const MOMENT: Duration = Duration::from_secs(2);

/// The last bytes of the machines' addresses: initially, after the last machine moves, and after all of them move.
const FIRST: [u8; 5] = [1, 2, 3, 4, 5];
const LAST_MOVED: [u8; 5] = [1, 2, 3, 4, 9];
const ALL_MOVED: [u8; 5] = [11, 12, 13, 14, 15];

/// All addresses that a node will ever have, for an application that has to keep working through all steps.
pub(super) fn endpoints() -> String {
    [FIRST, LAST_MOVED, ALL_MOVED].map(|addresses| list(&addresses)).join(",")
}

fn list(addresses: &[u8]) -> String {
    addresses.iter().map(|address| format!("10.0.0.{address}:7601")).collect::<Vec<_>>().join(",")
}

/// "How a node starts": starts a machine's node, given the addresses of all machines.
fn serve(ring: &mut Ring<'_>, machine: usize, addresses: &[u8], first_start: &str) {
    let (number, address, others) = (machine + 1, addresses[machine], list(addresses));
    let line = format!("serve --name n{number} --listen 10.0.0.{address}:7601 --data /var/lib/quorate --join {others}");
    ring.site.serve(machine, format!("{line} {first_start}").trim());
}

/// "Stage, plan, commit": bootstraps the cluster.
pub(super) fn found(ring: &mut Ring<'_>) {
    ring.site.export(&list(&FIRST));
    ring.site.serve(0, "serve --name n1 --listen 10.0.0.1:7601 --data /var/lib/quorate --found --zone a");
    ring.enters("n1", 0);
    ring.expect_well();
    ring.done("founded");
}

pub(super) fn all(ring: &mut Ring<'_>, cut: Duration) {
    grow(ring);
    lose_a_zone(ring, cut);
    commit_twice(ring);
    shrink(ring);
    replace(ring);
    lose_all(ring);
    change_replicas(ring);
    restart(ring);
    readdress_one(ring);
    readdress_all(ring);
}

/// "Adding nodes": four nodes join at once.
fn grow(ring: &mut Ring<'_>) {
    for (machine, zone) in [(1, "a"), (2, "b"), (3, "b"), (4, "c")] {
        serve(ring, machine, &FIRST, &format!("--zone {zone}"));
    }
    ring.expect_soon(&[], &["n2", "n3", "n4", "n5"]);
    ring.site.commit();
    (1..5).for_each(|machine| ring.enters(&format!("n{}", machine + 1), machine));
    ring.expect_well();
    ring.done("grown to five nodes");
}

/// Cuts off a zone with two of the five nodes, which hold one replica of each key. The client in that zone keeps
/// working at level `available`, and `status` there reports the other nodes as down.
fn lose_a_zone(ring: &mut Ring<'_>, cut: Duration) {
    ring.site.network().connect_zone(1, false);
    ring.expect(&["n3", "n4"], &[]);
    let desk = ring.site.sit_down_at(SHOP);
    ring.expect(&["n1", "n2", "n5"], &[]);
    ring.site.sit_down_at(desk);
    ring.work(cut);
    ring.expect(&["n3", "n4"], &[]);
    ring.site.network().connect_zone(1, true);
    ring.expect_well();
    ring.done(&format!("a zone cut off for {cut:.0?}"));
}

/// "Stage, plan, commit": of two concurrent commits, one succeeds and the other is retried. Both changes end up applied.
fn commit_twice(ring: &mut Ring<'_>) {
    let buckets = ["carts", "sessions"];
    let lines = buckets.map(|bucket| {
        ring.site.succeed(&format!("ring stage bucket {bucket} --level one"));
        ring.site.plan().expect("what is staged makes a plan")
    });
    let site = &ring.site;
    let refusals: u32 = scope(|scope| {
        let administrators = lines.each_ref().map(|line| scope.spawn(|| site.insist(line)));
        administrators.map(|one| one.join().expect("an administrator gets advice")).iter().sum()
    });
    assert!(refusals > 0, "two plans became the same epoch");
    ring.site.wait_until("both buckets are as they were wanted", || {
        buckets.iter().all(|bucket| ring.layout().buckets.contains_key(*bucket))
    });
    ring.expect_well();
    ring.done("two administrators at once");
}

/// "Removing a node".
fn shrink(ring: &mut Ring<'_>) {
    ring.site.succeed("ring stage leave n4");
    let ran = ring.site.commit();
    assert!(ran.err.contains("n4 has left the ring, and may be stopped"), "{ran:?}");
    ring.site.stop(3);
    ring.leaves("n4");
    ring.expect_well();
    ring.done("one node has left");
}

/// "Replacing a node": its machine is dead, and comes back with an empty disk.
fn replace(ring: &mut Ring<'_>) {
    ring.site.kill(1);
    ring.site.network().connect_host(1, false);
    ring.expect(&["n2"], &[]);
    ring.work(MOMENT);
    ring.expect(&["n2"], &[]);
    ring.site.replace_disk(1);
    ring.site.network().connect_host(1, true);
    serve(ring, 1, &FIRST, "");
    ring.expect_soon(&["n2"], &["n2.2"]);
    // The host is disconnected again when the others commit this, so that its data transfer stays in progress.
    let line = ring.site.plan().expect("what is staged makes a plan");
    ring.site.network().connect_host(1, false);
    ring.site.succeed(line.trim_end_matches(" --wait"));
    ring.leaves("n2");
    ring.enters("n2.2", 1);
    ring.is_moving = true;
    ring.expect_soon(&["n2.2"], &[]);
    ring.work(MOMENT);
    ring.site.network().connect_host(1, true);
    ring.site.succeed("ring transfers --watch");
    ring.is_moving = false;
    ring.expect_well();
    ring.done("a dead node replaced");
}

/// The power fails everywhere, and one disk is lost. That machine is the first to come back, and must not found a new
/// ring.
fn lose_all(ring: &mut Ring<'_>) {
    ring.note_outage(true);
    [0, 1, 2, 4].iter().for_each(|machine| ring.site.kill(*machine));
    ring.site.replace_disk(0);
    serve(ring, 0, &FIRST, "");
    sleep(MOMENT);
    assert!(ring.site.run("status").code != 0, "a node without data and without a ring serves");
    serve(ring, 2, &FIRST, "");
    ring.expect_soon(&["n1", "n2.2", "n5"], &["n1.2"]);
    serve(ring, 1, &FIRST, "");
    serve(ring, 4, &FIRST, "");
    ring.expect_soon(&["n1"], &["n1.2"]);
    ring.note_outage(false);
    ring.work(MOMENT);
    ring.site.commit();
    ring.leaves("n1");
    ring.enters("n1.2", 0);
    ring.expect_well();
    ring.done("all nodes down, and one disk new");
}

/// "Change the replication factor".
fn change_replicas(ring: &mut Ring<'_>) {
    for count in [2, 3] {
        ring.site.succeed(&format!("ring stage replicas {count}"));
        ring.site.commit();
        ring.expect_well();
    }
    ring.done("two owners, and three again");
}

/// Drains a node. This is refused while another node appears to be down, which can happen on a busy machine.
fn drain(ring: &Ring<'_>, name: &str) {
    ring.site.wait_until(&format!("{name} can be drained"), || {
        ring.site.run(&format!("node drain {name} --wait")).code == 0
    });
}

/// "Rolling restart".
fn restart(ring: &mut Ring<'_>) {
    for (name, machine) in ring.members() {
        drain(ring, &name);
        ring.expect_drained(&name);
        ring.site.stop(machine);
        serve(ring, machine, &FIRST, "");
        ring.expect_well();
    }
    ring.done("all restarted");
}

/// "Changing a node's address".
fn readdress_one(ring: &mut Ring<'_>) {
    drain(ring, "n5");
    ring.site.stop(4);
    ring.site.network().readdress(4, LAST_MOVED[4]);
    serve(ring, 4, &LAST_MOVED, "");
    ring.site.export(&list(&LAST_MOVED));
    ring.expect_well();
    ring.expect_staged(1);
    ring.site.commit();
    ring.expect_well();
    ring.done("a node at another address");
}

/// "Changing all addresses".
fn readdress_all(ring: &mut Ring<'_>) {
    let members = ring.members();
    ring.note_outage(true);
    members.iter().for_each(|(_, machine)| ring.site.stop(*machine));
    for (_, machine) in &members {
        ring.site.network().readdress(*machine, ALL_MOVED[*machine]);
        serve(ring, *machine, &ALL_MOVED, "");
    }
    ring.site.export(&list(&ALL_MOVED));
    ring.expect_well();
    // Clients that have the new addresses work before the ring has them.
    ring.note_outage(false);
    ring.expect_staged(members.len());
    ring.work(MOMENT);
    ring.site.commit();
    ring.expect_well();
    ring.done("all nodes at other addresses");
}
