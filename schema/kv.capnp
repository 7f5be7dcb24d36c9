@0xae07d15c93f8b264;
# The interface for applications. Every node accepts every request: a node that does not own a key forwards the request
# to an owner, which costs one more hop. Clients that fetch the ring (`ring`) send each operation directly to an owner.
#
# There are three kinds of put:
# * with the context of a read, it replaces exactly what was read;
# * without a context (`context` is empty), it replaces whatever its coordinator has stored at that moment;
# * with `beside`, it adds a sibling to whatever there is.
# Concurrent writes become siblings: `Found.siblings` then has more than one entry. Merge them, and put the result with
# the context of that read.
#
# An item of an ordered group is an ordinary key with these names: the bucket's name followed by "+", and the group's
# name (not empty, no zero byte), one zero byte and the sort key (not empty).

using Common = import "common.capnp";

interface Kv @0xd0a5736ef8b1942c {
  get @0 (request :GetRequest) -> (reply :OperationReply);
  put @1 (request :PutRequest) -> (reply :OperationReply);
  delete @2 (request :DeleteRequest) -> (reply :OperationReply);
  execute @3 (request :ExecuteRequest) -> (reply :ExecuteReply);
  # Many operations in one call, which is the fastest way: at most 1,024 and 4 MiB, but a single one may be as large as
  # its value may be. They are independent, may run in any order, and each has its own result. The reply is sent when
  # the last one has ended.
  ring @4 (request :RingRequest) -> (reply :RingReply);
  scan @5 (request :ScanRequest) -> (reply :ScanReply);
  # The keys that one owner stores of one partition, page by page.
  status @6 (request :StatusRequest) -> (reply :StatusReply);
  # The status of this node, for people and monitoring.
  changes @7 (request :ChangesRequest) -> (reply :ChangesReply);
  # What this node has stored lately, or will store in a moment. docs/design/watches.md says how a client makes a watch of it
  # ("Watching").
  list @8 (request :ListRequest) -> (reply :ListReply);
  # The sort keys that one owner stores of a group, in order. docs/design/groups.md says how a client merges the
  # replies of several owners ("Listing a group").
  feed @9 (request :FeedRequest) -> (reply :FeedReply);
  # The keys that have changed on this node, from its durable log.
  query @10 (request :QueryRequest) -> (reply :QueryReply);
  # The entries that this node has in a range of a secondary index. It needs cluster version 5. docs/design/indexes.md
  # says how a client merges the replies of several nodes.
}

struct Get @0xb8e2f90d6a13c574 {
  bucket @0 :Text;
  # 1 to 64 bytes of [A-Za-z0-9._-]; empty means "default".
  key @1 :Data;
  # 1 to 1,024 bytes.
  consistency @2 :Common.Consistency;
  withoutValues @3 :Bool;
  # Send no values, but only the number of siblings, their lengths and the context.
}

struct Put @0x93cd47a1e6085bf2 {
  bucket @0 :Text;
  key @1 :Data;
  value @2 :Data;
  # From 0 bytes to the node's limit, which is 1 MiB by default.
  context @3 :Data;
  # From a read of the same key; empty to replace what the coordinator has stored.
  beside @4 :Bool;
  # Replace nothing: add a sibling. Not allowed together with a context.
  consistency @5 :Common.Consistency;
  opClient @6 :UInt64;
  # The operation id: 64 random bits, drawn when the client starts ...
  opSequence @7 :UInt64;
  # ... and a counter. A put with a repeated id is recognised as a retry of the same write. If both are 0, retries are
  # not recognised. In a strong bucket, an id whose upper 16 bits of `opClient` are set and whose `opSequence` is at
  # least 2^56 is a lane and a stamp, and the write is applied at most once however late a retry comes
  # (docs/design/strong-buckets.md, "Exactly-once writes").
  seenClock @8 :UInt64;
  # The highest `Sibling.clock` that this client has seen, so that its next write gets a later one; 0 for none.
  valueHashHigh @9 :UInt64;
  valueHashLow @10 :UInt64;
  # XXH3-128 of the value, computed by the writer. Nodes check it on arrival, store it, and return it with the value. If
  # both are 0, the node computes it.
  ttlMs @11 :UInt64;
  # Time to live: after this many milliseconds, reads no longer return the value; 0: never. This is decided only by the
  # clock of the node that answers the read. An expired value never causes another value to be lost.
  # From 2^56 on, the number is not a duration but the clock at which the value expires, as in `Sibling.expires`. So a
  # new value can get the same end as the one it replaces.
  ifAbsent @12 :Bool;
  # Write only if the key has no value, else fail with `conflict`. Only strong buckets can promise that; others refuse it.
  waiter @13 :Waiter;
  # With `ifAbsent`: the caller waits for a lock. The put also fails while another caller has waited longer, and the
  # error's `retryAfterMs` says when to try again. A bucket that evicts refuses it.
  attempt @14 :Attempt;
  expiresBy @15 :UInt64;
  # With a context in a strong bucket: also fail with `conflict` if a touch has moved `Sibling.expires` beyond this
  # clock. 0: no such condition. Nodes before cluster version 5 ignore it.
}

struct Attempt @0xe7b2c94a1d58f036 {
  # Keeps a delayed attempt of a write from undoing later writes (docs/design/writes.md, "Late attempts").
  # Except in a touch, it needs an operation id. In strong buckets, only a node that
  # forwards a write sets it, and the limit is then the deadline.
  limit @0 :UInt64;
  # The highest clock that the write may get: `ReplyHeader.wallMs` as of now, plus 500 ms and a round trip, times 2^16,
  # and above `after`. If it is too low, the error has a `staleStamp`; resend the write with the same id and a limit
  # above `least`. 0: no limit.
  after @1 :UInt64;
  # The highest limit of the earlier attempts that may have been applied; 0 for none. Once a retry is sent, ignore the
  # replies to those attempts.
  catchesUp @2 :Bool;
  # The key's first owner has recently missed a write of this client, so it reads from the other owners first.
  hasAlternative @3 :Bool;
  # The client is connected to a majority of the owners besides this node, and would retry there. So if this node is cut
  # off from them, it refuses a put without a context, which could leave a sibling.
  witness @4 :UInt16;
  # Only between nodes: one more than the index of the owner at which the sender will confirm the second copy, or 0.
  since @5 :UInt64;
  # With `after`: the node's time, times 2^16, when the first of those attempts was sent. A counter, set or map that may
  # have forgotten it then refuses the retry, instead of counting it again.
}

struct Waiter @0xd7c3a9e25b81f046 {
  id @0 :UInt64;
  # Random, and the same in all attempts.
  waitedMs @1 :UInt32;
  patienceMs @2 :UInt32;
  # How much longer the caller will wait; 0 in its last attempt.
}

struct Increment @0xe9b45f17c06a3d82 {
  # Adds to a number in a strong bucket. The value is the number as text, and a key without one counts as 0. Answered by
  # `found` with the sum as its value.
  bucket @0 :Text;
  key @1 :Data;
  by @2 :Int64;
  opClient @3 :UInt64;
  opSequence @4 :UInt64;
  # A lane and a stamp, as in `Put`.
  seenClock @5 :UInt64;
  ttlMs @6 :UInt64;
  # As in `Put`, if the increment creates the key. Otherwise the number keeps its expiry ...
  resetsTtl @7 :Bool;
  # ... unless this is set.
  magnitudeMax @8 :UInt64;
  # Refuse a sum that is further from zero; 0 for no limit.
  consistency @9 :Common.Consistency;
  attempt @10 :Attempt;
  # Only between nodes.
}

struct BoundedIncrement @0xb4d8e17a63c9f052 {
  # An increment that fails with `conflict` unless its sum is within the bounds, which are inclusive.
  increment @0 :Increment;
  minimum @1 :Int64 = -9223372036854775808;
  maximum @2 :Int64 = 9223372036854775807;
}

struct Update @0xc6a17e3b94d25f08 {
  # Changes a counter, set or map, in a bucket with siblings. Answered by `stored`. To read one, get the key and decode
  # its state. docs/reference/data-type-format.md has both encodings.
  bucket @0 :Text;
  key @1 :Data;
  changes @2 :Data;
  # An encoded update. Its changes are applied in order, and all or none.
  consistency @3 :Common.Consistency;
  opClient @4 :UInt64;
  opSequence @5 :UInt64;
  # A lane and a counter that rises in it. A lane has one update of a key in flight. If both are 0, a retry counts again.
  isRetry @6 :Bool;
  # An earlier attempt may have been applied. Set it in all further attempts, and use another lane for later updates.
  seenClock @7 :UInt64;
  ttlMs @8 :UInt64;
  # As in `Put`, but 0 keeps the key's expiry.
  attempt @9 :Attempt;
}

struct Touch @0xf9e2648db1a05c37 {
  # Moves the expiry of a key's values later, never earlier, on a majority of the owners. Answered like a get without
  # values.
  bucket @0 :Text;
  key @1 :Data;
  ttlMs @2 :UInt64;
  # As in `Put`.
  isEachQuorum @3 :Bool;
  # Also waits for a majority in every other region.
  attempt @4 :Attempt;
}

struct Delete @0xfb3092d5c7e8614a {
  bucket @0 :Text;
  key @1 :Data;
  context @2 :Data;
  # From a read of the same key. If it is empty, the node first reads with the same consistency and deletes what it
  # read.
  consistency @3 :Common.Consistency;
  opClient @4 :UInt64;
  opSequence @5 :UInt64;
  seenClock @6 :UInt64;
  attempt @7 :Attempt;
  expiresBy @8 :UInt64;
  # As in `Put`.
}

struct Operation @0xe47b0c96a5d1f382 {
  union {
    get @0 :Get;
    put @1 :Put;
    delete @2 :Delete;
    increment @3 :Increment;
    update @4 :Update;
    touch @5 :Touch;
    boundedIncrement @6 :BoundedIncrement;
    idempotent @7 :Idempotent;
    commit @8 :Commit;
    step @9 :Step;
  }
}

struct Commit @0xf6c2b81d47e9a035 {
  # A transaction on up to 100 distinct keys and 4 MiB in strong buckets, since cluster version 5. It is answered by
  # `stored`, or by a `conflict` whose `got` is the index of the part with the false condition. Any node coordinates it;
  # the best one is the first owner of the key `record` in the bucket "~transactions".
  record @0 :Data;
  # 16 bytes, the same in all retries: the XXH3-128 of an idempotency key, big-endian, or else random with an even
  # first byte.
  hasIdempotencyKey @1 :Bool;
  parts @2 :List(Part);
  opClient @3 :UInt64;
  opSequence @4 :UInt64;
  # A lane and a stamp, as in `Put`.
  consistency @5 :Common.Consistency;
}

struct Part @0xa95d3e70c8f1b246 {
  bucket @0 :Text;
  key @1 :Data;
  context @2 :Data;
  # From a read of the key: the value must not have changed or expired since. Empty for no such condition.
  expiresBy @3 :UInt64;
  # As in `Put`.
  ifAbsent @4 :Bool;
  # The key must have no value.
  ttlMs @5 :UInt64;
  # As in `Put` and `Increment`.
  union {
    check @6 :Void;
    put @7 :Data;
    delete @8 :Void;
    increment @9 :Int64;
  }
  minimum @10 :Int64 = -9223372036854775808;
  maximum @11 :Int64 = 9223372036854775807;
  # The inclusive bounds of an increment's sum, which are its only condition.
}

struct Step @0xc83f5a1e9d27b604 {
  # Only between nodes: a step of a transaction, in the encoding of dynamo/src/operation/step.rs.
  bucket @0 :Data;
  key @1 :Data;
  step @2 :Data;
  opClient @3 :UInt64;
  opSequence @4 :UInt64;
  consistency @5 :Common.Consistency;
}

struct Idempotent @0xd3a85c1e96f7b420 {
  # An increment or an update that counts once, even if the application repeats it with another operation id
  # (docs/guides/data-types.md, "Idempotency keys"). Since cluster version 5.
  operation @0 :Operation;
  keyHigh @1 :UInt64;
  keyLow @2 :UInt64;
  # XXH3-128 of the application's idempotency key.
}

struct Sibling @0x85f61ab3dc9e7240 {
  value @0 :Data;
  # Empty if the request asked for no values.
  valueBytes @1 :UInt32;
  # The length of the value.
  clock @2 :UInt64;
  # The hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
  hashHigh @3 :UInt64;
  hashLow @4 :UInt64;
  # XXH3-128 of the value.
  expires @5 :UInt64;
  # The clock from which on reads no longer return the value; 0: never, or the node does not say.
}

struct Found @0xc9d4a80f2b75e163 {
  siblings @0 :List(Sibling);
  # At least one; several if writes were concurrent.
  context @1 :Data;
  # Opaque, and valid only for this key: send it with the put or delete that is to replace these values.
}

struct NotFound @0xaa9e51c7f8360d24 {
  context @0 :Data;
  # Covers the tombstones that were read, if any.
}

struct Stored @0x9e02bd64f1a7c835 {
  # The result of a put or a delete.
  context @0 :Data;
  # The context after this write, if its version has no siblings. Empty if it has: then get the key before the next put.
  siblings @1 :UInt16;
  # How many live versions the key has, including this one.
  clock @2 :UInt64;
  # The clock of the write.
  covered @3 :Data;
  # For sessions, if `context` is empty: the versions that were stored, as a context whose tag is
  # zero. No write accepts it.
}

struct Result @0xd783ec25906b1fa4 {
  union {
    error @0 :Common.Error;
    found @1 :Found;
    notFound @2 :NotFound;
    stored @3 :Stored;
  }
  receipt @4 :Common.Receipt;
}

struct GetRequest @0xbc61f2e98d4a3705 { header @0 :Common.RequestHeader; get @1 :Get; }
struct PutRequest @0x8a70d9b5e3c2146f { header @0 :Common.RequestHeader; put @1 :Put; }
struct DeleteRequest @0xf185c03ba69de472 { header @0 :Common.RequestHeader; delete @1 :Delete; }
struct OperationReply @0xcb4e8f1d02a6937b { header @0 :Common.ReplyHeader; result @1 :Result; }

struct ExecuteRequest @0xa30cd78f5e91b246 {
  header @0 :Common.RequestHeader;
  operations @1 :List(Operation);
  canStamp @2 :Bool;
  # The caller stamps its writes in strong buckets. If its layout is too old to show that a bucket is strong, the node
  # refuses an unstamped write with `staleStamp`.
  unrouted @3 :Bool;
  # The caller chose this node because it is close. The node forwards each write to the key's first reachable owner,
  # so that the key keeps one coordinator. Between distant zones, this saves a round trip.
  background @4 :Bool;
  # The node may delay this call for other clients if it has writes; see `ReplyHeader.pacedMs`.
}

struct ExecuteReply @0xe61d39b0a8c7f254 {
  header @0 :Common.ReplyHeader;
  results @1 :List(Result);
  # One for each operation, in the order of the request. If the node refuses the whole batch, there is a single entry,
  # an error, which applies to all operations. If gets find more than 4 MiB together, those that do not fit fail with
  # `tooLarge` and `retryable`: repeat them in a smaller batch.
}

# ---- the ring

struct RingRequest @0x97ab6ce0d14f8325 {
  header @0 :Common.RequestHeader;
  haveEpoch @1 :UInt64;
  # The epoch of the layout that the caller has; 0 for none.
  haveHash @2 :Data;
  # Its hash, 16 bytes.
  pages @3 :List(UInt32);
  # The pages of slots to send. Empty: as many as fit, from the first on.
  deltas @4 :Bool;
  # The caller understands `delta`: the difference to the layout that it has. The node sends it if it still has that
  # layout and the difference is smaller.
}

struct NodeChange @0xcd0952e8b1f7a364 { position @0 :UInt16; node @1 :Member; }

struct RingDelta @0xf2c61a7d08b9e354 {
  # A layout, as its difference to another one with the same number of partitions and replicas.
  fromEpoch @0 :UInt64;
  fromHash @1 :Data;
  epoch @2 :UInt64;
  hash @3 :Data;
  parentHash @4 :Data;
  nodeCount @5 :UInt32;
  nodes @6 :List(NodeChange);
  # Nodes that are new or have changed, by their index.
  electors @7 :List(UInt16);
  bucketsChanged @8 :Bool;
  buckets @9 :List(BucketProperties);
  # All buckets, if any has changed.
  partitions @10 :List(UInt32);
  # Partitions whose owners have changed, in ascending order ...
  slots @11 :List(UInt16);
  # ... and their slots: `replicas` for each in turn.
  spanFirsts @12 :List(UInt32);
  # All runs of spans of the whole ring: the first partition of each ...
  spanKinds @13 :List(UInt16);
  # ... and the index of its span in `spans`.
  spans @14 :List(SpanKind);
}

struct SpanKind @0x9b37f60de5c2a481 { since @0 :UInt64; oldest @1 :UInt64; }

struct Member @0xda50f7b81e39c264 {
  id @0 :Data;
  # 16 bytes that never change.
  name @1 :Text;
  zone @2 :Text;
  weight @3 :UInt32;
  addresses @4 :List(Text);
  # host:port, most preferred first.
  leaving @5 :Bool;
  # The node owns nothing under this layout; its data is being moved.
  lost @6 :Bool;
  # The node was force-removed: as `leaving`, but no quorum waits for its replicas.
  gone @7 :Bool;
  # The node has left. Its entry remains, so that the indexes of the other nodes do not change.
}

struct Page @0x8f94a2d6e7b01c35 {
  # The slots of 4,096 partitions, fewer on the last page.
  index @0 :UInt32;
  slots @1 :List(UInt16);
  # `replicas` node indexes for each partition in turn; 65535 for a slot without an owner.
  spans @2 :List(Span);
  # Since when the partitions of this page have their owners, in runs that begin with the first partition of the page.
  # Empty from a node whose ring can't change: then since the ring's epoch. Clients do not need it.
}

struct Span @0xeb62f07a9c41d835 {
  # For the partitions from this one to the next entry:
  first @0 :UInt32;
  since @1 :UInt64;
  # the epoch of the layout that introduced their current owners,
  oldest @2 :UInt64;
  # and the oldest such epoch whose owners may still be active.
}

enum ConflictRule @0xb27e5f90c8d1a346 {
  siblings @0;        # A read shows every concurrent value.
  lastWriterWins @1;  # A read shows the concurrent value with the highest clock.
  strong @2;          # There is one value: a majority of the key's owners decides every change, in one order.
}

struct BucketProperties @0xf68bc1e4d0a29573 {
  name @0 :Text;
  consistency @1 :Common.Consistency;
  conflictRule @2 :ConflictRule;
}

struct Ring @0xce173d8a90f5b642 {
  # Where a key is stored: its id is MD5(bucket, one zero byte, key); its partition has the first `partitionBits` bits
  # of the id as its number; its owners are the slots of that partition, the preferred coordinator first.
  # For an item of a group, the first 32 bits of the id are those of MD5(bucket, "+", one zero byte, group).
  cluster @0 :Data;
  # 16 bytes: the ring's id. A client must not mix two rings: ignore layouts with another id, and do not use a node
  # whose `hello` has another one.
  generation @1 :UInt64;
  epoch @2 :UInt64;
  hash @3 :Data;
  # 16 bytes over the whole layout, including all pages.
  parentHash @4 :Data;
  partitionBits @5 :UInt8;
  replicas @6 :UInt8;
  # The number of replicas, N.
  nodes @7 :List(Member);
  # Slots, receipts and reply headers refer to a node by its index in this list, within this epoch.
  electors @8 :List(UInt16);
  buckets @9 :List(BucketProperties);
  pageCount @10 :UInt32;
  pages @11 :List(Page);
}

struct RingReply @0xa95c02f7b3e8d164 {
  header @0 :Common.ReplyHeader;
  union {
    error @1 :Common.Error;
    unchanged @2 :Void;
    # The caller has the newest layout.
    ring @3 :Ring;
    delta @4 :RingDelta;
    # Only for callers that set `deltas`.
  }
  region @5 :Text;
  # The name of the node's region; empty if its ring is not linked to others.
  linkedRings @6 :Data;
  # The ids of the rings of all regions, 16 bytes each. Contexts and sessions are valid in all of them.
}

# ---- scanning

struct ScanRequest @0xec2f98a6d4b7e051 {
  # Keys are sorted by their ids, partition by partition. To scan a bucket, scan all its partitions. If completeness
  # matters more than speed, ask more than one owner and merge the results.
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  # Empty for all buckets.
  partition @2 :UInt32;
  cursor @3 :Data;
  # Empty to begin; then the cursor of the last reply.
  limit @4 :UInt32;
  # The most keys to return, up to 1,000; 0 means 1,000.
  withTombstones @5 :Bool;
  # Include keys that have only tombstones.
  prefix @6 :Data;
  # Only keys, or sort keys, that begin with it.
  withGroups @7 :Bool;
  # Include the items of groups. Without it, a scan of one bucket omits them, and a scan of all buckets fails with
  # `unsupported` when it meets one.
  withDigests @8 :Bool;
  # Also return the digest of each record. Nodes before 0.5.0 ignore this and the next field.
  withValues @9 :Bool;
  # With the digests, also return what gets find on this replica, for about 1 KiB of values times `limit`.
}

struct ScanKey @0x9dba41c7e5f20836 {
  bucket @0 :Text;
  key @1 :Data;
  siblings @2 :UInt16;
  # Live versions on this replica; 0 if there are only tombstones.
  valueBytes @3 :UInt64;
  # The size of all live values.
  digestLow @4 :UInt64;
  digestHigh @5 :UInt64;
  # As in `ListItem`.
  hasResult @6 :Bool;
  # The next of the page's `results` belongs to this key.
}

struct ScanReply @0x8c06f3e9b1d75a42 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # Null if there is none.
  keys @2 :List(ScanKey);
  cursor @3 :Data;
  # Empty at the end of the partition. A page may have a cursor but no keys.
  unreadable @4 :UInt32;
  # Keys that are missing from `keys` because this node can't verify their records. Ask another owner for this page.
  results @5 :List(Result);
  # Without receipts. Get the other keys, and those whose result is an error.
}

# ---- listing a group

struct ListRequest @0xd1e6a3c48b7f2059 {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  # Without "+"; empty means "default".
  group @2 :Data;
  start @3 :Data;
  # The lowest sort key of the range; empty for no bound.
  end @4 :Data;
  # The lowest sort key above the range; empty for no bound.
  reverse @5 :Bool;
  # Begin with the highest sort key.
  limit @6 :UInt32;
  # The most items to return, up to 1,000; 0 means 1,000.
  withResults @7 :Bool;
  # Also return what a get of each item finds on this replica.
  withValues @8 :Bool;
  # Those results include the values.
  byScore @9 :Bool;
  # List a ranking. A sort key is then the score XOR 2^63 - 1 as 8 big-endian bytes, followed by the member. `end` and
  # `reverse` apply only together, and list upwards from `end` instead of downwards from `start`.
  skip @10 :UInt32;
  # Count up to this many items (at most 10,000) instead of listing any. An owner whose partition is moving ignores it.
  withDead @11 :Bool;
  # Also list deleted and expired items, with 0 siblings. Nodes before 0.5.0 ignore it.
}

struct ListItem @0xa8f35c07e2d9b614 {
  sortKey @0 :Data;
  siblings @1 :UInt16;
  # Live versions on this replica; 0 if the item was deleted during the list.
  valueBytes @2 :UInt64;
  # The size of all live values.
  digestLow @3 :UInt64;
  digestHigh @4 :UInt64;
  # The record's digest. Unless both are 0, a result needs no get if all lists of a quorum have the same digest.
}

struct ListReply @0xe59b27d4f0c6a831 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  # Null if there is none.
  items @2 :List(ListItem);
  isCut @3 :Bool;
  # The node has more items in the range, after the last of `items`.
  unreadable @4 :UInt32;
  # Records that may belong to the group, and that this node can't verify. If there are any, ask another owner.
  results @5 :List(Result);
  # For the first items, without receipts. Get the other items, and those whose result is an error.
  isRanked @6 :Bool;
  # The node has understood `byScore`.
  members @7 :UInt64;
  # The size of the ranking.
  ahead @8 :UInt64;
  # The members before `start`, not counting the one that it names. When listing upwards, all members before `end`.
  hasSkipped @9 :Bool;
  # The node has followed `skip`. The next fields hold for the group only if a quorum of owners agrees on all three.
  skipped @10 :UInt32;
  skippedChecksum @11 :UInt64;
  # Of the skipped items' sort keys and versions.
  lastSkipped @12 :Data;
  # The sort key after which the range continues; empty at its end.
}

struct QueryRequest @0xc47e19b5a03d86f2 {
  header @0 :Common.RequestHeader;
  # The node must have the layout of its epoch.
  index @1 :Text;
  fields @2 :UInt8;
  # How many leading fields the range fixes or bounds.
  range @3 :ListRequest;
  # Its sort keys are entries (dynamo/src/index/entry.rs). The group is empty, except for a group index. The header,
  # `byScore`, `skip` and `withDead` are ignored.
}

struct QueryReply @0xf29a6c3e8d51b704 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  definition @2 :Data;
  # The index that has this name on the node.
  list @3 :ListReply;
  # Null while the node is building the index. An item's `siblings` counts the visible values that yield the entry. Only
  # a key's first owner returns its result.
  covered @4 :List(UInt32);
  # The partitions for which the list counts toward a majority, in order. It has no entries of others.
  rejects @5 :List(Data);
  # The first entries of values that can't be indexed, in any range.
}

# ---- watching

struct ChangesRequest @0x9c5904f5fbcb85da {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  # Empty for all buckets. To watch a group, use the bucket name and the beginning of the keys of its items.
  prefix @2 :Data;
  # Only keys that begin with it. In a watch of all buckets, it applies to the sort keys of items.
  log @3 :UInt64;
  # The `log` of the node's last reply, 0 at first.
  after @4 :UInt64;
  # The `next` of that reply.
  sinceMs @5 :UInt64;
  # At first: begin with what the node stored from this time on, in milliseconds since 1970 by its clock; 0 to begin now.
  waitMs @6 :UInt32;
  # Without any change, reply after this many milliseconds. The header's time budget must be longer.
  withGroups @7 :Bool;
  # The caller understands the items of groups. Without it, a watch of all buckets fails with `unsupported` when it
  # meets one.
  segmentIndex @8 :UInt32;
  segmentTotal @9 :UInt32;
  # Only keys whose id's first 32 bits are at least floor(2^32 * index / total), and below the same for index + 1. A
  # total of 0 means 1.
}

struct Change @0x95a8fc05897df534 {
  # A write that was durable on this node at that moment.
  bucket @0 :Text;
  key @1 :Data;
  value @2 :Data;
  isDeleted @3 :Bool;
  # A delete, which has no value.
  clock @4 :UInt64;
  # As `Sibling.clock`. The changes of a key are in the order of their clocks, unless they were concurrent.
  expires @5 :UInt64;
  # As `Sibling.expires`.
  id @6 :UInt64;
  # The same for the same write on every node that stores it.
  ballot @7 :UInt64;
  # Not 0 in a strong bucket. There the change has taken place once a majority of the key's owners has it with the same
  # ballot.
  position @8 :UInt64;
  # Its place in the node's log.
  lineage @9 :List(UInt64);
  # Pairs of an actor and a counter: the write's dot, then the version vector of the writes that it or its siblings have
  # overwritten. Empty in a strong bucket.
  isConflict @10 :Bool;
  # It has siblings, or has replaced a version with a higher clock.
  isOverwritten @11 :Bool;
  # The node already had a write that replaces it.
  operation @12 :UInt64;
  # The same for all attempts of a put or delete. 0 for other writes, and without a `lineage`.
}

struct Notice @0xd6b83f1a47c2e905 {
  # The node has stored a retry whose value is not the newest. If a majority has, a watch that has not delivered
  # that write has a gap.
  storeKey @0 :Data;
  # 32 bytes, as in peer.capnp.
  operation @1 :UInt64;
  position @2 :UInt64;
  loggedClock @3 :UInt64;
  # The write's clock, if the node remembers that it is earlier in this log; otherwise 0.
}

struct ChangesReply @0xaebd137467ff1661 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  log @2 :UInt64;
  # The node's log. A graceful restart continues it; after a crash the node begins a new one.
  from @3 :UInt64;
  # After this position the reply begins. Later than the request's `after` if the node has evicted changes of the
  # requested bucket that came in between.
  next @4 :UInt64;
  # Up to this position the node has looked for changes that match.
  last @5 :UInt64;
  # The position of the newest change of any key when the request was answered.
  sinceMs @6 :UInt64;
  # From this time on the log is complete, in milliseconds since 1970.
  nowMs @7 :UInt64;
  # The node's clock.
  changes @8 :List(Change);
  writesBegun @9 :UInt64;
  # How many calls with writes the node's process has begun to coordinate.
  writesEnded @10 :UInt64;
  # Up to this number, those that write to the requested bucket had all ended before the log was read.
  isFenced @11 :Bool;
  # The node is leaving the ring, and every write that it still accepts also needs a majority of the new owners.
  departed @12 :List(UInt16);
  # Members that have handed everything over or were replaced, by their index in the layout of the header's epoch. The
  # layout lists them as leaving until its next change, although they may be switched off.
  rebalancedEpoch @13 :UInt64;
  # An epoch in which all partitions of the requested segment that this node owns have finished moving; otherwise 0.
  hasPrimaryMoved @14 :Bool;
  # The request covers strong keys, and `log` has changed because a region was promoted. No node can fill this gap.
  replicatedSince @15 :UInt64;
  # The epoch from which the node knows that all layouts give a key several owners.
  announcedPosition @16 :UInt64;
  announcedMs @17 :UInt64;
  # The newest announcement of an old write from another region that the node has not logged; otherwise 0.
  notices @18 :List(Notice);
  highestClock @19 :UInt64;
  # The highest `loggedClock` that any write in the log so far can have.
}

# ---- the change feed

struct FeedPosition @0xc41f7be2a90d6351 {
  # A place in the log of one shard, just after an entry. Zeros are the start.
  index @0 :UInt64;
  run @1 :UInt64;
  # Identifies the process that wrote the entry.
}

struct FeedRequest @0xe7a3519c04bd82f6 {
  header @0 :Common.RequestHeader;
  bucket @1 :Text;
  # A bucket, which includes its groups, or `*` for all.
  segmentIndex @2 :UInt32;
  segmentTotal @3 :UInt32;
  # As in `ChangesRequest`.
  after @4 :List(FeedPosition);
  # By shard; empty to read from the start.
  limit @5 :UInt32;
  # At most 4,096. With 0, the node reads no entries and reports no gap.
  waitMs @6 :UInt32;
  sinceEpoch @7 :UInt64;
  # The epoch at which the reply's history begins; 0 for none.
  scan @8 :Data;
  # If set, lists the records after this store key instead of the log. Begin with 32 zeros.
}

struct FeedEntry @0x9b62d8f0371ec4a5 {
  bucket @0 :Text;
  key @1 :Data;
  digest @2 :UInt64;
  # The same on all owners that reach the same record.
  shard @3 :UInt8;
  index @4 :UInt64;
  run @5 :UInt64;
}

struct FeedConfiguration @0xd5098ea6b7c3f214 {
  epoch @0 :UInt64;
  owners @1 :Data;
  # Node ids, 16 bytes each.
}

struct FeedReply @0xa2c6f3458e1b79d0 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  epoch @2 :UInt64;
  # The node's layout before it read the log. Partition numbers refer to it.
  entries @3 :List(FeedEntry);
  next @4 :List(FeedPosition);
  end @5 :List(FeedPosition);
  hasGap @6 :Bool;
  gapEpoch @7 :UInt64;
  # Unread entries are lost, which were stored under configurations up to this epoch. `next` skips them.
  scan @8 :Data;
  # Where a scan continues; unset at its end.
  incomplete @9 :List(UInt32);
  # The partitions of the segment that the node is still receiving.
  earlier @10 :List(FeedConfiguration);
  # The configurations that were replaced after `sinceEpoch`; unset if the node lacks the layouts.
  hasDataLoss @11 :Bool;
  # A node was force-removed after `sinceEpoch`.
  takeovers @12 :UInt64;
  # For a strong bucket, how often a primary region was removed by force.
  hasLostKey @13 :Bool;
  # The gap includes the removal of a corrupt record. No other log can name its key, so the consumer must reset.
}

# ---- status

struct StatusRequest @0xe0db927f4c8a6153 { header @0 :Common.RequestHeader; }

struct Counter @0xb5903ce8f7d1a264 { name @0 :Text; value @1 :UInt64; help @2 :Text; }

struct PeerStatus @0xc2f8a71b6d93e045 {
  node @0 :UInt16;
  state @1 :Text;
  # "up", "suspect" or "down", according to this node's own connections; "unknown" before the first.
  roundTripMicros @2 :UInt32;
  gossip @3 :Text;
  # "alive", "suspect" or "down", according to gossip; empty if gossip has no news of it.
  hints @4 :UInt64;
  # The number of hints that this node keeps for it.
  hintBytes @5 :UInt64;
}

struct StatusReply @0xd4a19e6fb8307c52 {
  header @0 :Common.ReplyHeader;
  error @1 :Common.Error;
  node @2 :UInt16;
  name @3 :Text;
  version @4 :Text;
  # The release, and the commit if it is known: "0.2.0" or "0.2.0+1a2b3c4d".
  state @5 :Text;
  # "serving", "read-only" (storage full), "draining" or "failed".
  uptimeSeconds @6 :UInt64;
  epoch @7 :UInt64;
  partitions @8 :UInt32;
  # The number of partitions that it owns.
  keys @9 :UInt64;
  # Records in its store, tombstones included.
  diskBytes @10 :UInt64;
  diskBytesMax @11 :UInt64;
  # 0 if only the disk is the limit.
  residentBytes @12 :UInt64;
  connections @13 :UInt32;
  warnings @14 :List(Text);
  # Problems that an operator should know of, such as fewer nodes than N.
  peers @15 :List(PeerStatus);
  counters @16 :List(Counter);
  omittedPeers @17 :List(PeerCount);
  # The peers that are not in `peers`. A node with more than 32 lists those that it has hints for, and up to 32 others
  # that have a problem.
  omittedDownPartners @18 :List(UInt16);
  # The omitted peers that are down and share a partition with this node.
  codedWarnings @19 :List(Warning);
  # The same warnings as in `warnings`, with codes.
}

struct Warning @0xc7e41b9a52d8f306 {
  code @0 :WarningCode;
  node @1 :Text;
  # The name of the peer that it concerns, if any.
  text @2 :Text;
}

enum WarningCode @0xe95a3d7c18b6f420 {
  other @0;
  # Treat unknown codes like this one.
  restoring @1;
  slowDisk @2;
  peerUnreachable @3;
  reapingBlocked @4;
  # docs/guides/troubleshooting.md explains each code.
  reapingStalled @5;
  fallbacksUnset @6;
  writesRefused @7;
  largeWritesRefused @8;
  storageNearlyFull @9;
  diskFull @10;
  diskNearlyFull @11;
  diskNotCompacted @12;
  inodesLow @13;
  hintsNearlyFull @14;
  shardDamaged @15;
  shardFailed @16;
  hintStoreFailed @17;
  hintsDamaged @18;
  tooFewNodes @19;
  nodeNotJoined @20;
  nodeLeaving @21;
  nodeLeft @22;
  nodeForceRemoved @23;
  duplicateIdentity @24;
  gossipStopped @25;
  gossipBlocked @26;
  promotionLimit @27;
  ringChangeLimit @28;
  regionClosed @29;
  regionUnreachable @30;
  releaseTooOld @31;
  defaultSecret @32;
  noTls @33;
  noUsers @34;
  noOperator @35;
  concurrentGrant @36;
  certificateInvalid @37;
  certificateExpiring @38;
  certificateNotReloaded @39;
  caExpiring @40;
  caExpired @41;
  nodeNotResponding @42;
  clockOffset @43;
  unreadableRecords @44;
  repairThrottled @45;
  joinerDown @46;
  leaverDown @47;
  replacedNodeDown @48;
  cacheTombstones @49;
}

struct PeerCount @0xa3d85f17c94e6b20 {
  state @0 :Text;
  gossip @1 :Text;
  # As in PeerStatus.
  count @2 :UInt32;
}
