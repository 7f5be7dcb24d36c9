@0xe2c7a09f4b51d386;
# The interface for operators: the state of a node's repairs, starting repairs, what it stores for a key, reaping
# tombstones; and changing the ring. Most methods are about this node alone, so commands about the whole cluster call
# every node. For `stage`, `plan`, `commit`, `clear` and `abort` any node will do: it asks the others.

using Common = import "common.capnp";
using Kv = import "kv.capnp";

interface Admin @0xb94f1c8e60d7a253 {
  repairStatus @0 (request :RepairStatusRequest) -> (reply :RepairStatusReply);
  repairRun @1 (request :RepairRunRequest) -> (reply :RepairStatusReply);
  # Starts repairs now that would run later by themselves, and returns without waiting. `repairStatus` shows their
  # progress.
  inspect @2 (request :InspectRequest) -> (reply :InspectReply);
  reap @3 (request :ReapRequest) -> (reply :ReapReply);
  stage @4 (request :StageRequest) -> (reply :PlanReply);
  # Stages changes of the ring, and returns what all staged changes together would do. Nothing moves before `commit`.
  plan @5 (request :PlanRequest) -> (reply :PlanReply);
  # The staged changes of the cluster, and what they would do.
  commit @6 (request :CommitRequest) -> (reply :CommitReply);
  clear @7 (request :PlanRequest) -> (reply :PlanReply);
  # Removes all staged changes.
  history @8 (request :HistoryRequest) -> (reply :HistoryReply);
  transfers @9 (request :TransfersRequest) -> (reply :TransfersReply);
  # The partitions that move to or from this node.
  drain @10 (request :DrainRequest) -> (reply :DrainReply);
  # Lets running operations finish and takes no new ones, so that the process can be stopped without a failed request.
  abort @11 (request :AbortRequest) -> (reply :PlanReply);
  # Stages the changes that restore the layout before the newest one. As after `stage`, nothing moves before `commit`.
  overview @12 (request :OverviewRequest) -> (reply :OverviewReply);
  # The state of the cluster, which the node collects from all others: which nodes do not reply, which are no longer
  # needed, and what fails meanwhile.
  forget @13 (request :ForgetRequest) -> (reply :ForgetReply);
  # Refuses a node that was replaced and does not reply, for good: this node accepts no more data from it.
  reapMany @14 (request :ReapManyRequest) -> (reply :ReapManyReply);
  # `inspect` and `reap` for many keys: which of their records this node could remove. Removes them on request.
  users @15 (request :UsersRequest) -> (reply :UsersReply);
  # The users of the cluster with their rights, and the limits of buckets. Changes one of them first, on request. Any node
  # takes changes, and passes them on to the others. An owner of buckets sees only what concerns these, and may only give
  # and take the rights to read and write them.
  clients @16 (request :ClientsRequest) -> (reply :ClientsReply);
  # The clients that are connected to this node. Ends connections first, on request.
  hotKeys @17 (request :HotKeysRequest) -> (reply :HotKeysReply);
  # The keys and buckets with most operations of clients through this node. It counts for a minute after each of these
  # requests, and not at all otherwise.
  setBucket @18 (request :SetBucketRequest) -> (reply :CommitReply);
  # Has the properties of one bucket decided at once, unless others are staged for it. For its owners, too.
  finalizeUpgrade @19 (request :FinalizeRequest) -> (reply :FinalizeReply);
  # Raises the cluster version to the newest one that the members support, after which no node can go back to an older
  # release. Every member must reply and support it. Any node will do; it may be repeated.
  reaping @20 (request :JsonRequest) -> (reply :JsonReply);
  # The state of automatic reaping on this node; starts an audit, on request (schema/reports/src/reap.rs).
  settings @21 (request :JsonRequest) -> (reply :JsonReply);
  # The cluster settings. Changes one of them first, on request. Any node takes changes, and passes them on.
  bucketUsage @22 (request :JsonRequest) -> (reply :JsonReply);
  # Counts the live and dead records of each bucket on this node.
  dropBucket @23 (request :JsonRequest) -> (reply :JsonReply);
  # Deletes the keys of a bucket in this node's partitions, and reports the progress.
  compact @24 (request :JsonRequest) -> (reply :JsonReply);
  # Returns the free space in this node's data files to the file system, and reports the progress.
  backups @25 (request :JsonRequest) -> (reply :JsonReply);
  # The cluster's backup history; begins or finishes a restore, on request (schema/reports/src/backup.rs).
  exportRecords @26 (request :ExportRequest) -> (reply :ExportReply);
  # A page of this node's records, from a partition that it owns completely.
  importRecords @27 (request :ImportRequest) -> (reply :ImportReply);
  # Durably merges records into this node's replicas. Only during a restore.
  autopilot @28 (request :JsonRequest) -> (reply :JsonReply);
  # The state of the autopilot. Changes its policy or makes a request for nodes first (schema/reports/src/autopilot.rs).
  load @29 (request :JsonRequest) -> (reply :JsonReply);
  # Reports this node's operation counts and latencies over the last hour.
  regions @30 (request :JsonRequest) -> (reply :JsonReply);
  # Adds, removes or promotes a region, or reports on all of them.
  bucketOptions @31 (request :JsonRequest) -> (reply :JsonReply);
  # Lists the quotas, eviction and compression of buckets, or changes those of one (schema/src/bucket_options.rs).
  diagnose @32 (request :JsonRequest) -> (reply :JsonReply);
  # Reports this node's busiest groups, slow requests, client rates or disk use (schema/reports/src/diagnosis.rs).
  indexes @33 (request :JsonRequest) -> (reply :JsonReply);
  # Lists, adds or drops secondary indexes (schema/src/indexes.rs).
}

struct JsonRequest @0xf2a85c1d709be463 {
  header @0 :Common.RequestHeader;
  json @1 :Data;
  # UTF-8. Receivers ignore fields that they don't know.
}

struct JsonReply @0xa7d3194e6bc0f528 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  json @2 :Data;
}

struct FinalizeRequest @0xa3f68c1d92e7b054 { header @0 :Common.RequestHeader; }

struct FinalizeReply @0xc79e40b5d3a8f162 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # With `maybeApplied`: some members are prepared for the new version and can't go back.
  version @2 :UInt16;
  # The cluster version.
}

struct RefusedCall @0x971ce5d0b2a6f843 { reply @0 :Refusal; }

struct Refusal @0xec72c9a4d7964b46 {
  # The beginning of every reply of this interface: what a caller gets who may not make the call.
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
}

struct RingChange @0xaec50f93d6b27814 {
  node @0 :Data;
  # The node that the change is about, 16 bytes; empty for changes of the whole ring or of a bucket.
  union {
    join @1 :Kv.Member;
    # Adds a node with this zone, weight and these addresses. If it replaces another node, an empty zone and weight 0
    # mean those of the other.
    leave @2 :Void;
    # The node hands over all its partitions, and then leaves.
    replace @3 :Data;
    # `node`, 16 bytes, takes the index and the partitions of this node, 16 bytes, which will not return.
    reweight @4 :UInt32;
    zone @5 :Text;
    addresses @6 :List(Text);
    bucket @7 :Kv.BucketProperties;
    replicas @8 :UInt8;
    partitionBits @9 :UInt8;
    lost @10 :Void;
    # Force-removes the node: its replicas are given up, and no quorum waits for them any more.
    undo @11 :UndoChange;
    # Removes a staged change.
  }
}

struct UndoChange @0x8fd2c6a91e70b354 {
  union {
    node @0 :Void;
    # The change's `node`.
    bucket @1 :Text;
    replicas @2 :Void;
    partitionBits @3 :Void;
  }
}

struct StageRequest @0xe3b81c60fa94d725 {
  header @0 :Common.RequestHeader;
  changes @1 :List(RingChange);
}

struct AbortRequest @0xb3e5f7206d91ca48 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  # The epoch of the layout to revert, which must be the newest; 0 for the newest.
}

struct PlanRequest @0x8de7254fc03b9a16 { header @0 :Common.RequestHeader; }

struct PlanNode @0xf7a45d0be9c81632 {
  name @0 :Text;
  zone @1 :Text;
  weight @2 :UInt32;
  state @3 :Text;
  # "active", "leaving", "lost" or "gone".
  before @4 :UInt32;
  after @5 :UInt32;
  # Partitions that it owns, now and after the change.
  gained @6 :UInt32;
  # Partitions that it will receive.
  ideal @7 :Float64;
  # Its exact share, in partitions.
  incomingBytes @8 :UInt64;
  # The approximate number of bytes that it will receive.
  usedBytes @9 :UInt64;
  capacityBytes @10 :UInt64;
  # What its store uses and may use. `capacityBytes` is 0 if the node gave no number.
}

struct Plan @0xd036ef7b9a15c842 {
  epoch @0 :UInt64;
  # The epoch of the planned layout.
  hash @1 :Data;
  # 16 bytes over the planned layout, which `commit` must name.
  partitionBits @2 :UInt8;
  replicas @3 :UInt8;
  slots @4 :UInt64;
  moved @5 :UInt64;
  movedBound @6 :UInt64;
  # Slots whose data moves, and the fewest that any plan with this balance would have to move.
  movedBytes @7 :UInt64;
  # Approximate, by what the nodes store now.
  balanceMax @8 :Float64;
  balanceMin @9 :Float64;
  balanceMaxBefore @10 :Float64;
  balanceMinBefore @11 :Float64;
  balanceMaxByWeight @12 :Float64;
  balanceMinByWeight @13 :Float64;
  # Loads as multiples of the ideal; "by weight" ignores zones.
  belowQuorum @14 :UInt32;
  # Partitions that lose the majority of their owners at once.
  orphaned @15 :UInt32;
  # Partitions that lose all owners.
  nodes @16 :List(PlanNode);
  warnings @17 :List(Text);
  unavailableNow @18 :UInt32;
  unavailableOnTheWay @19 :UInt32;
  # Partitions where operations at `quorum` fail because too many owners do not reply: now, and at some time during the
  # change or after it, if the same owners stay unreachable.
}

struct PlanReply @0xba7104e5c6f3d928 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  epoch @2 :UInt64;
  # The epoch of the current layout.
  staged @3 :List(RingChange);
  plan @4 :Plan;
  # Null if nothing is staged.
  moving @5 :UInt32;
  # Partitions that are still moving because of an earlier change.
  away @6 :List(Text);
  # Nodes that did not reply: changes that are staged only there, and partitions that they are still moving, are
  # unknown.
  bytes @7 :UInt64;
  # The approximate size of the records of all nodes that replied.
  problem @8 :Text;
  # Why there is no plan although changes are staged; empty if there is one. The changes remain staged.
}

struct CommitRequest @0x9f5b60d3e82ca714 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  plan @2 :Data;
  # Both from the plan: either exactly this plan is decided, or nothing.
  acceptLoss @3 :Bool;
  # Commit even if partitions lose the majority of their replicas: writes that only the removed replicas had are lost.
  # Without it, such a plan is refused.
  withoutAcceptors @4 :Bool;
  # If the plan force-removes a majority of the acceptors and they do not respond, commit it without their votes.
}

struct SetBucketRequest @0xd83f5a1c7e26b940 {
  header @0 :Common.RequestHeader;
  bucket @1 :Kv.BucketProperties;
  before @2 :Kv.BucketProperties;
  # The properties that these replace, under the same name. If the bucket has neither, the error is `conflict`.
}

struct CommitReply @0xc4d8f32b7e105a96 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # With `maybeApplied`: ask `history` for the result, or commit the same plan again. Otherwise nothing was decided.
  epoch @2 :UInt64;
  # The epoch of the decided layout.
  hash @3 :Data;
  conflict @4 :Bool;
  # Another change was decided first: `epoch` and `hash` are those of its layout, and the requested change was not
  # applied. Plan again.
  changes @5 :List(Text);
  # What the decided layout changed, in words.
}

struct HistoryRequest @0xa92f8be107d6c543 { header @0 :Common.RequestHeader; }

struct HistoryEntry @0xf01e5ac49b87d263 {
  epoch @0 :UInt64;
  hash @1 :Data;
  learnedMs @2 :UInt64;
  # When this node received it, in milliseconds since 1970; 0 if that is unknown.
  nodes @3 :UInt32;
  partitionBits @4 :UInt8;
  replicas @5 :UInt8;
  changes @6 :List(Text);
  # What it changed, in words.
  changedPartitions @7 :UInt32;
  author @8 :Text;
  # The user who committed it; empty if that is unknown.
}

struct HistoryReply @0x96c3d8407ab2ef15 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  entries @2 :List(HistoryEntry);
  # The oldest first.
}

struct TransfersRequest @0xe8d4106cb9f75a23 { header @0 :Common.RequestHeader; }

struct Transfer @0x8ab6e59d1f70c342 {
  partition @0 :UInt32;
  bits @1 :UInt8;
  state @2 :Text;
  # "waiting", "copying", "fencing", "levelling", "full" or "retiring"; "handing over" or "deleting" if this node is no
  # longer an owner.
  peer @3 :Text;
  # The node that the partition is copied from.
  records @4 :UInt64;
  recordsTotal @5 :UInt64;
  # Approximate: the records of the other node; 0 while they are unknown.
  bytes @6 :UInt64;
  lo @7 :UInt64;
  hi @8 :UInt64;
  trouble @9 :Text;
  # Why the move does not proceed; empty if it does. The next attempt may succeed.
}

struct TransfersReply @0xd75f04b8c92e6a13 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  epoch @2 :UInt64;
  coming @3 :UInt32;
  # Partitions that this node must still receive or complete.
  going @4 :UInt32;
  # Partitions that it must still hand over and delete.
  unsettled @5 :UInt32;
  # Partitions of this node, moving ones included, for which more than one configuration may be active.
  bytesIn @6 :UInt64;
  # Bytes of records received for moves since the node started.
  bytesPerSecond @7 :UInt64;
  # The recent rate.
  transfers @8 :List(Transfer);
  # The moves that are running, at most 256.
  throttle @9 :Float32;
  waitsForRoom @10 :Bool;
  # The node receives nothing more until its store has space for it.
}

struct DrainRequest @0xac18e7f0495bd362 {
  header @0 :Common.RequestHeader;
  undo @1 :Bool;
  # End the drain: take operations again.
}

struct DrainReply @0x90f2c4d7ae6b5183 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  inFlight @2 :UInt64;
  # Operations that are still in flight. Ask again until there are none.
}

struct OverviewRequest @0xd2b84f0e6a1973c5 {
  header @0 :Common.RequestHeader;
  absent @1 :List(Data);
  # Sets of nodes, at most 16. Each entry has the ids of its nodes, 16 bytes each. For each set the reply says what
  # fails while exactly these nodes are down.
}

struct OverviewReply @0xf5c03a97b8e62d14 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  epoch @2 :UInt64;
  # The epoch of the layout that the reply refers to.
  nodes @3 :List(NodeOverview);
  # The nodes of the layout that have not left.
  coverage @4 :List(Coverage);
  # One for each entry of `absent`.
  wallMs @5 :UInt64;
  # The time by the node's clock, in milliseconds since 1970.
}

struct NodeOverview @0x8e61d7b3f20a5c49 {
  node @0 :Data;
  # 16 bytes.
  answered @1 :Bool;
  departure @2 :Text;
  # "left": it has handed over everything and accepts no more data. "replaced": another node has its index, and it has
  # not confirmed that it handed over everything. "forgotten": no data is accepted from it. Empty for all others.
  needed @3 :Bool;
  # It owns partitions in a configuration that may be active.
  aheadMs @4 :Int64;
  # How far its clock is ahead of the asked node's; negative if it is behind. 0 if it did not reply.
  blurMs @5 :UInt32;
  # The possible error of `aheadMs`: half the time that its reply took.
}

struct Coverage @0xa94d0c6e17f3b582 {
  # How many owners partitions still have, in every configuration that may be active.
  unavailable @0 :UInt32;
  # Partitions without a majority: operations at `quorum` fail there.
  deserted @1 :UInt32;
  # How many of them have no owner at all.
  bare @2 :UInt32;
  # Partitions that have a majority now, but not with one more owner down.
}

struct ForgetRequest @0xbc7e2591d4f80a36 {
  header @0 :Common.RequestHeader;
  node @1 :Data;
  # 16 bytes.
}

struct ForgetReply @0x97f1a6d38b0e4c52 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # Null if the node is refused from now on, which is durable.
}

struct RepairStatusRequest @0x8c3b5e2fd9a07164 { header @0 :Common.RequestHeader; }

struct RepairRunRequest @0xaf70d6c1e8b24593 {
  header @0 :Common.RequestHeader;
  exchange @1 :Bool;
  # Compare every partition with its other owners.
  hints @2 :Bool;
  # Hand over all hints whose owners can be reached.
  scrub @3 :Bool;
  # Verify every record.
  acceptLoss @4 :Bool;
  # Give up data that only unreadable records have, of those known now: each is replaced by what the other owners have
  # of it, or removed if they have nothing. The node waits for owners that do not reply.
}

struct Task @0x94e8b2a7c06f3d15 {
  name @0 :Text;
  # "exchange", "hints", "scrub" or "rebuild".
  state @1 :Text;
  # "idle", "running" or "waiting": for another node, or because clients' work goes first.
  done @2 :UInt64;
  # What has been completed in the current or last run: partitions for "exchange" and "scrub", objects for the others.
  total @3 :UInt64;
  repaired @4 :UInt64;
  # Objects that were outdated, missing or unreadable on this or another node, and were synced or rebuilt since the node
  # started.
  failed @5 :UInt64;
  # Failed attempts in the current or last run; they are repeated.
  lastMillisecondsAgo @6 :UInt64;
  # The time since the last run ended; all bits set if there was none.
}

struct HintBacklog @0xc1d5f8390ab7e246 {
  target @0 :UInt16;
  # The node that the hints are for, by its index.
  objects @1 :UInt64;
  bytes @2 :UInt64;
  refused @3 :UInt64;
  # Hints for it that were refused since this node started, because too many were kept already.
}

struct RepairStatusReply @0xdb06a4f7e9c83152 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  tasks @2 :List(Task);
  hints @3 :List(HintBacklog);
  unreadable @4 :UInt64;
  # Known records that can't be verified and have not been rebuilt.
  throttle @5 :Float32;
  # The fraction of its full speed at which background work runs, at most 1.
}

struct InspectRequest @0xbe5f0d3a97c1e864 {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  key @2 :Data;
}

struct Held @0xa83e6bd0f1c59427 {
  # A record of the key, stored as an owner or as a hint.
  record @0 :Data;
  # The object, encoded as a record (see dynamo/src/record.rs); empty if there is none.
  corrupt @1 :Bool;
  # There is a record, but it can't be verified.
  target @2 :Data;
  # For a hint: the owner that it is for, 16 bytes.
}

struct InspectReply @0xf964c20e5db1a783 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  isOwner @2 :Bool;
  held @3 :Held;
  # What the node stores as an owner.
  hints @4 :List(Held);
  running @5 :UInt32;
  # Operations in flight on the key's partition, without this request.
}

struct ReapRequest @0x9d72e1b8a0f4c635 {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  key @2 :Data;
  digestHigh @3 :UInt64;
  digestLow @4 :UInt64;
  # The checksum of the record to remove. Nothing is removed unless the node has exactly this record, and all its
  # versions are tombstones or have expired.
}

struct ReapReply @0xc8a1f6e3075bd942 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  reaped @2 :Bool;
}

struct ReapManyRequest @0xdb7f42a90c6e5813 {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  keys @2 :List(ReapKey);
  # At most 4096.
  remove @3 :Bool;
  # Remove each record that has the checksum named here and that can be removed. Otherwise nothing is changed, and the
  # checksums of the request are ignored.
}

struct ReapKey @0xe4a06d95c2f7b138 {
  key @0 :Data;
  digestHigh @1 :UInt64;
  digestLow @2 :UInt64;
  # The checksum of the key's record.
}

struct ReapManyReply @0x86c3f9d1472be50a {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  results @2 :List(Reapable);
  # One for each key, in their order.
}

struct Reapable @0xc9582e7bd40f6a31 {
  clear @0 :Bool;
  # Nothing on this node prevents removing the record: it has no live version, no hint for the key is kept, and no
  # operation runs on its partition. After a removal: the record is gone. Otherwise `inspect` and `reap` say what
  # prevents it.
  digestHigh @1 :UInt64;
  digestLow @2 :UInt64;
  # The checksum of the record that this node stores as an owner; both 0 if there is none.
}

struct Right @0xaced96ebc0afec9d {
  role @0 :AccessRole;
  buckets @1 :Text;
  # The name of a bucket, or the beginning of names and "*".
}

enum AccessRole @0x9227da8a25f62494 {
  read @0;       # Read values, and list keys.
  write @1;      # Put and delete.
  owner @2;      # Both; also set the bucket's properties, and let other users read and write it.
  operator @3;   # Everything, in all buckets, and the cluster itself. Only for "*".
}

struct AccessLimits @0x80957bed6f8ac343 {
  # For each node and second; 0 for no limit.
  operations @0 :UInt32;
  bytes @1 :UInt64;
  storedBytes @2 :UInt64;
  # Of a user: what the buckets that it owns may store together on each node.
}

struct Token @0xde5e5da61dd8b4a4 {
  hash @0 :Data;
  # BLAKE3 of the token, 32 bytes. In replies only the first 4, which name it.
  expiresMs @1 :UInt64;
  # In milliseconds since 1970; 0: never.
}

struct UsersRequest @0xcd074da2f1e9ec4e {
  header @0 :Common.RequestHeader;
  union {
    list @1 :Void;
    user @2 :UserChange;
    bucket @3 :BucketLimits;
    # Replaces the limits of a bucket.
    requireToken @4 :Text;
    # From now on this user must show a token. That is so for a user who is created with one.
    allowCertificate @5 :Text;
    # From now on a certificate with this user's name is enough, too.
  }
}

struct UserChange @0xced912e2cf52a821 {
  # A user that does not exist is created. The user "anonymous" stands for callers without token and certificate. As long
  # as there is no user at all, everybody may do everything; the first one must be an operator.
  name @0 :Text;
  # Also the common name of the certificates that the user may connect with.
  remove @1 :Bool;
  grant @2 :List(Right);
  revoke @3 :List(Right);
  addToken @4 :Token;
  # Null for none.
  removeTokens @5 :List(Text);
  # By the first 4 bytes of their hashes, in hexadecimal.
  limits @6 :AccessLimits;
  # Null to leave them.
}

struct BucketLimits @0xb71fa78fca5318fe {
  bucket @0 :Text;
  limits @1 :AccessLimits;
  storedBytes @2 :UInt64;
  # What its records may take on each node; 0 for no limit.
}

struct UserEntry @0x971ec3c22dda98fa {
  name @0 :Text;
  rights @1 :List(Right);
  tokens @2 :List(Token);
  limits @3 :AccessLimits;
}

struct UsersReply @0xc646216cc9fcb23f {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  users @2 :List(UserEntry);
  buckets @3 :List(BucketLimits);
  # Those that have limits.
  tokenOnly @4 :List(Text);
  # The users who must show a token. Only operators get them.
}

struct ClientsRequest @0x9cbb18b6473e1adb {
  header @0 :Common.RequestHeader;
  endUser @1 :Text;
  # End the connections of this user; empty for none.
  endAddress @2 :Text;
  # End the connections from this address, with or without a port; empty for none.
}

struct ConnectedClient @0xda439e9b2f0039ac {
  user @0 :Text;
  # Empty for a client that showed neither a token nor a certificate.
  address @1 :Text;
  client @2 :Text;
  # What it calls itself.
  seconds @3 :UInt64;
  # How long it is connected.
  operations @4 :UInt64;
  bytes @5 :UInt64;
  # Of its requests, since then.
  encrypted @6 :Bool;
  ended @7 :Bool;
  # By this request.
}

struct ClientsReply @0xb41e1554ccc858fe {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  clients @2 :List(ConnectedClient);
}

struct HotKeysRequest @0xc9f50f1b11a148d2 {
  header @0 :Common.RequestHeader;
  begin @1 :Bool;
  # Count from the beginning. Otherwise the reply has everything since the last request with it.
}

struct HotKey @0xbb8de41085c016be {
  bucket @0 :Text;
  key @1 :Data;
  # Empty for a bucket.
  reads @2 :UInt64;
  writes @3 :UInt64;
  # Puts and deletes. Both numbers are lower bounds, and exact while few keys are in use.
}

struct HotKeysReply @0x80f15bdf26e7fa21 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  milliseconds @2 :UInt64;
  # For how long it has counted.
  keys @3 :List(HotKey);
  # At most 100, those with most operations first.
  buckets @4 :List(HotKey);
}

struct ExportRequest @0xd41b7e92c6a3f058 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  # The partition must have the same owners as in the layout of this epoch.
  after @2 :Data;
  last @3 :Data;
  # Store keys, 32 bytes each. `after` is exclusive, `last` inclusive.
  known @4 :Data;
  # Records whose bytes the caller does not need, ascending: the first 8 bytes of the store key, then `digest`, big-endian.
  withGuards @5 :Bool;
  # The caller can decode fences and pins. It must be true.
  keys @6 :Data;
  # Ascending store keys. If there are any, only these are read, from the partition of the first.
  withTransactions @7 :Bool;
  # The caller keeps transactions whole. Otherwise a node that knows of any refuses.
}

struct ExportedRecord @0xb86c20f5d9e7143a {
  storeKey @0 :Data;
  digest @1 :UInt64;
  # The low 64 bits of the record's digest.
  record @2 :Data;
  # Absent if it is known.
  accepted @3 :Bool;
  # It is a strong key whose value this node has accepted, and not merely copied.
}

struct ExportReply @0xe59a3d07b1c48f62 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  records @2 :List(ExportedRecord);
  last @3 :Data;
  # The page has every record up to this store key.
  floorClock @4 :UInt64;
  # The highest clock of the partition's reaped strong keys.
}

struct ImportRequest @0x9c73f1a8e0526bd4 {
  header @0 :Common.RequestHeader;
  epoch @1 :UInt64;
  # As in `ExportRequest`.
  records @2 :List(Data);
}

struct ImportReply @0xa2e84b6f37d0c195 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
}
