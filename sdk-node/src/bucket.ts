/**
 * A bucket: a namespace of keys, with defaults for the calls made through it. Each method encodes a request and decodes its reply;
 * the Rust client does everything in between.
 */

import { inspect, types } from 'node:util';

import type { Bridge, Read } from './bridge.js';
import type { QuorateError } from './errors.js';
import { Absent, Found, Stored, toBuffer } from './found.js';
import type { Scanned } from './found.js';
import { acquire } from './lock.js';
import type { Lock } from './lock.js';
import { checkedSignal, levelNumber, milliseconds, replicas, wrongType } from './options.js';
import type {
  BucketOptions,
  CallOptions,
  CompareAndSetOptions,
  DeleteEntry,
  DeleteOptions,
  IncrementOptions,
  Key,
  LockOptions,
  PutEntry,
  PutManyOptions,
  PutOptions,
  ReadOptions,
  Resolver,
  ScanOptions,
  UpdateOptions,
  Value,
  WatchOptions,
  WriteOptions,
} from './options.js';
import { Kind } from './reply.js';
import type { Reply } from './reply.js';
import { Ask, deleteOf, INCREMENT_NUMBER, itemsOf, kept, LOCK_AUTO_RENEW, putOf, ScanFlag, settingsOf, textOf } from './request.js';
import type { Defaults, Delete, Put, RequestWriter } from './request.js';
import { Session } from './session.js';
import * as names from './unknown-options.js';
import type { OptionNames } from './unknown-options.js';
import { inTime } from './update.js';
import { readExplanation } from './view.js';
import type { Explanation } from './view.js';
import { Watch } from './watch.js';

/** Merges the values that were read into the one to write: none when the key is absent, several when writes were concurrent. */
export type Merge = (values: readonly Buffer[]) => Value | Promise<Value>;

/** A trace that calls belong to, as requests have it. */
function traceOf(traceparent: string | undefined): Buffer | undefined {
  if (traceparent !== undefined && typeof traceparent !== 'string') {
    throw wrongType('traceparent', 'a string', traceparent);
  }
  return traceparent === undefined ? undefined : Buffer.from(traceparent);
}

function sessionOf(session: Session | undefined): Session | undefined {
  if (session !== undefined && !(session instanceof Session)) {
    throw wrongType('session', 'a Session', session);
  }
  return session;
}

/** A bucket. Made by `client.bucket(name)`; cheap. */
export class Bucket {
  /** @internal */
  protected readonly bridge: Bridge;
  /** @internal */
  protected readonly defaults: Defaults;
  readonly #name: string;
  readonly #resolver: Resolver | undefined;

  /** @internal */
  constructor(bridge: Bridge, name: string, options: BucketOptions) {
    if (typeof name !== 'string') {
      throw wrongType('bucket', 'a name', name);
    }
    if (options.resolver !== undefined && typeof options.resolver !== 'function') {
      throw wrongType('resolver', 'a function', options.resolver);
    }
    this.bridge = bridge;
    this.#name = name;
    this.#resolver = options.resolver;
    this.defaults = {
      name: Buffer.from(name),
      level: levelNumber(options.level),
      r: replicas('r', options.r),
      w: replicas('w', options.w),
      timeoutMs: milliseconds('timeoutMs', options.timeoutMs),
      ttlMs: milliseconds('ttlMs', options.ttlMs),
      trace: traceOf(options.traceparent),
      session: sessionOf(options.session),
      maxStalenessMs: milliseconds('maxStalenessMs', options.maxStalenessMs),
    };
  }

  get name(): string {
    return this.#name;
  }

  [inspect.custom](): string {
    return `${this.constructor.name}(${inspect(this.#name)})`;
  }

  /** Reads a key: `null` when it has no values. */
  get(key: Key, options?: ReadOptions): Promise<Found | null> {
    return this.#ask(Ask.Get, names.CALL_OPTIONS, options, readFound, () => textOf('key', key), writeText);
  }

  /** Reads a key. Without values, the result still has a context, with which a put replaces exactly what was read. */
  lookup(key: Key, options?: ReadOptions): Promise<Found | Absent> {
    return this.#ask(Ask.Get, names.CALL_OPTIONS, options, readLookup, () => textOf('key', key), writeText);
  }

  /** Whether a key has values, without reading them. */
  exists(key: Key, options?: ReadOptions): Promise<boolean> {
    return this.#ask(Ask.Exists, names.CALL_OPTIONS, options, readExists, () => textOf('key', key), writeText);
  }

  /**
   * Writes a value. With the context of a read it replaces exactly the versions that were read; without a context, those that its
   * coordinator has at that moment. With `Context.EMPTY` it replaces nothing and adds a sibling.
   */
  put(key: Key, value: Value, options?: PutOptions): Promise<Stored> {
    const read = (): Put => putOf(key, value, options, this.defaults.ttlMs);
    return this.#ask(Ask.Put, names.PUT_OPTIONS, options, readStored, read, writePut);
  }

  /** Deletes a key: with the context of a read, the versions that were read; without one, those that a read at its level returns. */
  delete(key: Key, options?: DeleteOptions): Promise<Stored> {
    return this.#ask(Ask.Delete, names.DELETE_OPTIONS, options, readStored, () => deleteOf(key, options), writeDelete);
  }

  /** Reads many keys. Returns a result for each, in their order: its values, `null`, or its error. */
  getMany(keys: Iterable<Key>, options?: ReadOptions): Promise<Array<Found | null | QuorateError>> {
    const read = (): Key[] => itemsOf('keys', keys, (key) => kept(textOf('key', key)));
    return this.#ask(Ask.GetMany, names.CALL_OPTIONS, options, readFoundMany, read, (request, keys) => {
      request.list(keys, (key) => request.text(key));
    });
  }

  /** Writes many values, with a result for each in their order: a `Map`, pairs of key and value, or entries. */
  putMany(
    entries: Iterable<readonly [Key, Value]> | Iterable<PutEntry>,
    options?: PutManyOptions,
  ): Promise<Array<Stored | QuorateError>> {
    const read = (): Put[] => {
      const ttlMs = milliseconds('ttlMs', options?.ttlMs) || this.defaults.ttlMs;
      return itemsOf<readonly [Key, Value] | PutEntry, Put>('entries', entries, (entry) => {
        if (typeof entry !== 'object' || entry === null) {
          throw wrongType('entry', 'a pair of key and value, or an object with both', entry);
        }
        const { key, value, ...rest } = Array.isArray(entry) ? { key: entry[0], value: entry[1] } : (entry as PutEntry);
        names.PUT_ENTRY.check(rest);
        const put = putOf(key, value, rest, 'ttlMs' in rest ? 0 : ttlMs);
        return { ...put, key: kept(put.key), value: kept(put.value) };
      });
    };
    return this.#ask(Ask.PutMany, names.CHANGE_OPTIONS, options, readStoredMany, read, (request, puts) => {
      request.list(puts, (put) => request.put(put));
    });
  }

  /** Deletes many keys, with a result for each in their order. */
  deleteMany(keys: Iterable<Key | DeleteEntry>, options?: WriteOptions): Promise<Array<Stored | QuorateError>> {
    const read = (): Delete[] =>
      itemsOf('keys', keys, (entry) => {
        const isKey = typeof entry === 'string' || types.isUint8Array(entry);
        const { key, context } = deleteOf(isKey ? entry : entry?.key, isKey ? undefined : entry);
        return { key: kept(key), context };
      });
    return this.#ask(Ask.DeleteMany, names.DELETE_MANY_OPTIONS, options, readStoredMany, read, (request, deletes) => {
      request.list(deletes, (each) => request.delete(each));
    });
  }

  /**
   * Reads a key, merges its values, and replaces them with the result. When another writer stored a value in between, it becomes a
   * sibling of the merged one; then both are read and merged again, a few times. So `merge` may be called more than once and must
   * return the same result for the same values. Updates of one key by one client run one after the other.
   *
   * The result expires when the values it replaces would have, or after `ttlMs`.
   */
  async update(key: Key, merge: Merge, options?: UpdateOptions): Promise<Stored> {
    if (typeof merge !== 'function') {
      throw wrongType('merge', 'a function', merge);
    }
    names.CHANGE_OPTIONS.check(options);
    const { bridge, defaults } = this;
    const { native, request } = bridge;
    const [settings, signal, text] = [settingsOf(defaults, options), options?.signal, textOf('key', key)];
    const ttlMs = milliseconds('ttlMs', options?.ttlMs) || settings.ttlMs;
    request.begin(Ask.Update, settings);
    request.text(text);
    request.time(ttlMs);
    const update = native.update(request.single());
    try {
      for (;;) {
        const values = await bridge.call(readValues, signal, undefined, (...call) => native.updateRead(...call, update));
        const merged = toBuffer('what merge returns', await inTime(merge(values), update, signal));
        const write = (slot: number, generation: number, withdrawable: boolean): void => {
          native.updateWrite(slot, generation, withdrawable, update, merged);
        };
        const stored = await bridge.call(readUpdated, signal, undefined, write);
        if (stored !== undefined) {
          return stored;
        }
      }
    } finally {
      update.end();
    }
  }

  /**
   * Adds to a number and returns the result; a key without a value counts as 0. The value is the number as text, so that `put` sets it
   * and `get` reads it. Only strong buckets can count; others refuse it.
   *
   * A result beyond `Number.MAX_SAFE_INTEGER` is an `InvalidRequestError`, and nothing is written: pass a `bigint` for those.
   *
   * `ttlMs` applies only if this call creates the key. Without it the number keeps its expiry, unless the bucket has a `ttlMs`, which
   * every increment sets again.
   */
  increment(key: Key, by?: number, options?: IncrementOptions): Promise<number>;
  /** Adds a `bigint` and returns one, exact in the range of a signed 64-bit integer. */
  increment(key: Key, by: bigint, options?: IncrementOptions): Promise<bigint>;
  // Repeated, because an argument of type `any` selects the first signature, while `ReturnType` and callbacks use the last.
  increment(key: Key, by?: number, options?: IncrementOptions): Promise<number>;
  increment(key: Key, by: number | bigint = 1, options?: IncrementOptions): Promise<number | bigint> {
    const isBig = typeof by === 'bigint';
    const read = (): [Key, number] => {
      if (isBig ? BigInt.asIntN(64, by) !== by : !Number.isSafeInteger(by)) {
        throw wrongType('by', 'a whole number, or a bigint of 64 bits', by);
      }
      return [textOf('key', key), milliseconds('ttlMs', options?.ttlMs)];
    };
    const write = (request: RequestWriter, [text, ttlIfNewMs]: [Key, number]): void => {
      request.text(text);
      request.integer(BigInt(by));
      request.time(ttlIfNewMs);
      request.time(this.defaults.ttlMs);
    };
    const readSum = (reply: Reply): number | bigint => (isBig ? BigInt : Number)(String(readValues(reply)[0]));
    return this.#ask(Ask.Increment, names.CHANGE_OPTIONS, options, readSum, read, write, isBig ? 0 : INCREMENT_NUMBER);
  }

  /**
   * Writes a value if the key has exactly the expected one; otherwise that is a `ConflictError`. Only strong buckets can promise that;
   * others refuse it. `put` with `Context.ABSENT` writes where there is no value yet, and with the context of a read it compares
   * versions: a value that was changed and changed back is another one.
   */
  compareAndSet(key: Key, expected: Value, value: Value, options?: CompareAndSetOptions): Promise<Stored> {
    const read = (): [Put, Value] => [putOf(key, value, options, this.defaults.ttlMs), textOf('expected', expected)];
    return this.#ask(Ask.CompareAndSet, names.CHANGE_OPTIONS, options, readStored, read, (request, [put, text]) => {
      request.put(put);
      request.text(text);
    });
  }

  /**
   * Takes a lock: a key that no other caller can take until it is released or `ttlMs` are over. Only strong buckets can promise that;
   * others refuse it. If it is still held after `waitMs`, that is a `ConflictError`.
   *
   * ```ts
   * await using lock = await strong.lock('report', { ttlMs: 30_000, waitMs: 10_000 });
   * ```
   */
  async lock(key: Key, options: LockOptions): Promise<Lock> {
    names.LOCK_OPTIONS.check(options);
    const { ttlMs: ttl, waitMs: wait, holder = `process ${process.pid}`, autoRenew = false, timeoutMs, signal } = options ?? {};
    const [ttlMs, waitMs] = [milliseconds('ttlMs', ttl), wait === 0 ? 0 : milliseconds('waitMs', wait)];
    if (ttlMs === 0) {
      throw wrongType('ttlMs', 'a number of milliseconds above 0', ttl);
    }
    const put = putOf(kept(textOf('key', key)), kept(textOf('holder', holder)), undefined, ttlMs);
    const settings = settingsOf(this.defaults, { timeoutMs });
    if (signal !== undefined) {
      checkedSignal(signal).throwIfAborted();
    }
    const { native, request } = this.bridge;
    request.begin(Ask.Lock, settings, autoRenew ? LOCK_AUTO_RENEW : 0);
    request.put(put);
    request.time(waitMs);
    return acquire(this.bridge, native.lock(request.single()), put.key, autoRenew, signal);
  }

  /** The keys of this bucket, in no particular order: `for await (const { key } of bucket.scan())`. */
  scan(options?: ScanOptions): AsyncGenerator<Scanned, void, void> {
    return this.scanFor(options, 0);
  }

  /** The changes of this bucket from now on, or since another watch. */
  watch(options?: WatchOptions): Watch {
    names.WATCH_OPTIONS.check(options);
    return this.watchFor(options, 0);
  }

  /** @internal */
  protected watchFor(options: WatchOptions | undefined, flags: number): Watch {
    const { bridge } = this;
    const { prefix = '', since = '', resync = false, timeoutMs, signal } = options ?? {};
    const settings = settingsOf(this.defaults, { timeoutMs });
    const [keys, token] = [textOf('prefix', prefix), textOf('since', since)];
    bridge.request.begin(Ask.Watch, settings, flags | (resync ? ScanFlag.Resync : 0));
    bridge.request.text(keys);
    bridge.request.text(token);
    const watch = bridge.native.watch(bridge.request.single());
    const pages = {
      read: async () => {
        const page = await bridge.call(readPage, signal, undefined, (...call) => bridge.native.scanPage(...call, watch));
        watch.taken();
        return page;
      },
      token: () => watch.token(),
      end: () => watch.end(),
    };
    return new Watch(pages, since);
  }

  /** Which partition and owners a key has, and which nodes would coordinate its requests now. */
  explain(key: Key, options?: CallOptions): Promise<Explanation> {
    return this.#ask(Ask.Explain, names.CALL_OPTIONS, options, readExplanation, () => textOf('key', key), writeText);
  }

  /** @internal */
  protected scanFor(options: ScanOptions | undefined, flags: number): AsyncGenerator<Scanned, void, void> {
    names.SCAN_OPTIONS.check(options);
    const { native, request } = this.bridge;
    const [settings, signal, values] = [settingsOf(this.defaults, options), options?.signal, Boolean(options?.values)];
    const prefix = Buffer.from(textOf('prefix', options?.prefix ?? ''));
    request.begin(Ask.Scan, settings, flags | (values ? ScanFlag.Values : 0));
    return this.#pages(native.scan(request.single()), prefix, signal);
  }

  async *#pages(scan: ReturnType<Bridge['native']['scan']>, prefix: Buffer, signal?: AbortSignal): AsyncGenerator<Scanned, void, void> {
    const { bridge } = this;
    for (;;) {
      const page = await bridge.call(readPage, signal, this.#resolver, (...call) => bridge.native.scanPage(...call, scan));
      if (page.length === 0) {
        return;
      }
      yield* prefix.length === 0 ? page : page.filter(({ key }) => prefix.equals(key.subarray(0, prefix.length)));
    }
  }

  /** All arguments are read before the request is started, because getters and iterators of the application may make calls themselves. */
  #ask<T, W>(
    ask: Ask,
    known: OptionNames,
    options: CallOptions | undefined,
    read: Read<T>,
    wanted: () => W,
    write: (request: RequestWriter, wanted: W) => void,
    flags = 0,
  ): Promise<T> {
    try {
      known.check(options);
      const { bridge } = this;
      const [settings, signal, what] = [settingsOf(this.defaults, options), options?.signal, wanted()];
      return bridge.ask(ask, settings, read, signal, this.#resolver, (request) => write(request, what), flags);
    } catch (error) {
      return Promise.reject(error);
    }
  }
}

function writeText(request: RequestWriter, text: Key | Value): void {
  request.text(text);
}

function writePut(request: RequestWriter, put: Put): void {
  request.put(put);
}

function writeDelete(request: RequestWriter, what: Delete): void {
  request.delete(what);
}

function readFound(reply: Reply, kind: Kind, bridge: Bridge, resolver: Resolver | undefined): Found | null {
  return kind === Kind.Found ? new Found(reply, bridge.nodeNames, resolver) : null;
}

function readLookup(reply: Reply, kind: Kind, bridge: Bridge, resolver: Resolver | undefined): Found | Absent {
  return readFound(reply, kind, bridge, resolver) ?? new Absent(reply, bridge.nodeNames);
}

function readExists(reply: Reply): boolean {
  return reply.u8() !== 0;
}

function readStored(reply: Reply, _kind: Kind, bridge: Bridge): Stored {
  return new Stored(reply, bridge.nodeNames);
}

function readUpdated(reply: Reply, kind: Kind, bridge: Bridge): Stored | undefined {
  return kind === Kind.Again ? undefined : readStored(reply, kind, bridge);
}

function readValues(reply: Reply): Buffer[] {
  return reply.list(reply.u32(), () => reply.value());
}

/** Reads the results of a batch; each may be an error. */
function many<T>(read: Read<T>): Read<Array<T | QuorateError>> {
  return (reply, _kind, bridge, resolver) =>
    reply.list(reply.u32(), () => {
      const [kind, part] = reply.part();
      return kind === Kind.Failed ? part.error() : read(part, kind, bridge, resolver);
    });
}

const readFoundMany = many(readFound);
const readStoredMany = many(readStored);

function readPage(reply: Reply, _kind: Kind, bridge: Bridge, resolver: Resolver | undefined): Scanned[] {
  return reply.list(reply.u32(), () => {
    const bucket = reply.text() ?? '';
    // A scan may return many keys, and they are often kept, so they are copied.
    const key = Buffer.from(reply.value());
    const [siblings, valueBytes] = [reply.u32(), reply.f64()];
    const found = reply.u8() === 0 ? undefined : new Found(reply.part()[1], bridge.nodeNames, resolver);
    return { bucket, key, siblings, valueBytes, found };
  });
}
