@0x9c4ae7d03b81f652;
# The first capability of a connection. Call `hello`; its reply has all others.
#
# Over plain TCP, the stream is Cap'n Proto RPC with the standard framing, bootstrap = Node. Example in Python (pycapnp):
#   connection = capnp.TwoPartyClient(stream)
#   node = connection.bootstrap().cast_as(schema.Node)
#   kv = (await node.hello(request={"protocolMin": 1, "protocolMax": 1, "client": "example"})).reply.kv

using Common = import "common.capnp";
using Kv = import "kv.capnp";
using Peer = import "peer.capnp";
using Admin = import "admin.capnp";

const protocolVersion :UInt16 = 1;
# The protocol version that this schema describes.

interface Node @0xf94b2e61d7a0c835 {
  hello @0 (request :HelloRequest) -> (reply :HelloReply);
  # Must be called within 5 seconds after connecting, or the node closes the connection.
  ping @1 (request :PingRequest) -> (reply :PingReply);
  init @2 (request :Admin.JsonRequest) -> (reply :Admin.JsonReply);
  # A step of `quorate init` (server/node/daemon/src/init/messages.rs). It needs no `hello`, which a node without a ring refuses.
}

struct HelloRequest @0xa8710ec5f3b9d246 {
  protocolMin @0 :UInt16;
  protocolMax @1 :UInt16;
  # The versions that the caller speaks. The node replies with one of them, or with an error that names its own range.
  client @2 :Text;
  # The caller's name and version, for logs: "quorate-rust/0.2.0".
  role @3 :Role;
  credentials @4 :Data;
  # For `peer`: the proof described at PeerIntroduction. For `client`: a token, if it has one.
  peer @5 :PeerIntroduction;
  # Null for clients.
}

enum Role @0xde50c19b84f7a362 {
  client @0;      # An application: uses `kv`.
  peer @1;        # Another node, for foreground work: uses `kv` (to forward requests) and `peer`.
  peerBulk @2;    # Another node, for background work.
  region @3;      # A node of another region: uses `regions` only.
}

struct PeerIntroduction @0x86f9d3a0c5b7e241 {
  cluster @0 :Data;
  node @1 :Data;
  # The node's id, 16 bytes.
  directory @2 :Data;
  # The id of its data directory, 16 random bytes drawn when the directory was created. A node with another directory
  # than before has lost its data, and is refused under its old id.
  epoch @3 :UInt64;
  layoutHash @4 :Data;
  positions @5 :List(UInt64);
  # The node's positions as in PeerReply, as of the start of its process. A peer refuses a node whose positions have
  # decreased, with an error `corrupt`: the node runs on an old copy of its data directory. It stops when it gets this
  # error.
  process @6 :Data;
  # The id of the process, 16 bytes: how often the data directory has been opened, as a big-endian UInt64, and 8 random
  # bytes. A peer refuses a process that did not start later than the last one it met, with an error `corrupt`: the node
  # runs on an old copy of its directory, or two processes run on copies of one directory.
  expected @7 :Text;
  # The name that the caller's ring has for the node at this address. If the called node has that name, but is alone in
  # a ring of its own, it has lost its data directory and belongs to the caller's ring: it stops.
  address @8 :Text;
  # The address at which the caller can be reached, host:port.
  versions @9 :Common.NodeVersions;
  # A peer refuses a node that does not support the cluster version: with an error `corrupt`, because that stops nodes of
  # every release, or with `unsupported` if the node has no data directory yet.
}

struct HelloReply @0xc70d8fb16e3a9254 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # Null if there is no error; then `kv` is set.
  protocol @2 :UInt16;
  # The protocol version of this connection.
  server @3 :Text;
  # "quorate/" and the `version` of its status.
  cluster @4 :Data;
  node @5 :Data;
  name @6 :Text;
  kv @7 :Kv.Kv;
  peer @8 :Peer.Peer;
  # Only for peers.
  limits @9 :Limits;
  directory @10 :Data;
  # The id of the node's data directory, 16 bytes. Peers remember it to detect that a node has lost its data.
  admin @11 :Admin.Admin;
  # For operators. Each method checks what the caller may do.
  positions @12 :List(UInt64);
  # As in PeerIntroduction; only for peers.
  process @13 :Data;
  # As in PeerIntroduction.
  versions @14 :Common.NodeVersions;
  regions @15 :Regions;
  # Only for peers and other regions.
  systemMs @16 :UInt64;
  # As in PingReply.
}

interface Regions @0xd3a85f1c7b92e064 {
  call @0 (request :Data) -> (response :Data);
  # Replication between regions (control/src/regions/message.rs).
  finalize @1 (step :FinalizeStep, version :UInt16) -> (reply :Admin.FinalizeReply);
  # One step of `Admin.finalizeUpgrade` in the callee's ring.
}

enum FinalizeStep @0xe6b1749ac35d08f2 {
  # Every region completes one step before any region begins the next.
  check @0;
  prepare @1;
  raise @2;
}

struct Limits @0xb19c60d7f2e8a453 {
  # The limits of this node. A request beyond them gets the error `tooLarge`.
  keyBytesMax @0 :UInt32;
  valueBytesMax @1 :UInt32;
  batchOperationsMax @2 :UInt32;
  batchBytesMax @3 :UInt32;
  callsInFlightMax @4 :UInt32;
  # Per connection. At this number, the node stops reading until it has replied to some.
}

struct PingRequest @0x95e3b0f8c7d6a124 { padding @0 :Data; }
struct PingReply @0xfcd28ae6901b7f53 {
  header @0 :Common.ReplyHeader;
  systemMs @1 :UInt64;
  # The node's uncorrected system clock in milliseconds since 1970.
}
