@0xb5d4c1a7e2f09836;
# What all interfaces of Quorate share: the headers of requests and replies, consistency levels, errors, receipts.
#
# Rules of this protocol, for writing a client in any language:
# * It only grows: new fields and methods are added at the end. A newer node may send enumerants and union members that
#   you do not know; treat an unknown error code as `internal`, and an unknown result as an error.
# * Errors are data. A Cap'n Proto exception means a broken connection or a bug, never "key not found" or "try later".
# * Keys and values are bytes (Data). Names are UTF-8 text.
# * A number that is absent (zero) means "as the node is configured", unless the field says otherwise.


struct RequestHeader @0xd6a3b9158c0f7e21 {
  # Sent with every request.
  epoch @0 :UInt64;
  # The epoch of the layout by which the sender routes; 0 if it has none. Nodes serve or forward a request of any epoch.
  budgetMs @1 :UInt32;
  # The time that is left for this request when it is sent, in milliseconds. It is no point in time, because clocks
  # differ. 0: the node's default. The node replies within this time, or the sender stops waiting; expired work is
  # dropped before it reaches the disk.
  traceparent @2 :Text;
  # W3C trace context: the part of a trace that has caused the request; empty for none.
  hops @3 :UInt8;
  # How often nodes have forwarded the request. Clients send 0; a node does not forward a request with 1 or more.
}

struct NodeVersions @0xb6e3f49a27c5d810 {
  # What a node reports for rolling upgrades (docs/guides/upgrading.md).
  supported @0 :UInt16;
  # The newest cluster version that its program supports.
  prepared @1 :UInt16;
  # The cluster version that a program must support to open its data directory.
  cluster @2 :UInt16;
  # The cluster version, as far as it knows.
}

struct ReplyHeader @0xa1f47c02d95be863 {
  # Sent with every reply.
  epoch @0 :UInt64;
  # The epoch of the node's layout. If it is newer than yours, fetch the ring again.
  coordinator @1 :UInt16;
  # The node that replied, by its index in the layout of `epoch`.
  load @2 :UInt8;
  # The node's load, from 0 (idle) to 255 (about to refuse requests).
  serverMicros @3 :UInt32;
  # The time from the arrival of the request to this reply, in microseconds.
  diskMs @4 :UInt32;
  # The approximate time that a write waits for this node's disk, in milliseconds. For a node with a slow disk, other
  # nodes coordinate the writes.
  pacedMs @5 :UInt32;
  # For how long the node held back this connection's latest writes, in milliseconds, because they waited for memory or
  # were `background` writes. The latter wait for at most two fifths of a call's `budgetMs`. A client should give its
  # next writes twice this in addition.
  regionTerm @6 :UInt64;
  # 0 unless the node's ring is a region. It rises whenever the regions or their roles change; see `RingReply.region`.
  regionClosed @7 :Bool;
  # The node's region serves no clients, because it is joining, leaving or removed.
  distanceMs @8 :UInt32;
  # The round-trip time from this node to its farthest peer, in milliseconds; 0 if all peers are close. Add twice this
  # to the timeout of an attempt. A node that reports a distance supports `ExecuteRequest.unrouted`.
  wallMs @9 :UInt64;
  # The node's time in milliseconds since 1970.
  timeAgreed @10 :Bool;
  # `wallMs` goes back to a majority of the nodes' clocks. Always false up to release 0.4.0.
  wantsPromptCopies @11 :Bool;
  # Between nodes: this node serves reads that late copies of writes would make staler or slower.
}

enum Level @0xe9c81d30b6f2a745 {
  # How many replicas an operation waits for.
  bucket @0;     # The level in the bucket's properties; `available` if they have none.
  one @1;        # One replica: a write is durable on one node, a read may be stale.
  available @2;  # W or R nodes, with fallbacks for unreachable owners (sloppy quorum): writes succeed while any W nodes can
                 # be reached, and are handed to the owners later. A read may not see the last write.
  quorum @3;     # A majority of the owners: a read that starts after a write was acknowledged sees it.
  all @4;        # Every owner: fails while one is down.
}

struct Consistency @0xf2708e5da4c1b693 {
  # How many replicas must answer. r, w and n override the level; 0 keeps the level's number.
  level @0 :Level;
  r @1 :UInt8;
  # Replicas that must answer a read. 255 with the level `quorum`: what the read returns is on a majority of the owners
  # before the reply, so that no later read returns anything older (the level `atomic`). 254 in a strong bucket: the read
  # runs a round even if the owners agree, so that no earlier proposal can be chosen later (a settling read).
  w @2 :UInt8;
  # Replicas on which a write must be durable before it is acknowledged. 255 with the level `quorum`: a majority of the
  # owners in every region (the level `each_quorum`).
  n @3 :UInt8;
  # Use only the first n owners of the preference list. At most the layout's N.
  forUpdate @4 :Bool;
  # The operation is a step of a read-modify-write. A put or delete with a context fails with `conflict` if its
  # coordinator holds a version that the context does not cover. In a bucket with siblings, a get succeeds even if it
  # reaches no owner. Nodes before cluster version 5 may ignore it.
}

enum ErrorCode @0xc35a9f81e04d72b6 {
  internal @0;         # A bug or an unexpected condition. See the node's log.
  invalidRequest @1;   # The request itself is wrong (a name, a context of another key, r above n): never retry it unchanged.
  tooLarge @2;         # A key, value, object or batch above its limit.
  tooManySiblings @3;  # The key has as many siblings as are allowed: read, merge, and put with the context.
  unavailable @4;      # Not enough replicas can be reached. See `need` and `got`.
  quorumTimeout @5;    # Not enough replicas answered in time. A write may still become visible.
  overloaded @6;       # Refused before anything was done; wait `retryAfterMs`.
  unsupported @7;      # This node does not support the level or method.
  unauthenticated @8;  # `hello` was not called, or the credentials are wrong.
  forbidden @9;        # The caller is known, but may not do this.
  corrupt @10;         # The replicas that have the key can't verify its record; the data is not served.
  staleView @11;       # Between nodes: the operation was sent under an old view of the partition.
  storageFull @12;     # The disk or the node's share of it is full: writes are refused, reads go on, no acknowledged write is lost.
  shuttingDown @13;    # The node is being stopped; use another one.
  wrongCluster @14;    # The other node belongs to another cluster, or is not the node that the layout has at its address.
  conflict @15;        # The key does not have the value that a conditional write was to replace. Nothing was written.
}

struct Error @0x9b16e4f8d3a05c72 {
  code @0 :ErrorCode;
  message @1 :Text;
  # What happened and what to do, for people. The wording may change at any time.
  retryable @2 :Bool;
  # Whether the same request (with the same operation id) may succeed later or on another node.
  maybeApplied @3 :Bool;
  # Whether a write may have been stored on some node, and so may become visible.
  retryAfterMs @4 :UInt32;
  # Wait at least this long before the next attempt; 0 if the node has no preference.
  need @5 :UInt8;
  # If replicas were missing: how many the operation needed.
  got @6 :UInt8;
  # Replicas that answered without an error.
  owners @7 :List(UInt16);
  # The owners of the key by their node index, where they are of use.
  staleStamp @8 :StaleStamp;
  # In a strong bucket: the write's stamp is too old or too far ahead. Unless an attempt may have been applied, send the
  # write again with a new one. In other buckets: see `Attempt.limit`.
}

struct StaleStamp @0xc84e1b6fa3d97250 {
  now @0 :UInt64;
  # The node's time as a clock.
  least @1 :UInt64;
  # A stamp above all that the key has seen.
}

struct Receipt @0x8d2f60b7c4e9135a {
  # Which replicas an operation relied on.
  answered @0 :List(UInt16);
  # The nodes whose answers counted, by their index in the layout of `epoch`.
  epoch @1 :UInt64;
  # The epoch of the layout under which the answers counted.
  need @2 :UInt8;
  # How many answers were needed, where the cluster has fewer nodes than N already considered.
  durable @3 :UInt8;
  # For a write: on how many nodes it was durable when it was acknowledged.
  standIns @4 :UInt8;
  # How many of `answered` were fallbacks for unreachable owners.
  repaired @5 :Bool;
  # For a read: owners with older data are being sent the merged object (read repair).
  # Between nodes, for a put whose attempt names a witness: the coordinator has tried to catch up first.
  replicas @6 :UInt8;
  # The number of the key's owners: N, or fewer while the cluster has fewer nodes.
}
