/**
 * The types of arguments: keys, values, levels, times, and the options of each method; and the checks of these types. The Rust
 * client checks ranges and limits.
 */

import { inspect } from 'node:util';

import { Context } from './context.js';
import type { Session } from './session.js';

/** A key: text is its UTF-8 bytes. */
export type Key = string | Uint8Array;

/** A value to store: text is its UTF-8 bytes. Reads always return a `Buffer`. */
export type Value = string | Uint8Array;

/** The consistency level: how many replicas must answer. */
export type Level = 'one' | 'available' | 'quorum' | 'all' | 'atomic';

/** Merges concurrent values into one; the last written comes last. Must return the same result for the same values. */
export type Resolver = (values: readonly Buffer[]) => Value;

/** The options of every method. */
export interface CallOptions {
  /** The consistency level; the bucket's unless set. */
  readonly level?: Level | undefined;
  /** Uses only the first `n` owners of the key; all unless set. */
  readonly n?: number | undefined;
  /** The timeout of the call, retries included, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** The session that the call belongs to; the bucket's unless set. */
  readonly session?: Session | undefined;
  /** Cancels the call, which then rejects with the signal's reason. A write that was sent may still be carried out. */
  readonly signal?: AbortSignal | undefined;
}

/** The options of reads. */
export interface ReadOptions extends CallOptions {
  /** The number of replicas that must answer a read, instead of what the level asks for. */
  readonly r?: number | undefined;
}

/** The options of writes. */
export interface WriteOptions extends CallOptions {
  /** The number of replicas that must have a write on disk, instead of what the level asks for. */
  readonly w?: number | undefined;
}

/** The options of a delete. */
export interface DeleteOptions extends WriteOptions {
  /** The context of a read: exactly the versions that it returned are deleted. */
  readonly context?: Context | undefined;
}

/** The options of a put. */
export interface PutOptions extends WriteOptions {
  /** The context of a read: exactly the versions that it returned are replaced; none with {@link Context.EMPTY}. */
  readonly context?: Context | undefined;
  /** The time to live of the value, in milliseconds. */
  readonly ttlMs?: number | undefined;
}

/** The options of a batch of puts. */
export interface PutManyOptions extends WriteOptions {
  /** The time to live of the values in milliseconds, unless an entry has its own. */
  readonly ttlMs?: number | undefined;
}

/** One put of a batch with options of its own. */
export interface PutEntry {
  readonly key: Key;
  readonly value: Value;
  /** The context of a read: exactly the versions that it returned are replaced; none with {@link Context.EMPTY}. */
  readonly context?: Context | undefined;
  /** The time to live of the value, in milliseconds. */
  readonly ttlMs?: number | undefined;
}

/** One delete of a batch with options of its own. */
export interface DeleteEntry {
  readonly key: Key;
  /** The context of a read: exactly the versions that it returned are deleted. */
  readonly context?: Context | undefined;
}

/** The options of an update. */
export interface UpdateOptions extends ReadOptions, WriteOptions {
  /** The time to live of the result, in milliseconds. Unless set, it expires when the values that it replaces would have. */
  readonly ttlMs?: number | undefined;
}

/** The options of a compare-and-set. */
export interface CompareAndSetOptions extends CallOptions {
  /** The time to live of the value, in milliseconds. */
  readonly ttlMs?: number | undefined;
}

/** The options of an increment. */
export interface IncrementOptions extends CallOptions {
  /** The time to live in milliseconds, if this call creates the key. Later increments keep the expiry. */
  readonly ttlMs?: number | undefined;
}

/** The options of a lock. */
export interface LockOptions {
  /** The time to live of the lock, in milliseconds: it ends then, whatever has become of its holder. */
  readonly ttlMs: number;
  /** How long to wait while the lock is held or its key is unavailable, in milliseconds. Unless set, a held lock is an error at once. */
  readonly waitMs?: number | undefined;
  /** The value of the key while the lock is held. Unless set, it names the process. */
  readonly holder?: Value | undefined;
  /** Renews the lock after each third of its time to live, until it is released or lost. `lock.waitLost()` reports a loss. */
  readonly autoRenew?: boolean | undefined;
  /** The timeout of each call on the lock, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Cancels the call, which then rejects with the signal's reason. If the lock is taken all the same, it is released again. */
  readonly signal?: AbortSignal | undefined;
}

/** The options of a scan. The timeout is that of each page, not of the whole scan. */
export interface ScanOptions extends ReadOptions {
  /** Also read the values. */
  readonly values?: boolean | undefined;
  /** Only keys that begin with it. The client filters them, so this costs as much as a full scan. */
  readonly prefix?: Key | undefined;
}

/** The options of a watch. */
export interface WatchOptions {
  /** Only keys that begin with it. */
  readonly prefix?: Key | undefined;
  /** The `token` of another watch, in any language: this one goes on there. */
  readonly since?: string | undefined;
  /** Recovers from a gap by listing all values again, instead of ending with `compacted`: see `Change.marker`. */
  readonly resync?: boolean | undefined;
  /** How long the watch may take to begin, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Ends the watch, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

/** The defaults of a bucket's calls. */
export interface BucketOptions {
  /** The consistency level. */
  readonly level?: Level | undefined;
  /** The number of replicas that must answer a read, instead of what the level asks for. */
  readonly r?: number | undefined;
  /** The number of replicas that must have a write on disk, instead of what the level asks for. */
  readonly w?: number | undefined;
  /** The timeout of each call, retries included, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** The time to live of values that are put, in milliseconds. */
  readonly ttlMs?: number | undefined;
  /** Merges concurrent values in `found.value`, which throws without a resolver. */
  readonly resolver?: Resolver | undefined;
  /** The W3C's `traceparent`: its calls belong to a trace of the application. */
  readonly traceparent?: string | undefined;
  /** Its reads show at least what was written and read under this session before. */
  readonly session?: Session | undefined;
  /**
   * Its reads may return what this client has read up to so many milliseconds ago, without asking a node: for hot keys that change
   * rarely.
   */
  readonly maxStalenessMs?: number | undefined;
}

/** The settings of a client. */
export interface ClientOptions {
  /** The addresses of nodes, `host:port`, as a list or separated by commas. One is enough; more help while nodes are down. */
  readonly endpoints: string | Iterable<string>;
  /** The consistency level for buckets that have none of their own, in the cluster or in their options. */
  readonly level?: Level | undefined;
  /** The timeout of a call, retries included; 2,000 ms unless set. */
  readonly timeoutMs?: number | undefined;
  /** The timeout of one attempt; 500 ms unless set. */
  readonly attemptTimeoutMs?: number | undefined;
  /** The timeout to connect to a node; 1,000 ms unless set. */
  readonly connectTimeoutMs?: number | undefined;
  /** The most times an operation is sent. Unless set, it is retried until its timeout as long as a retry may help. */
  readonly attempts?: number | undefined;
  /**
   * Whether a call fails at once when no owner of its key can serve it, instead of retrying until its timeout. It still tries each
   * owner once.
   */
  readonly failFast?: boolean | undefined;
  /** Most operations under way at a time; 1,024 unless set. Further ones wait. */
  readonly inFlight?: number | undefined;
  /** Most operations under way or waiting; 65,536 unless set. Further ones are rejected. */
  readonly waiting?: number | undefined;
  /** The number of I/O threads; 1 unless set. */
  readonly ioThreads?: number | undefined;
  /** The zone this client runs in: reads prefer nodes of the same zone. */
  readonly zone?: string | undefined;
  /** The name by which the nodes log this client. */
  readonly name?: string | undefined;
  /** Encrypts all connections: a file with the certificate, as PEM, of the authority that the nodes' certificates come from. */
  readonly tlsCa?: string | undefined;
  /** A file with the client's own certificate: it connects as the user in it. */
  readonly tlsCertificate?: string | undefined;
  /** A file with the private key of that certificate. */
  readonly tlsKey?: string | undefined;
  /** The name that the certificates of all nodes have, if they are not for the hosts of their addresses. */
  readonly tlsServerName?: string | undefined;
  /** The token of a user. */
  readonly token?: string | undefined;
  /** A file with the token, which may change while the client runs. */
  readonly tokenFile?: string | undefined;
  /**
   * A collector for OpenTelemetry, 'http://127.0.0.1:4318': calls that belong to a trace (`traceparent` of a bucket) then have a part of
   * their own in it, sent at the latest when the client is closed.
   */
  readonly tracesEndpoint?: string | undefined;
  /** Cancels connecting. */
  readonly signal?: AbortSignal | undefined;
}

/** The levels in the order in which requests number them, from 1. */
const LEVELS: readonly Level[] = ['one', 'available', 'quorum', 'all', 'atomic'];

/** The most replicas that can be asked for: what fits into a byte. */
const REPLICAS_MAX = 255;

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
    throw wrongType(name, `a whole number from 1 to ${REPLICAS_MAX}`, count);
  }
  return count;
}

/** A time in milliseconds; 0 for none. */
export function milliseconds(name: string, time: number | undefined): number {
  if (time === undefined) {
    return 0;
  }
  if (typeof time !== 'number' || !(time > 0) || time === Infinity) {
    throw wrongType(name, 'a number of milliseconds above 0', time);
  }
  return time;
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
