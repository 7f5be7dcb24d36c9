@0xf3807b5ed96ca142;
# The interface between nodes: operations on one replica, sync, moving partitions, and deciding layouts. It is not for
# applications; a node gives this capability only to peers.
#
# Every operation carries the sender's view of the partition. The replica compares it with its own, for writes inside
# their transaction, and refuses with `stale` if the sender's is older (docs/design/membership.md).

using Common = import "common.capnp";

interface Peer @0xe5a7c42f90d8b163 {
  execute @0 (request :PeerRequest) -> (reply :PeerReply);
  tree @1 (request :TreeRequest) -> (reply :TreeReply);
  # Sync: questions to the replica's hash trees.
  move @2 (request :MoveRequest) -> (reply :MoveReply);
  # Rebalancing: the state and the data of partitions that move.
  prepare @3 (request :PrepareRequest) -> (reply :BallotReply);
  accept @4 (request :AcceptRequest) -> (reply :BallotReply);
  # Single-decree Paxos for the next layout. The acceptors are nodes of the current layout.
  layout @5 (request :LayoutRequest) -> (reply :LayoutReply);
  # A decided layout, by its epoch, in pieces: as a whole, or as its difference to the previous one if the caller has
  # that. Nodes that are not yet in the ring may ask, too.
  stage @6 (request :StagedChangesRequest) -> (reply :StagedChangesReply);
  # Merges the caller's staged changes with the node's; the reply has the result.
  access @7 (request :AccessRequest) -> (reply :AccessReply);
  # Merges the caller's table of users and rights with the node's.
  settings @8 (request :SettingsRequest) -> (reply :SettingsReply);
  # Merges the caller's cluster settings with the node's.
  audit @9 (request :AuditRequest) -> (reply :AuditReply);
  # Reaping: a step of an audit, or confirming and removing dead records.
}

struct AuditRequest @0xc41f7b09e6a3d852 {
  header @0 :Common.RequestHeader;
  body @1 :Data;
  # The request (dynamo/src/reap/codec.rs).
}

struct AuditReply @0x9b62e0d4f81c7a35 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  body @2 :Data;
}

struct SettingsRequest @0xd1c7a83e5f2096b4 {
  header @0 :Common.RequestHeader;
  table @1 :Data;
  # The table (dynamo/src/settings.rs).
  prepare @2 :UInt16;
  # Not 0: first prepare the data directory for this cluster version, durably.
}

struct SettingsReply @0xe85b2d97c40fa316 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  table @2 :Data;
  # The node's table after merging.
  versions @3 :Common.NodeVersions;
}

struct AccessRequest @0x83d5ec0aa666e8fa {
  header @0 :Common.RequestHeader;
  hash @1 :Data;
  # XXH3-128 of the caller's table.
  table @2 :Data;
  # The table (dynamo/src/access.rs); empty to ask whether the node has another one.
}

struct AccessReply @0xd8f7ae27a7d0ded1 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  table @2 :Data;
  # The node's table after merging; empty if it is the caller's.
  pending @3 :Bool;
  # The node started on an empty disk and has not learned the cluster's users: its empty table proves nothing.
}

struct MoveRequest @0x8fe0b6c27d195a43 {
  header @0 :Common.RequestHeader;
  questions @1 :List(MoveQuestion);
  # At most 1,024.
}

struct MoveQuestion @0xd4a19f0c6e7b3825 {
  view @0 :View;
  # The partition, and the sender's view of it.
  union {
    standing @1 :Void;
    # The state of the partition. Answered by `standing` or `unknown`.
    adopt @2 :Void;
    # Store at least `view` durably: its `hi` is the fence, and configurations older than its `lo` are retired. Answered
    # by `standing` after the commit.
    range @3 :MoveRange;
    # Records for a first copy, in the order of their store keys. Answered by `range`.
  }
}

struct MoveRange @0xa07bd25c94e8f613 {
  after @0 :Data;
  # The store key after which to begin, or empty for the first.
  bytesMax @1 :UInt32;
}

struct Standing @0xbb5e830f7ad2c196 {
  view @0 :View;
  full @1 :UInt64;
  # The newest configuration for which the replica is complete (docs/design/membership.md, "Rebalancing"); 0 for none.
  isMoved @2 :Bool;
  # The replica has handed the partition over and deleted it.
  records @3 :UInt64;
  copied @4 :UInt64;
  # The progress of its first copy: all records whose ids have first 64 bits below this number have been copied. All
  # bits are set when the copy is complete.
  floorClock @5 :UInt64;
  # The highest clock of the strong keys that were reaped in the partition.
}

struct MoveRecord @0x87c42d1ae6f05b93 { storeKey @0 :Data; record @1 :Data; }

struct MoveRecords @0xe59f13b07c8ad264 { records @0 :List(MoveRecord); more @1 :Bool; }

struct MoveAnswer @0x9d60c8ef4a217b35 {
  union {
    error @0 :Common.Error;
    standing @1 :Standing;
    unknown @2 :Void;
    # The node never had the partition.
    range @3 :MoveRecords;
  }
}

struct MoveReply @0xc3f7a90e5d184b62 {
  header @0 :Common.ReplyHeader;
  answers @1 :List(MoveAnswer);
  # One for each question, in order. If the node refuses the whole batch, there is a single entry, an error.
  positions @2 :List(UInt64);
  # As in PeerReply.
}

struct Ballot @0xaf9e24c0d7b61853 {
  round @0 :UInt64;
  proposer @1 :Data;
  # The proposer's node id, 16 bytes, which breaks ties.
}

struct PrepareRequest @0xd8b07ce15fa92436 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  # The epoch of the layout to be decided.
  ballot @2 :Ballot;
}

struct AcceptRequest @0x92e5d13b8c7f06a4 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  ballot @2 :Ballot;
  layout @3 :Data;
  # The proposed layout in its canonical bytes (dynamo/src/layout/codec.rs).
}

struct BallotReply @0xe40c6a8d29b5f173 {
  header @0 :Common.ReplyHeader;
  union {
    error @1 :Common.Error;
    promised @2 :Accepted;
    # To `prepare`: the acceptor will accept nothing with a lower ballot. Includes what it has accepted already, if
    # anything.
    accepted @3 :Void;
    # To `accept`: the layout is stored durably as accepted.
    refused @4 :Ballot;
    # The acceptor has promised a higher ballot.
    decided @5 :UInt64;
    # The epoch was decided before; this is the newest epoch of the acceptor. Fetch its layout with `layout`.
    behind @6 :UInt64;
    # The acceptor does not have the previous layout yet; this is the newest epoch that it has.
  }
}

struct Accepted @0xb1d93f7e60a8c524 {
  ballot @0 :Ballot;
  # Round 0 if nothing was accepted.
  layout @1 :Data;
}

struct LayoutRequest @0xfa16c70b8e3d5924 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  # 0 for the newest.
  offset @2 :UInt64;
  parentHash @3 :Data;
  # Not empty if the caller has the previous layout: its hash. Then the reply may have only the difference.
}

struct LayoutReply @0x857bd0e2f94ac631 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # Null if there is none.
  epoch @2 :UInt64;
  newest @3 :UInt64;
  # The newest epoch that the node has.
  total @4 :UInt64;
  # The number of bytes of the whole layout, or of the difference.
  bytes @5 :Data;
  # As many as fit into one reply, from `offset` on.
  isDelta @6 :Bool;
  # `bytes` is a message with a RingDelta, which leads from the layout that the caller named to the requested one.
  # Otherwise they are the layout's canonical bytes.
}

struct StagedChangesRequest @0xc6e8940bd7135fa2 {
  header @0 :Common.RequestHeader;
  changes @1 :Data;
  # The caller's staged changes (dynamo/src/staging.rs).
  departures @2 :Data;
  # The nodes that the caller knows to have departed (dynamo/src/departures.rs).
  digest @3 :UInt64;
  # A hash of the caller's changes and departures; 0 for none. With it, `changes` may be empty: the call then only
  # compares, and the reply has neither changes nor departures.
}

struct StagedChangesReply @0xdb27f5c80e6a4913 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  changes @2 :Data;
  # The merged changes of both nodes.
  epoch @3 :UInt64;
  # The newest epoch that this node has adopted: it has rows for everything it owns under that layout.
  unsettled @4 :UInt32;
  # Partitions of this node, moving ones included, for which more than one configuration may be active. For people.
  records @5 :UInt64;
  bytes @6 :UInt64;
  # What the node stores, tombstones included, and the size of these records, for estimating how much a plan moves.
  below @7 :UInt32;
  # Which partitions are stable, under the layout of `epoch`; planning the next layout relies on it. Of the partitions
  # below this number, those that the node owns are stable, except those in `moving`: it has stored durably that all
  # their configurations but the newest are retired.
  moving @8 :List(PartitionRun);
  # In order, with gaps between them; at most 4,096.
  leftovers @9 :UInt32;
  # Partitions that it must still hand over to others. Its hints count as one when it owns nothing any more.
  usedBytes @10 :UInt64;
  capacityBytes @11 :UInt64;
  # What its store uses and may use, for checking whether there is space for what a plan moves. `capacityBytes` is 0 if
  # it gives no number.
  departures @12 :Data;
  # The merged departures of both nodes, if both have the same layout.
  wallMs @13 :UInt64;
  # The time by its clock, in milliseconds since 1970.
  isSame @14 :Bool;
  # The merged changes and departures match the request's `digest`, and are left out.
}

struct PartitionRun @0xe29b6d1f84c05a37 {
  first @0 :UInt32;
  count @1 :UInt32;
  # `count` consecutive partitions, beginning with `first`.
}

struct View @0x8b9d06e1f7c5a324 {
  # The configurations from `lo` to `hi` are active for the partition with this prefix of `bits` bits.
  prefix @0 :UInt32;
  bits @1 :UInt8;
  lo @2 :UInt64;
  hi @3 :UInt64;
}

struct PeerOperation @0xd91e3f70b2a8c654 {
  view @0 :View;
  storeKey @1 :Data;
  # 32 bytes: MD5(bucket, 0, key), then XXH3-128 of the same bytes, big-endian.
  union {
    read @2 :Void;
    # Answered by `record` or `absent`.
    digest @3 :Void;
    # Answered by `digest` or `absent`: a read without values, for finding outdated replicas.
    merge @4 :Data;
    # An object, encoded as a record (see dynamo/src/record.rs). It is merged with what the replica has; answered by
    # `stored` once that is durable.
    readHint @5 :Void;
    # To a fallback: the hints that it keeps for the key, merged over all owners. Answered by `record` or `absent`.
    hint @6 :Hint;
    # To a fallback: keep this object as a hint for an owner that does not answer, merged with the hint it already has.
    # Answered by `stored` once that is durable, or by an error `storageFull` if it takes no more hints. A refused hint
    # counts for no quorum.
    vote @7 :Data;
    # In a strong bucket: a proposal for the key's register, encoded as a record (dynamo/src/version/register.rs). Answered
    # by `stored` once the proposed value is accepted, else by `record`, which says what the replica has promised.
  }
  isWrite @8 :Bool;
  # With `merge`: it replicates a client's write and is no repair, so the replica logs it for watches at any age.
  # It is confirmed by `digest` instead of `stored` if the merge reveals that it has missed another write.
  retryOf @9 :UInt64;
  # With `isWrite`, unless 0: the tag of a retried operation whose value is not the record's newest. The replica logs a
  # notice for watches.
}

struct Hint @0xb7d0e93c52f8a416 {
  # An object that a fallback keeps for an owner.
  target @0 :Data;
  # The owner, 16 bytes.
  record @1 :Data;
}

struct PeerRequest @0xbf60a8d4e917c235 {
  header @0 :Common.RequestHeader;
  operations @1 :List(PeerOperation);
  mark @2 :UInt64;
  # How many reaping audits the sending process had drained for when the call left its queue. Once an audit has fenced
  # the receiver, it refuses writes with a lower mark, which could undo a delete whose tombstone is gone.
  wasBypassed @3 :Bool;
  # The sender has coordinated a write in this node's place, and could not deliver it.
  custodyChangedAt @4 :UInt64;
  # The clock of the last change of `ring.fallbacks` that the sender enforces. After a later one, its hints are refused.
}

struct PeerResult @0xc82b5d9f06e1a743 {
  union {
    error @0 :Common.Error;
    absent @1 :Void;
    record @2 :Data;
    digest @3 :Digest;
    stored @4 :Void;
    stale @5 :View;
    # The replica's newer view.
    corrupt @6 :Void;
    # The replica has a record for the key, but can't verify it. Counts for no quorum.
  }
}

struct Digest @0xab14e7f3c9d60825 { high @0 :UInt64; low @1 :UInt64; }
# The checksum of the record.

struct PeerReply @0x88c5f1d2ea70b936 {
  header @0 :Common.ReplyHeader;
  results @1 :List(PeerResult);
  # One for each operation, in the order of the request. If the node refuses the whole batch, there is a single entry,
  # an error.
  positions @2 :List(UInt64);
  # The number of changes that each shard of the node's store has ever made durable. They never decrease: if they do,
  # the node runs on an old copy of its data directory.
}

struct TreeRequest @0x9e41c5d7b8a2f063 {
  header @0 :Common.RequestHeader;
  questions @1 :List(TreeQuestion);
  # At most 1,024.
}

struct TreeQuestion @0xd5f8127ab3e9c640 {
  # About the keys of a partition whose ids begin with certain bits.
  view @0 :View;
  path @1 :UInt64;
  # The first 64 bits of an id, of which only the first `pathBits` count; the others are zero.
  pathBits @2 :UInt8;
  # At least as many as the view's `bits`.
  union {
    sum @3 :Void;
    # The number of keys, and the sum of their terms. Answered by `sum`.
    children @4 :Void;
    # The sums of the 256 ranges that have 8 more bits. Answered by `children`.
    keys @5 :UInt32;
    # At most this many keys, with the digests of their records. Answered by `keys`.
  }
  sketch @6 :Data;
  # Optional with `keys`: a fingerprint of each of up to 2,000 cells of the caller's own keys. A key's cell is its last
  # four bytes, big-endian, modulo the number of cells. A fingerprint is the sum of the cell's terms modulo 256. The node
  # may ignore it, or answer with `abridged`.
}

struct TreeSum @0xc0a36f9e1d74b285 {
  count @0 :UInt64;
  sum @1 :UInt64;
  # The terms of all keys, added modulo 2^64. A key's term is XXH3-64 of its store key followed by its record's
  # checksum, 16 bytes, big-endian.
}

struct TreeKey @0x8a5c0fd2e7b39164 { storeKey @0 :Data; digest @1 :Digest; }

struct AbridgedKeys @0xb7d41e6a93c85f02 {
  # All keys of a range, without those of the cells that have the fingerprint in the question's sketch.
  matched @0 :List(Bool);
  # For each cell, whether its keys are left out.
  keys @1 :List(TreeKey);
  # In the order of their store keys.
  whole @2 :TreeSum;
  # Of all keys, including those that are left out or unreadable. It exposes fingerprints that matched by chance.
}

struct TreeAnswer @0xf31d8b60a9c24e75 {
  union {
    error @0 :Common.Error;
    sum @1 :TreeSum;
    children @2 :List(TreeSum);
    # 256 of them, in order.
    keys @3 :List(TreeKey);
    # In the order of their store keys.
    stale @4 :View;
    abridged @6 :AbridgedKeys;
  }
  more @5 :Bool;
  # The range has more keys than were asked for: ask for a longer path.
}

struct TreeReply @0xa6e2901bc8d5f374 {
  header @0 :Common.ReplyHeader;
  answers @1 :List(TreeAnswer);
  # One for each question, in order. If the node refuses the whole batch, there is a single entry, an error.
  positions @2 :List(UInt64);
  # As in PeerReply.
}
