//! Golden tests for every kind of gossip packet. Nonces are random, so the golden bytes are plaintexts, and one
//! captured datagram checks the encryption. Failure detectors on a simulated clock must send exactly these packets, and
//! react to them as expected.

use std::{rc::Rc, time::Duration};

use dynamo::ident::NodeId;
use server::gossip::{GossipEvent, Identity, Liveness, NodeReport, ProbeConfig, Seal, Swim, SwimConfig};

use super::{CLUSTER, FROZEN, LAYOUT_HASH, SECRET, assert_frozen, bytes, hex};

/// A test node, with its encoding in gossip packets.
struct Node {
    id: u128,
    incarnation: u64,
    address: &'static str,
    /// The node's id and incarnation, in hexadecimal.
    name_hex: &'static str,
    address_hex: &'static str,
}

/// `n1` of the captured datagram.
const A: Node = Node {
    id: 0x09b3ce2acd9e0c7ee4f91e141da95405,
    incarnation: 0x01a2b26fdac7,
    address: "127.0.0.1:26501",
    name_hex: "09b3ce2acd9e0c7ee4f91e141da95405 000001a2b26fdac7",
    address_hex: "04 7f000001 6785",
};

/// `n2` of the captured datagram.
const B: Node = Node {
    id: 0xb9bebdfd375c0a51733bd314cb81d297,
    incarnation: 0x0b01,
    address: "127.0.0.1:26502",
    name_hex: "b9bebdfd375c0a51733bd314cb81d297 0000000000000b01",
    address_hex: "04 7f000001 6786",
};

const C: Node = Node {
    id: 0x0582b911875320ae78e9e122f7410829,
    incarnation: 0x0c01,
    address: "[::1]:26503",
    name_hex: "0582b911875320ae78e9e122f7410829 0000000000000c01",
    address_hex: "06 00000000000000000000000000000001 6787",
};

/// The third packet that `n1` sent after its start: an announcement to `n2`.
const CAPTURED: &str = "
    01 74244c2456743e9d1b48615a8150d379cad88e71cc990026
    192962e7f7cee996cf1bea1ed80c77e82433acde0ec2be3f4cb3c97a8bea3c149fe575142b069511e85924ec810a4eb33785d5a75dc90b36edef
    566240802881c27656c2b70c8217b6ebd38185a4d23065802dfb259afb5f556e56e25d5354c3a5d84b3608dddeb0063b709de354b05ad4569e
    a941ea28a080bc524bb8c815cca4352e";

/// The bytes of [`report`].
const REPORT: &str =
    "00000000000000025d74ac0790994e10 0000000000000003 cb9c600b400c27cbf3ea44adb762529e 01 0000000000000d81";

fn report() -> NodeReport {
    let layout_hash = bytes(LAYOUT_HASH).try_into().expect("a hash has 16 bytes");
    NodeReport { process: 0x025d74ac0790994e10, epoch: 3, layout_hash, positions: vec![0x0d81] }
}

fn seal() -> Seal {
    Seal::new(SECRET, CLUSTER)
}

impl Node {
    fn identity(&self) -> Identity {
        Identity::new(NodeId(self.id), self.address.parse().expect("an address"), self.incarnation)
    }

    fn hex(&self) -> String {
        format!("{} {}", self.name_hex, self.address_hex)
    }

    /// Its failure detector, for which the nodes in `known` are alive.
    fn start(&self, known: &[Self]) -> Swim {
        let config = SwimConfig {
            me: self.identity(),
            others: Rc::new([A, B, C].map(|node| (NodeId(node.id), None)).into()),
            seal: seal(),
            rhythm: ProbeConfig {
                probe_every: Duration::from_secs(1),
                probe_timeout: Duration::from_millis(300),
                suspicion: None,
            },
        };
        let mut swim = Swim::new(config, 0);
        swim.set_report(report());
        swim.recall(Duration::ZERO, known.iter().map(Self::identity));
        swim
    }
}

/// A golden packet.
struct Packet {
    to: Node,
    plaintext: Vec<u8>,
}

impl Packet {
    /// `message` is the tag and its arguments, followed by the number of member updates and the updates.
    fn new(from: Node, number: u64, to: Node, message: &str) -> Self {
        let body = format!("0000 {} {message}", to.name_hex);
        Self::with_body(from, number, to, &body)
    }

    /// `body` is all that follows the envelope: the sender's number of refutations, the receiver, and the message.
    fn with_body(from: Node, number: u64, to: Node, body: &str) -> Self {
        Self { to, plaintext: bytes(&format!("{} {number:016x} {REPORT} {body}", from.hex())) }
    }

    /// Asserts that this packet, and no other, is waiting to be sent.
    #[track_caller]
    fn is_sent_by(&self, swim: &mut Swim) -> &Self {
        let sent = swim.outgoing().map(|(to, datagram)| (to, hex(&seal().open(&datagram).expect(FROZEN)))).collect();
        assert_frozen("the packets sent", sent, vec![(self.to.identity().address, hex(&self.plaintext))]);
        self
    }

    /// Asserts that this is the next packet that a timer sends.
    #[track_caller]
    fn is_sent_next_by(&self, swim: &mut Swim) -> &Self {
        wake_until_it_sends(swim);
        self.is_sent_by(swim)
    }

    #[track_caller]
    fn is_accepted_by(&self, swim: &mut Swim) {
        receive(swim, &seal().seal(&self.plaintext).expect("the system has randomness"));
    }
}

#[track_caller]
fn receive(swim: &mut Swim, datagram: &[u8]) {
    let before = swim.tally().packets_in;
    swim.receive(Duration::ZERO, datagram);
    let tally = swim.tally();
    assert_frozen("the packets accepted and dropped", (tally.packets_in - before, tally.dropped()), (1, 0));
}

fn wake_until_it_sends(swim: &mut Swim) {
    let before = swim.tally().packets_out;
    while swim.tally().packets_out == before {
        swim.wake(swim.next_deadline().expect("a timer is set"));
    }
}

#[track_caller]
fn assert_liveness(swim: &Swim, of: Node, liveness: Liveness) {
    let found = swim.members().find(|(id, _)| *id == NodeId(of.id)).map(|(_, liveness)| liveness);
    assert_frozen("a member's state", found, Some(liveness));
}

#[test]
fn a_captured_announcement_and_its_feed_are_frozen() {
    let (mut a, mut b) = (A.start(&[]), B.start(&[C]));
    let announce = Packet::with_body(A, 3, B, "0000 b9bebdfd375c0a51733bd314cb81d297 0000000000000000 06");
    let opened = seal().open(&bytes(CAPTURED)).expect(FROZEN);
    assert_frozen("the decrypted datagram", hex(&opened), hex(&announce.plaintext));

    a.locate(NodeId(B.id), B.identity().address);
    for _ in 0..3 {
        drop(a.outgoing());
        a.join(Duration::ZERO, 0);
    }
    announce.is_sent_by(&mut a);

    receive(&mut b, &bytes(CAPTURED));
    let reports = b.events().filter(|event| matches!(event, GossipEvent::Report(..))).collect();
    assert_frozen("the decoded report", reports, vec![GossipEvent::Report(NodeId(A.id), report())]);
    Packet::new(B, 1, A, &format!("07 0001 {} 0000 00", C.hex())).is_sent_by(&mut b).is_accepted_by(&mut a);
    assert_liveness(&a, C, Liveness::Alive);
}

#[test]
fn a_direct_probe_is_frozen() {
    let (mut a, mut b) = (A.start(&[B]), B.start(&[A]));
    Packet::new(A, 1, B, "00 01 0000").is_sent_next_by(&mut a).is_accepted_by(&mut b);
    Packet::new(B, 1, A, "01 01 0000").is_sent_by(&mut b).is_accepted_by(&mut a);
    // Without the acknowledgement, the next ping would carry a suspicion.
    Packet::new(A, 2, B, "00 02 0000").is_sent_next_by(&mut a);
}

#[test]
fn an_indirect_probe_is_frozen() {
    let (mut a, mut b, mut c) = (A.start(&[B]), B.start(&[A, C]), C.start(&[A, B]));
    // This ping is lost. C is added only after it, so that B is the one probed.
    Packet::new(A, 1, B, "00 01 0000").is_sent_next_by(&mut a);
    a.recall(Duration::ZERO, [C.identity()].into_iter());
    Packet::new(A, 2, C, &format!("02 {} 01 0000", B.hex())).is_sent_next_by(&mut a).is_accepted_by(&mut c);
    Packet::new(C, 1, B, &format!("03 {} 01 0000", A.hex())).is_sent_by(&mut c).is_accepted_by(&mut b);
    Packet::new(B, 1, C, &format!("04 {} 01 0000", A.hex())).is_sent_by(&mut b).is_accepted_by(&mut c);
    Packet::new(C, 2, A, &format!("05 {} 01 0000", B.hex())).is_sent_by(&mut c).is_accepted_by(&mut a);
    wake_until_it_sends(&mut a);
    assert_liveness(&a, B, Liveness::Alive);
}

#[test]
fn member_updates_are_frozen() {
    for (state, liveness) in [("00", Liveness::Alive), ("01", Liveness::Suspect), ("02", Liveness::Down)] {
        let (mut b, updates) = (B.start(&[A]), format!("0001 {} 0102 {state}", C.hex()));
        Packet::new(A, 1, B, &format!("00 07 {updates}")).is_accepted_by(&mut b);
        assert_liveness(&b, C, liveness);
        Packet::new(B, 1, A, &format!("01 07 {updates}")).is_sent_by(&mut b);
    }
}

#[test]
fn a_suspicion_and_its_refutation_are_frozen() {
    let (mut a, mut b) = (A.start(&[C]), B.start(&[A]));
    let suspicion = format!("08 0001 {} 0000 01", B.hex());
    Packet::new(C, 1, A, &suspicion).is_accepted_by(&mut a);
    assert_liveness(&a, B, Liveness::Suspect);
    Packet::new(A, 1, B, &suspicion).is_accepted_by(&mut b);
    Packet::with_body(B, 1, A, &format!("0001 {} 08 0000", A.name_hex)).is_sent_by(&mut b).is_accepted_by(&mut a);
    assert_liveness(&a, B, Liveness::Alive);
}

#[test]
fn the_notice_to_a_member_that_was_declared_down_is_frozen() {
    let (mut b, mut c) = (B.start(&[A]), C.start(&[B]));
    Packet::new(A, 1, B, &format!("08 0001 {} 0000 02", C.hex())).is_accepted_by(&mut b);
    Packet::new(C, 1, B, "00 01 0000").is_accepted_by(&mut b);
    Packet::new(B, 1, C, "0a").is_sent_by(&mut b).is_accepted_by(&mut c);
    assert_frozen("the number of new incarnations", c.tally().renewals, 1);
}

/// No node sends a broadcast, but its tag is taken.
#[test]
fn a_broadcast_is_accepted_and_no_further_kind_of_message() {
    let mut b = B.start(&[A]);
    Packet::new(A, 1, B, "09").is_accepted_by(&mut b);
    let unknown = seal().seal(&Packet::new(A, 2, B, "0b").plaintext).expect("the system has randomness");
    b.receive(Duration::ZERO, &unknown);
    assert_frozen("the number of malformed packets", b.tally().malformed, 1);
}
