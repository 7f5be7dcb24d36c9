/**
 * The types of arguments: keys, values, levels, times, and the options of each method; and the checks of these types. The Rust
 * client checks ranges and limits.
 */

import { inspect, types } from 'node:util';

import { Context } from './context.js';
import type { Session } from './session.js';

/** A key. Strings are encoded as UTF-8. */
export type Key = string | Uint8Array;

/** A value to store. Strings are encoded as UTF-8. Without a codec, reads return a `Buffer`. */
export type Value = string | Uint8Array;

/** What a bucket of `T` accepts as a value: a `T`, or any {@link Value} if the bucket holds bytes. */
export type Input<T> = T | ([T] extends [Buffer] ? Value : never);

/** Converts between values and the bytes that are stored. See `codecs` for text and JSON. */
export interface Codec<T> {
  /** Equal values should give equal bytes, because siblings with equal bytes count as one value. */
  encode(value: T): Value;
  /** Whatever this throws becomes the `cause` of a `DecodeError`. */
  decode(data: Buffer): T;
  /** Whether values are stored as JSON, which secondary indexes need. */
  readonly storesJson?: boolean | undefined;
}

/** What a bucket does with concurrent writes. */
export type ConflictRule = 'siblings' | 'last-writer-wins' | 'strong';

/** The consistency level: how many replicas must answer. */
export type Level = 'one' | 'available' | 'quorum' | 'all' | 'atomic' | 'each_quorum';

/** Merges concurrent values, ordered oldest first, into one. Must be deterministic. */
export type Resolver<T = Buffer> = (values: readonly T[]) => Input<T>;

/** Options that every call accepts. */
export interface CallOptions {
  /** The consistency level. Defaults to the bucket's level. */
  readonly level?: Level | undefined;
  /** Uses only the first `n` owners of the key. Defaults to all owners. */
  readonly n?: number | undefined;
  /** The timeout for a call in milliseconds, including retries. */
  readonly timeoutMs?: number | undefined;
  /** The session that the call belongs to. Defaults to the bucket's session. */
  readonly session?: Session | undefined;
  /**
   * Cancels the call, which then rejects with the signal's reason. A write that was already sent may still be applied.
   */
  readonly signal?: AbortSignal | undefined;
}

/** Options for reads. */
export interface ReadOptions extends CallOptions {
  /** The number of replicas that must answer a read. Overrides the consistency level's count. */
  readonly r?: number | undefined;
}

/** Options for `get` and `getValue`. */
export interface GetOptions extends ReadOptions {
  /**
   * A sliding expiry: once less than half of this many milliseconds is left, the read also touches the key. A failed
   * renewal does not fail the read.
   */
  readonly renewMs?: number | undefined;
}

/** Options for writes. */
export interface WriteOptions extends CallOptions {
  /** The number of replicas that must have a write on disk. Overrides the consistency level's count. */
  readonly w?: number | undefined;
}

/** Options for `group.trim`. */
export interface TrimOptions extends WriteOptions {
  /** The number of items to keep: those with the highest sort keys. */
  readonly keepLast: number;
}

/** Options for `delete`. */
export interface DeleteOptions extends WriteOptions {
  /** The context of a read. Deletes exactly the versions that the read returned. */
  readonly context?: Context | undefined;
}

/** Options for `put`. */
export interface PutOptions extends WriteOptions {
  /**
   * The context of a read. Replaces exactly the versions that the read returned. {@link Context.EMPTY} replaces
   * nothing.
   */
  readonly context?: Context | undefined;
  /** The value's TTL in milliseconds. */
  readonly ttlMs?: number | undefined;
  /** The time at which the value expires, unless the call also sets `ttlMs`. Overrides the bucket's TTL. */
  readonly expiresAt?: Date | null | undefined;
}

/** Options for `putMany`, and for setting scores. */
export interface PutManyOptions extends WriteOptions {
  /** The TTL in milliseconds for entries that do not set their own, or for the whole counter, set or map. */
  readonly ttlMs?: number | undefined;
}

/** Options for `getMany`, `putMany` and `deleteMany`. */
export interface BatchOptions<R extends boolean = boolean> {
  /** Returns the error of each failed entry in its place, instead of rejecting the call. */
  readonly returnErrors?: R | undefined;
}

/** An entry for `putMany`, with per-entry options. */
export interface PutEntry<T = Buffer> {
  readonly key: Key;
  readonly value: Input<T>;
  /**
   * The context of a read. Replaces exactly the versions that the read returned. {@link Context.EMPTY} replaces
   * nothing.
   */
  readonly context?: Context | undefined;
  /** The value's TTL in milliseconds. */
  readonly ttlMs?: number | undefined;
}

/** An entry for `deleteMany`, with per-entry options. */
export interface DeleteEntry {
  readonly key: Key;
  /** The context of a read. Deletes exactly the versions that the read returned. */
  readonly context?: Context | undefined;
}

/** Options for `update`. */
export interface UpdateOptions extends ReadOptions, WriteOptions {
  /** The new value's TTL in milliseconds. By default, it inherits the expiry time of the values it replaces. */
  readonly ttlMs?: number | undefined;
}

/** Options for `compareAndSet`. */
export interface CompareAndSetOptions extends CallOptions {
  /** The value's TTL in milliseconds. */
  readonly ttlMs?: number | undefined;
}

/** The option of calls that would count again if they were repeated. */
export interface IdempotencyOptions {
  /**
   * Makes the call count once, even if it is repeated from another client. The changed key remembers this one for at
   * least 30 seconds, and until 256 later ones. A different change with it fails with `InvalidRequestError`.
   */
  readonly idempotencyKey?: Key | undefined;
}

/** Options for changes to counters, sets and maps. */
export interface EditOptions extends PutManyOptions, IdempotencyOptions {}

/** Options for `increment`. */
export interface IncrementOptions extends CallOptions, IdempotencyOptions {
  /** If the new value would be lower, the call fails with `ConflictError` and changes nothing. */
  readonly minimum?: number | bigint | undefined;
  /** If the new value would be higher, the call fails with `ConflictError` and changes nothing. */
  readonly maximum?: number | bigint | undefined;
  /** The TTL in milliseconds, applied only if this call creates the key. Later increments keep the expiry time. */
  readonly ttlMs?: number | undefined;
}

/** Options for `lock`. */
export interface LockOptions {
  /** The lock's TTL in milliseconds. The lock expires after this time even if its holder has crashed. */
  readonly ttlMs: number;
  /**
   * How long to wait, in milliseconds, while the lock is held or its key is unavailable. By default, the call fails
   * immediately if the lock is held.
   */
  readonly waitMs?: number | undefined;
  /** The value stored under the key while the lock is held. The default identifies the process. */
  readonly holder?: Value | undefined;
  /** Renews the lock every third of its TTL until it is released or lost. Use `lock.waitLost()` to detect a loss. */
  readonly autoRenew?: boolean | undefined;
  /** The timeout for each call on the lock, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Cancels the call, which then rejects with the signal's reason. If the lock is granted anyway, it is released. */
  readonly signal?: AbortSignal | undefined;
}

/** Options for `scan`. The timeout applies to each page, not to the whole scan. */
export interface ScanOptions extends ReadOptions {
  /** Also read the values. */
  readonly values?: boolean | undefined;
  /** Returns only keys with this prefix. The nodes send no other keys, but they walk the whole bucket. */
  readonly prefix?: Key | undefined;
  /** Scans one of `total` disjoint parts of the keys, counted from 0. */
  readonly segment?: readonly [index: number, total: number] | undefined;
  /** Resumes an earlier scan after the key with this `cursor`. */
  readonly after?: string | null | undefined;
  /** The maximum number of keys. */
  readonly limit?: number | undefined;
}

/** Options for `list`. */
export interface ListOptions extends ReadOptions {
  /** Lists only sort keys with this prefix. */
  readonly prefix?: Key | undefined;
  /** Lists only sort keys from this one up, in either direction. */
  readonly start?: Key | undefined;
  /** Lists only sort keys below this one, in either direction. */
  readonly end?: Key | undefined;
  /** Continues after the page with this `next` token. Repeat that page's range and direction. */
  readonly after?: string | null | undefined;
  /** The maximum number of items. The default is 100, and no page has more than 1,000. */
  readonly limit?: number | undefined;
  /** Lists the highest sort key first. */
  readonly reverse?: boolean | undefined;
  /** Also reads the values. */
  readonly values?: boolean | undefined;
}

/** The option of iterators over all pages. */
export interface Paging {
  /** The number of items to read at a time. The default is 100, and no page has more than 1,000. */
  readonly pageSize?: number | undefined;
}

/** Options for `group.iterate`. */
export interface IterateOptions extends Omit<ListOptions, 'limit' | 'after'>, Paging {}

/** Options for `watch`. */
export interface WatchOptions {
  /** Restricts the watch to keys with this prefix. */
  readonly prefix?: Key | undefined;
  /** Watches one of `total` disjoint parts of a bucket, counted from 0, and polls only its owners. */
  readonly segment?: readonly [index: number, total: number] | undefined;
  /** The resume token of an earlier watch, from any language. Without one, the watch starts at the current time. */
  readonly since?: string | undefined;
  /** Recovers from a gap by listing all current values, instead of failing with `compacted`. See `Change.marker`. */
  readonly resync?: boolean | undefined;
  /** The timeout for starting the watch, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Ends the watch, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

/** Default options for a bucket's calls. */
export interface BucketOptions<T = Buffer> {
  /** The consistency level. */
  readonly level?: Level | undefined;
  /** The number of replicas that must answer a read. Overrides the consistency level's count. */
  readonly r?: number | undefined;
  /** The number of replicas that must have a write on disk. Overrides the consistency level's count. */
  readonly w?: number | undefined;
  /** The timeout for a call in milliseconds, including retries. */
  readonly timeoutMs?: number | undefined;
  /** The default TTL for writes, in milliseconds. */
  readonly ttlMs?: number | undefined;
  /** Merges concurrent values when `found.value` is accessed. Without a resolver, `found.value` throws on siblings. */
  readonly resolver?: Resolver<T> | undefined;
  /** Attaches the bucket's calls to an application trace, given as a W3C `traceparent` header value. */
  readonly traceparent?: string | undefined;
  /** The session that provides read-your-writes and monotonic reads for the bucket's calls. */
  readonly session?: Session | undefined;
  /**
   * Serves reads from the client's cache if the entry is at most this many milliseconds old. Use it for hot keys that
   * rarely change.
   */
  readonly maxStalenessMs?: number | undefined;
}

/** Defaults for the calls of a counter or a map, which override those of its bucket or group. */
export type HandleOptions = Omit<BucketOptions, 'resolver'>;

/** Lets a group or a ranking expire as a whole. */
export interface GroupExpiry {
  /** When everything that is written through the handle expires. It replaces the bucket's `ttlMs`. */
  readonly expiresAt?: Date | undefined;
}

/** The fields of each index, by its name. Dots name nested fields. */
export type IndexFields = Readonly<Record<string, readonly string[]>>;

/** Options for `ensureBucket`. Those declared here and `level` are stored in the cluster; the rest are the handle's defaults. */
export interface EnsureBucketOptions<T = Buffer> extends BucketOptions<T> {
  /** The conflict rule that the bucket must have. A new bucket gets `siblings` by default. */
  readonly conflictRule?: ConflictRule | undefined;
  /** The quota on each node: bytes, or a size such as `'2GiB'`. 0 removes it. An operator's lower quota still applies. */
  readonly maxBytes?: number | string | undefined;
  /** What the bucket does at its quota. With `evict`, nodes delete entries to stay within it, and refuse locks. */
  readonly whenFull?: 'reject' | 'evict' | undefined;
  /** How nodes compress the bucket's records on disk. */
  readonly compression?: 'none' | 'zstd' | undefined;
  /** Enables the change feed and keeps changes for this long, such as `'1d'`. `'off'` disables it. */
  readonly feed?: string | undefined;
  /** Whether the bucket refuses to be emptied or dropped. */
  readonly deletionProtection?: boolean | undefined;
  /** Secondary indexes, which need JSON values. The call adds those that are missing, waits for their builds, and drops none. */
  readonly indexes?: IndexFields | undefined;
  /** Like `indexes`, for queries within a group. */
  readonly groupIndexes?: IndexFields | undefined;
  /** Cancels the call. The bucket may still be created. */
  readonly signal?: AbortSignal | undefined;
}

/** Options for `ready`, `buckets`, `emptyBucket` and `dropBucket`. */
export interface WaitOptions {
  /** The timeout for the whole call, in milliseconds. By default, the client's timeout applies to each step. */
  readonly timeoutMs?: number | undefined;
  /** Cancels the call, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

/** Options for `Client.connect`. They override the settings of a URL. */
export interface ClientOptions {
  /**
   * A `quorate://` URL, or the `host:port` seed addresses as a list or a comma-separated string. One is enough, but
   * listing several lets the client connect while a node is down.
   */
  readonly endpoints: string | Iterable<string>;
  /** The consistency level for buckets that have none set in the cluster or in their options. */
  readonly level?: Level | undefined;
  /** The timeout for a call, including retries. The default is 2,000 ms. */
  readonly timeoutMs?: number | undefined;
  /** The timeout for a single attempt. The default is 500 ms. */
  readonly attemptTimeoutMs?: number | undefined;
  /** The timeout for connecting to a node. The default is 1,000 ms. */
  readonly connectTimeoutMs?: number | undefined;
  /** The maximum number of attempts per operation. By default, retryable failures are retried until the timeout. */
  readonly attempts?: number | undefined;
  /**
   * Fails a call as soon as no owner of its key can serve it, instead of retrying until the timeout. Each owner is
   * still tried once.
   */
  readonly failFast?: boolean | undefined;
  /** Lets nodes delay this client's writes while they serve other clients. Use it for imports and batch jobs. */
  readonly background?: boolean | undefined;
  /** The maximum number of operations in flight. Additional operations are queued. The default is 1,024. */
  readonly inFlight?: number | undefined;
  /**
   * The maximum number of operations in flight or queued. Additional operations are rejected. The default is 65,536.
   */
  readonly waiting?: number | undefined;
  /** The number of I/O threads. The default is 1. */
  readonly ioThreads?: number | undefined;
  /** Closes connections that were unused for this long, except one. The default is 60 s. */
  readonly idleTimeoutMs?: number | undefined;
  /** Sends operations to at most this many nodes, which forward them to the owners. */
  readonly maxNodes?: number | undefined;
  /** The addresses of other regions to use while this one is unreachable, one entry per region. */
  readonly failover?: string | Iterable<string | Iterable<string>> | undefined;
  /** Lets operations at `quorum` or above run in another region, where they may read older values. */
  readonly failoverQuorum?: boolean | undefined;
  /** How long a region may be silent before the client leaves it. The default is 5 s. */
  readonly failoverAfterMs?: number | undefined;
  /** How long its own region must be healthy before the client returns. The default is 60 s. */
  readonly failbackAfterMs?: number | undefined;
  /** The zone this client runs in. Reads prefer nodes in the same zone. */
  readonly zone?: string | undefined;
  /** The name that identifies this client in the nodes' logs. */
  readonly name?: string | undefined;
  /** Enables TLS, trusting the CA certificate in the PEM file at this path. */
  readonly tlsCa?: string | undefined;
  /** The path of a client certificate. The client authenticates as the user named in it. */
  readonly tlsCertificate?: string | undefined;
  /** The path of the client certificate's private key. */
  readonly tlsKey?: string | undefined;
  /** The name to verify in every node's certificate, in place of the host in the node's address. */
  readonly tlsServerName?: string | undefined;
  /** A user's authentication token. */
  readonly token?: string | undefined;
  /** The path of a file that contains the token. The file may change while the client is running. */
  readonly tokenFile?: string | undefined;
  /** Lets the client send its token without TLS to nodes that are not on loopback. */
  readonly insecure?: boolean | undefined;
  /**
   * An OpenTelemetry collector, such as `http://127.0.0.1:4318`. Calls on a bucket with a `traceparent` are exported as
   * spans. Closing the client flushes the remaining spans.
   */
  readonly tracesEndpoint?: string | undefined;
  /** Cancels the connection attempt. */
  readonly signal?: AbortSignal | undefined;
}

/** The levels in the order in which requests number them, from 1. */
const LEVELS: readonly Level[] = ['one', 'available', 'quorum', 'all', 'atomic', 'each_quorum'];

/** The most replicas that can be asked for: what fits into a byte. */
const REPLICAS_MAX = 255;

/** The highest count that a request can carry. Higher ones mean the same: everything. */
const ITEMS_MAX = 0xffff_ffff;

/** The number of a level in a request; 0 for none. */
export function levelNumber(level: Level | undefined): number {
  if (level === undefined) {
    return 0;
  }
  const at = LEVELS.indexOf(level);
  if (at < 0) {
    throw wrongType('level', `one of ${LEVELS.map((name) => `'${name}'`).join(', ')}`, level);
  }
  return at + 1;
}

/** A number of replicas; 0 for none. */
export function replicas(name: string, count: number | undefined): number {
  if (count === undefined) {
    return 0;
  }
  if (!Number.isInteger(count) || count < 1 || count > REPLICAS_MAX) {
    throw wrongType(name, `an integer from 1 to ${REPLICAS_MAX}`, count);
  }
  return count;
}

/** A time in milliseconds; 0 for none. */
export function milliseconds(name: string, time: number | undefined): number {
  if (time === undefined) {
    return 0;
  }
  if (typeof time !== 'number' || !(time > 0) || time === Infinity) {
    throw wrongType(name, 'a positive number of milliseconds', time);
  }
  return time;
}

/** A time in milliseconds that must be given. */
export function requiredMilliseconds(name: string, time: number): number {
  if (time === undefined) {
    throw wrongType(name, 'a positive number of milliseconds', time);
  }
  return milliseconds(name, time);
}

/** A date, in milliseconds since the Unix epoch. */
export function unixTime(name: string, date: Date): number {
  if (!types.isDate(date) || Number.isNaN(date.getTime())) {
    throw wrongType(name, 'a valid Date', date);
  }
  return date.getTime();
}

/** An exact amount. */
export function integer(name: string, amount: number | bigint): bigint {
  if (typeof amount === 'bigint' ? BigInt.asIntN(64, amount) !== amount : !Number.isSafeInteger(amount)) {
    throw wrongType(name, 'an integer or a 64-bit bigint', amount);
  }
  return BigInt(amount);
}

/** The minimum or maximum of an increment, if it has one. */
export function bound(name: string, value: number | bigint | undefined): bigint | undefined {
  return value === undefined || value === null ? undefined : integer(name, value);
}

/** A number of items to return. */
export function itemCount(name: string, count: number): number {
  if (count !== Infinity && (!Number.isInteger(count) || count < 0)) {
    throw wrongType(name, 'a non-negative integer', count);
  }
  return Math.min(count, ITEMS_MAX);
}

/** The bytes of a context; undefined for none. */
export function contextBytes(context: Context | undefined): Buffer | undefined {
  if (context === undefined) {
    return undefined;
  }
  if (!(context instanceof Context)) {
    throw wrongType('context', 'a Context', context);
  }
  return Context.bytesOf(context);
}

/** A signal. One of another realm, as test runners make them, is accepted, too. */
export function checkedSignal(signal: AbortSignal): AbortSignal {
  if (typeof signal?.throwIfAborted !== 'function' || typeof signal.addEventListener !== 'function') {
    throw wrongType('signal', 'an AbortSignal', signal);
  }
  return signal;
}

/** The error for a value of a wrong type. */
export function wrongType(name: string, expected: string, value: unknown): TypeError {
  return new TypeError(`${name}: expected ${expected}, not ${inspect(value, { depth: 0, breakLength: Infinity, maxStringLength: 40 })}`);
}

/**
 * Checks that a string survives UTF-8, which turns every lone surrogate into U+FFFD.
 *
 * @internal
 */
export function wellFormed(name: string, text: string): string {
  if (typeof text !== 'string') {
    throw wrongType(name, 'a string', text);
  }
  if (!text.isWellFormed()) {
    throw wrongType(name, 'a string without lone surrogates', text);
  }
  return text;
}
