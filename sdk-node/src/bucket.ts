/**
 * Buckets and groups: namespaces of keys, with defaults for their calls. Each method encodes a request and decodes its reply;
 * the Rust client does everything in between.
 */

import { inspect, types } from 'node:util';

import { ask, type Scope } from './ask.js';
import type { Bridge, Read } from './bridge.js';
import { Context } from './context.js';
import { Counter, idempotencyKeyOf, ReplicatedMap, ReplicatedSet, TypedKey } from './data-types.js';
import type { QuorateError } from './errors.js';
import { Format } from './format.js';
import { Absent, Found, readStored } from './found.js';
import type { Scanned, Stored } from './found.js';
import { Kind, Opcode } from './generated/codes.js';
import { Index, type IndexInfo, readIndexes } from './indexes.js';
import type { Json } from './json.js';
import { acquire } from './lock.js';
import type { Lock } from './lock.js';
import { bound, checkedSignal, integer, itemCount, levelNumber, milliseconds, replicas, requiredMilliseconds, unixTime, wellFormed, wrongType } from './options.js';
import type {
  BatchOptions,
  BucketOptions,
  CallOptions,
  Codec,
  CompareAndSetOptions,
  DeleteEntry,
  DeleteOptions,
  GetOptions,
  GroupExpiry,
  HandleOptions,
  IncrementOptions,
  Input,
  IterateOptions,
  Key,
  ListOptions,
  LockOptions,
  PutEntry,
  PutManyOptions,
  PutOptions,
  ReadOptions,
  ScanOptions,
  TrimOptions,
  UpdateOptions,
  Value,
  WaitOptions,
  WatchOptions,
  WriteOptions,
} from './options.js';
import { openPages } from './change-stream.js';
import { FeedEvent, Feed, type AnyFeedEvent, type FeedOptions } from './feed.js';
import { itemsOfPages, readPage, withCursor } from './page.js';
import type { Page, ScannedValue, ScanPosition } from './page.js';
import { Ranking } from './ranking.js';
import { readCount, readValues } from './reply.js';
import type { Reply } from './reply.js';
import { deleteOf, itemsOf, kept, putOf, rangeOf, segmentOf, settingsOf, textOf } from './request.js';
import type { Defaults, Delete, Put } from './request.js';
import { Session } from './session.js';
import * as names from './unknown-options.js';
import { inTime } from './update.js';
import { DELETE, readUpdated, UNCHANGED, type UpdateAction, type Updated } from './updated.js';
import { readExplanation } from './view.js';
import type { Explanation } from './view.js';
import { changeOf, Watch } from './watch.js';

type PutEntries<T> = Iterable<readonly [Key, Input<T>]> | Iterable<PutEntry<T>>;

/**
 * Computes the value to write from the values read. The array is empty if the key is absent, and has several values
 * after concurrent writes.
 */
export type Merge<T = Buffer> = (values: readonly T[]) => Input<T> | UpdateAction | Promise<Input<T> | UpdateAction>;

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

function defaultsOf<T>(name: string, options: BucketOptions<T>): Defaults {
  if (typeof name !== 'string') {
    throw wrongType('bucket', 'a name', name);
  }
  return {
    name: Buffer.from(name),
    group: undefined,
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

function formatOf<T>(name: string, { codec, resolver }: BucketOptions<T> & { readonly codec?: Codec<T> | undefined }): Format<T> {
  if (resolver !== undefined && typeof resolver !== 'function') {
    throw wrongType('resolver', 'a function', resolver);
  }
  if (codec !== undefined && (typeof codec?.encode !== 'function' || typeof codec.decode !== 'function')) {
    throw wrongType('codec', 'an object with encode and decode, such as codecs.text or codecs.json()', codec);
  }
  return new Format(name, undefined, codec, resolver);
}

/** The methods for keys, which {@link Bucket} and {@link Group} share. Values are `T`: bytes, unless there is a codec. */
export abstract class Keyspace<T = Buffer> {
  /** @internal */
  readonly bridge: Bridge;
  /** @internal */
  readonly defaults: Defaults;
  /** @internal */
  readonly format: Format<T>;

  /** @internal */
  constructor(bridge: Bridge, defaults: Defaults, format: Format<T>) {
    this.bridge = bridge;
    this.defaults = defaults;
    this.format = format;
  }

  /** Reads a key. Returns `null` if it has no value. */
  get(key: Key, options?: GetOptions): Promise<Found<T> | null> {
    return this.#get(key, options, (reply, kind) => this.#found(reply, kind, key));
  }

  /** Reads a key's value, without its context. Returns `null` if it has none. Siblings are handled as by `found.value`. */
  getValue(key: Key, options?: GetOptions): Promise<T | null> {
    return this.#get(key, options, (reply, kind) => this.#found(reply, kind, key)?.value ?? null);
  }

  /**
   * Reads a key and returns a context even if it has no value. A put with that context replaces exactly what was read.
   */
  lookup(key: Key, options?: ReadOptions): Promise<Found<T> | Absent> {
    const read: Read<Found<T> | Absent> = (reply, kind, bridge) => this.#found(reply, kind, key) ?? new Absent(reply, bridge.nodeNames);
    return ask(this, Opcode.Get, names.CALL_OPTIONS, options, read, () => [textOf('key', key)]);
  }

  /** Checks whether a key has a value, without transferring the value. */
  exists(key: Key, options?: ReadOptions): Promise<boolean> {
    return ask(this, Opcode.Exists, names.CALL_OPTIONS, options, readExists, () => [textOf('key', key)]);
  }

  /**
   * Writes a value.
   *
   * With the context of a read, it replaces exactly the versions that were read. Without one, it replaces the versions
   * that the coordinator currently holds. With `Context.EMPTY`, it replaces nothing and adds a sibling.
   */
  put(key: Key, value: Input<T>, options?: PutOptions): Promise<Stored> {
    const read = (): Put => putOf(key, this.format.encode('value', value), options, this.defaults.ttlMs);
    const expiresAt = options?.expiresAt;
    if (expiresAt === undefined || expiresAt === null || options?.ttlMs !== undefined) {
      return ask(this, Opcode.Put, names.PUT_OPTIONS, options, readStored, () => [read()]);
    }
    const readUntil = (): [Put, number] => [read(), unixTime('expiresAt', expiresAt)];
    return ask(this, Opcode.PutUntil, names.PUT_OPTIONS, options, readStored, readUntil);
  }

  /**
   * Extends a key's life to at least `ttlMs` from now, without rewriting its value. Returns `false` if it has no value.
   *
   * It never shortens a life, and never undoes a concurrent delete or put. It needs a majority of the key's owners.
   */
  touch(key: Key, ttlMs: number, options?: CallOptions): Promise<boolean> {
    const read = (): [Key, number] => [textOf('key', key), requiredMilliseconds('ttlMs', ttlMs)];
    return ask(this, Opcode.Touch, names.CALL_OPTIONS, options, readExists, read);
  }

  /**
   * Makes a key expire `ttlMs` from now, or never for `null`. Returns `false` if it has no value.
   *
   * Extending or removing a TTL is a `touch`. Setting or shortening one is a write, which is atomic in a
   * strong bucket and merges for a counter, set or map. For other values, a
   * concurrent put or delete wins.
   */
  expire(key: Key, ttlMs: number | null, options?: CallOptions): Promise<boolean> {
    const read = (): [Key, number] => [textOf('key', key), ttlMs === null ? 0 : requiredMilliseconds('ttlMs', ttlMs)];
    return ask(this, Opcode.Expire, names.CALL_OPTIONS, options, readExists, read);
  }

  /**
   * Deletes a key.
   *
   * With the `context` of a read, it deletes exactly the versions that were read. Without one, it deletes those that a
   * read at the same consistency level would return.
   */
  delete(key: Key, options?: DeleteOptions): Promise<Stored> {
    return ask(this, Opcode.Delete, names.DELETE_OPTIONS, options, readStored, () => [deleteOf(key, options)]);
  }

  /**
   * Reads multiple keys. Returns one result per key, in input order: the values or `null`.
   *
   * If any read fails, rejects with a {@link QuorateError} that has all `results`.
   */
  getMany(keys: Iterable<Key>, options?: ReadOptions & BatchOptions<false>): Promise<Array<Found<T> | null>>;
  /** With `returnErrors`, returns each error in the place of its result. */
  getMany(keys: Iterable<Key>, options: ReadOptions & BatchOptions): Promise<Array<Found<T> | null | QuorateError>>;
  getMany(keys: Iterable<Key>, options?: ReadOptions & BatchOptions): Promise<Array<Found<T> | null | QuorateError>> {
    let asked: Key[] = [];
    const read = (): Key[] => (asked = itemsOf('keys', keys, (key) => kept(textOf('key', key))));
    const readFoundMany = many(options, (reply, kind, _bridge, at) => this.#found(reply, kind, asked[at]!));
    return ask(this, Opcode.GetMany, names.BATCH_OPTIONS, options, readFoundMany, () => [read()]);
  }

  /**
   * Writes multiple values, given as a `Map`, key-value pairs or entries. Returns one result per entry, in input order.
   *
   * If any write fails, rejects with a {@link QuorateError} that has all `results`. The other writes still apply.
   */
  putMany(entries: PutEntries<T>, options?: PutManyOptions & BatchOptions<false>): Promise<Stored[]>;
  /** With `returnErrors`, returns each error in the place of its result. */
  putMany(entries: PutEntries<T>, options: PutManyOptions & BatchOptions): Promise<Array<Stored | QuorateError>>;
  putMany(entries: PutEntries<T>, options?: PutManyOptions & BatchOptions): Promise<Array<Stored | QuorateError>> {
    const read = (): Put[] => {
      const ttlMs = milliseconds('ttlMs', options?.ttlMs) || this.defaults.ttlMs;
      const put = (key: Key, value: Input<T>, own?: Pick<PutOptions, 'context' | 'ttlMs'>): Put =>
        putOf(kept(textOf('key', key)), kept(this.format.encode('value', value)), own, own && 'ttlMs' in own ? 0 : ttlMs);
      return itemsOf<readonly [Key, Input<T>] | PutEntry<T>, Put>('entries', entries, (entry) => {
        if (Array.isArray(entry) && (entry.length <= 2 || !entry.slice(2).some(isPutOption))) {
          return put(entry[0], entry[1]);
        }
        if (typeof entry !== 'object' || entry === null || Array.isArray(entry)) {
          throw wrongType('entry', 'a [key, value] pair or a { key, value } object', entry);
        }
        const { key, value, ...rest } = entry as PutEntry<T>;
        names.PUT_ENTRY.check(rest);
        return put(key, value, rest);
      });
    };
    return ask(this, Opcode.PutMany, names.PUT_MANY_OPTIONS, options, many(options, readStored), () => [read()]);
  }

  /** Deletes multiple keys. Returns one result per key, in input order. Fails as `putMany` does. */
  deleteMany(keys: Iterable<Key | DeleteEntry>, options?: WriteOptions & BatchOptions<false>): Promise<Stored[]>;
  /** With `returnErrors`, returns each error in the place of its result. */
  deleteMany(keys: Iterable<Key | DeleteEntry>, options: WriteOptions & BatchOptions): Promise<Array<Stored | QuorateError>>;
  deleteMany(keys: Iterable<Key | DeleteEntry>, options?: WriteOptions & BatchOptions): Promise<Array<Stored | QuorateError>> {
    const read = (): Delete[] =>
      itemsOf('keys', keys, (entry) => {
        const isKey = typeof entry === 'string' || types.isUint8Array(entry);
        const { key, context } = deleteOf(isKey ? entry : entry?.key, isKey ? undefined : entry);
        if (!isKey) {
          names.checkDeleteEntry(entry);
        }
        return { key: kept(key), context };
      });
    return ask(this, Opcode.DeleteMany, names.BATCH_OPTIONS, options, many(options, readStored), () => [read()]);
  }

  /**
   * Performs a read-modify-write: reads the key, passes its values to `merge`, and replaces them with the result.
   *
   * `merge` returns the new value, `DELETE` or `UNCHANGED`. If another client writes in between, nothing is stored, and
   * `merge` is called again with the new values. A client serializes its own updates to the same key.
   *
   * Outside strong buckets, each update applies exactly once while one node coordinates the key. During a failover or a
   * partition, concurrent results become siblings, of which an `lww` bucket shows the latest.
   *
   * The new value expires after `ttlMs` if given, and otherwise inherits the expiry time of the values it replaces.
   */
  async update(key: Key, merge: Merge<T>, options?: UpdateOptions): Promise<Updated<T>> {
    if (typeof merge !== 'function') {
      throw wrongType('merge', 'a function', merge);
    }
    names.CHANGE_OPTIONS.check(options);
    const { bridge, defaults, format } = this;
    const { native, request } = bridge;
    const [settings, signal, text] = [settingsOf(defaults, options), options?.signal, textOf('key', key)];
    const ttlMs = milliseconds('ttlMs', options?.ttlMs) || settings.ttlMs;
    request.begin(Opcode.Update, settings, [text, ttlMs]);
    const update = native.update(request.single());
    const decode = (bytes: Buffer): T => format.decode(text, bytes);
    try {
      for (;;) {
        const values = await bridge.call(readValues, signal, (...call) => native.updateRead(...call, update));
        const result = await inTime(merge(values.map(decode)), update, signal);
        const isValue = result !== DELETE && result !== UNCHANGED;
        const merged = isValue ? format.encodeOver(result, values) : null;
        const write = (slot: number, generation: number, withdrawable: boolean): void => {
          native.updateWrite(slot, generation, withdrawable, update, merged, result === DELETE);
        };
        const updated = await bridge.call(readUpdated(decode), signal, write);
        if (updated !== undefined) {
          return updated;
        }
      }
    } finally {
      update.end();
    }
  }

  /**
   * Atomically adds `by` to a counter and returns the new value. Requires a strong bucket.
   *
   * A missing key counts as 0. The counter is stored as decimal text, so `put` can set it and `get` can read it. If the
   * result would exceed `Number.MAX_SAFE_INTEGER`, the call fails with `InvalidRequestError` and writes nothing. Pass a
   * `bigint` for larger counters.
   *
   * `ttlMs` applies only if this call creates the key. Without it the counter keeps its expiry time, unless the bucket
   * has a default `ttlMs`, which every increment resets.
   */
  increment(key: Key, by?: number, options?: IncrementOptions): Promise<number>;
  /** Adds a `bigint` and returns a `bigint`. The result is exact within the signed 64-bit range. */
  increment(key: Key, by: bigint, options?: IncrementOptions): Promise<bigint>;
  // Repeated, because an argument of type `any` selects the first signature, while `ReturnType` and callbacks use the last.
  increment(key: Key, by?: number, options?: IncrementOptions): Promise<number>;
  increment(key: Key, by: number | bigint = 1, options?: IncrementOptions): Promise<number | bigint> {
    const isBig = typeof by === 'bigint';
    const readSum = (reply: Reply): number | bigint => (isBig ? BigInt : Number)(String(readValues(reply)[0]));
    return ask(this, Opcode.Increment, names.INCREMENT_OPTIONS, options, readSum, () => {
      const amount = integer('by', by);
      const [minimum, maximum] = [bound('minimum', options?.minimum), bound('maximum', options?.maximum)];
      const ttlMs = milliseconds('ttlMs', options?.ttlMs);
      return [textOf('key', key), amount, minimum, maximum, ttlMs, this.defaults.ttlMs, !isBig, idempotencyKeyOf(options)];
    });
  }

  /**
   * Writes a value if the current value equals `expected`, and fails with `ConflictError` otherwise.
   *
   * Requires a strong bucket. To write only if the key has no value, use `put` with `Context.ABSENT`. To compare
   * versions instead of values, which also detects a value that was changed and changed back, use `put` with the
   * context of a read.
   */
  compareAndSet(key: Key, expected: Input<T>, value: Input<T>, options?: CompareAndSetOptions): Promise<Stored> {
    const { format, defaults } = this;
    const read = (): [Put, Value] => [
      putOf(key, kept(format.encode('value', value)), options, defaults.ttlMs),
      format.encode('expected', expected),
    ];
    return ask(this, Opcode.CompareAndSet, names.CHANGE_OPTIONS, options, readStored, read);
  }

  /**
   * Acquires an exclusive lock on a key, held until it is released or `ttlMs` has passed. Requires a strong bucket.
   * Fails with `ConflictError` if the lock is still held after `waitMs`.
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
      throw wrongType('ttlMs', 'a positive number of milliseconds', ttl);
    }
    const put = putOf(kept(textOf('key', key)), kept(textOf('holder', holder)), undefined, ttlMs);
    const settings = settingsOf(this.defaults, { timeoutMs });
    if (signal !== undefined) {
      checkedSignal(signal).throwIfAborted();
    }
    const { native, request } = this.bridge;
    request.begin(Opcode.Lock, settings, [put, waitMs, autoRenew]);
    return acquire(this.bridge, native.lock(request.single()), put.key, autoRenew, signal);
  }

  /** Returns a handle to the counter at `key`. Counters, sets and maps need a bucket with siblings, which is the default. */
  counter(key: Key, options?: HandleOptions): Counter;
  // The last signature has no options, so that `keys.map(bucket.counter, bucket)` compiles. So too for `map` and `group`.
  counter(key: Key): Counter;
  counter(key: Key, options?: HandleOptions): Counter {
    return new Counter(new TypedKey(this.scopeWith(names.HANDLE_OPTIONS, options), key, 'Counter'));
  }

  /** Returns a handle to the set at `key`. To write a value, use `put`. */
  set(key: Key): ReplicatedSet {
    // Other stores write with `set(key, value)`, which must not appear to succeed.
    if (arguments.length > 1) {
      throw new TypeError('set(key) returns a handle to a set and takes no value; to write a value, use put(key, value)');
    }
    return new ReplicatedSet(new TypedKey(this, key, 'Set'));
  }

  /** Returns a handle to the map at `key`. */
  map<V = Json>(key: Key, options?: HandleOptions): ReplicatedMap<V>;
  map<V = Json>(key: Key): ReplicatedMap<V>;
  map<V = Json>(key: Key, options?: HandleOptions): ReplicatedMap<V> {
    return new ReplicatedMap(new TypedKey(this.scopeWith(names.HANDLE_OPTIONS, options), key, 'Map'));
  }

  /** @internal */
  protected scopeWith(known: names.OptionNames, options: HandleOptions | undefined): Scope {
    // A number is the index that `keys.map(...)` passes.
    if (options === undefined || options === null || typeof options === 'number') {
      return this;
    }
    known.check(options);
    const { ttlMs, trace, maxStalenessMs } = defaultsOf(this.format.bucket, options);
    const defaults = {
      ...settingsOf(this.defaults, options),
      ttlMs: ttlMs || this.defaults.ttlMs,
      trace: trace ?? this.defaults.trace,
      maxStalenessMs: maxStalenessMs || this.defaults.maxStalenessMs,
    };
    return { bridge: this.bridge, defaults, format: this.format };
  }

  /** Watches the plain keys of a bucket, or the items of a group, starting now or from a resume token. */
  watch(options?: WatchOptions): Watch<T> {
    names.WATCH_OPTIONS.check(options);
    return this.watchFor(options, false);
  }

  /** @internal */
  protected watchFor(options: WatchOptions | undefined, allBuckets: boolean): Watch<T> {
    const { bridge, format } = this;
    const { prefix = '', since = '', resync = false, timeoutMs, signal } = options ?? {};
    const settings = settingsOf(this.defaults, { timeoutMs });
    const [keys, token] = [textOf('prefix', prefix), textOf('since', since)];
    const segment = segmentOf(options?.segment);
    bridge.request.begin(Opcode.Watch, settings, [keys, token, segment, resync, allBuckets]);
    return new Watch(openPages(bridge, format, signal, changeOf<T>), since);
  }

  /** Returns a key's partition and owners, and the nodes that would currently coordinate its requests. */
  explain(key: Key, options?: CallOptions): Promise<Explanation> {
    return ask(this, Opcode.Explain, names.CALL_OPTIONS, options, readExplanation, () => [textOf('key', key)]);
  }

  #get<U>(key: Key, options: GetOptions | undefined, read: Read<U>): Promise<U> {
    const renewMs = options?.renewMs;
    if (renewMs === undefined) {
      return ask(this, Opcode.Get, names.GET_OPTIONS, options, read, () => [textOf('key', key)]);
    }
    const wanted = (): [Key, number] => [textOf('key', key), milliseconds('renewMs', renewMs)];
    return ask(this, Opcode.GetAndRenew, names.GET_OPTIONS, options, read, wanted);
  }

  #found(reply: Reply, kind: Kind, key: Key): Found<T> | null {
    return kind === Kind.Found ? new Found(reply, this.bridge.nodeNames, this.format, key) : null;
  }
}

/** A namespace of keys, with default options for its calls. Handles are cheap to create with `client.bucket(name)`. */
export class Bucket<T = Buffer> extends Keyspace<T> {
  /** @internal */
  constructor(bridge: Bridge, name: string, options: BucketOptions<T> & { readonly codec?: Codec<T> | undefined }) {
    super(bridge, defaultsOf(name, options), formatOf(name, options));
  }

  get name(): string {
    return this.format.bucket;
  }

  [inspect.custom](): string {
    return `${this.constructor.name}(${inspect(this.name)})`;
  }

  /** Returns a handle to a group of this bucket. `options` override this handle's. A group does not have to be created. */
  group(name: Key, options?: BucketOptions<T> & GroupExpiry & { readonly codec?: undefined }): Group<T>;
  /** Returns a handle to a group with a codec of its own. It does not inherit the bucket's resolver. */
  group<U>(name: Key, options: BucketOptions<U> & GroupExpiry & { readonly codec: Codec<U> }): Group<U>;
  group(name: Key): Group<T>;
  group(name: Key, options?: BucketOptions<T> & GroupExpiry & { readonly codec?: Codec<T> | undefined }): Group<T> {
    const { defaults } = this.scopeWith(names.GROUP_HANDLE_OPTIONS, options);
    const { codec, resolver } = options?.codec ? options : this.format;
    const format = formatOf(this.name, { codec, resolver: options?.resolver ?? resolver });
    const group = Buffer.from(textOf('group', name));
    const expiresAt = options?.expiresAt ?? undefined;
    if (expiresAt !== undefined && options?.ttlMs !== undefined) {
      throw new TypeError('pass ttlMs or expiresAt, not both');
    }
    const expiry = expiresAt === undefined ? {} : { expiresAt: unixTime('expiresAt', expiresAt), ttlMs: 0 };
    return new Group(this.bridge, { ...defaults, ...expiry, group }, format.in(this.name, group));
  }

  /** Returns a handle to one of the bucket's `indexes`; see `ensureBucket`. It also covers the items of groups. */
  index(name: string): Index<T> {
    return new Index(this, name);
  }

  /** Lists this bucket's indexes and group indexes by name, with the progress of their builds. */
  indexes(options?: WaitOptions): Promise<IndexInfo[]> {
    return ask(this, Opcode.Indexes, names.WAIT_OPTIONS, options, readIndexes, () => []);
  }

  /** Drops an index or a group index, and keeps the values. Needs the `owner` permission. */
  async dropIndex(name: string, options?: WaitOptions): Promise<void> {
    await ask(this, Opcode.DropIndex, names.WAIT_OPTIONS, options, readValues, () => [wellFormed('index', name)]);
  }

  /** Reads this bucket's change feed, including the items of its groups. Enable the feed with `ensureBucket`. */
  changes(options?: FeedOptions): Feed<T> {
    if (typeof options === 'string') {
      throw wrongType('options', 'an object such as { since: token }', options);
    }
    names.FEED_OPTIONS.check(options);
    const { since = '', existing = true, segment, timeoutMs, signal } = options ?? {};
    const settings = settingsOf(this.defaults, { timeoutMs });
    this.bridge.request.begin(Opcode.Feed, settings, [textOf('since', since), existing, segmentOf(segment)]);
    const pages = openPages(this.bridge, this.format, signal, (item) => new FeedEvent(item) as AnyFeedEvent<T>);
    return new Feed(pages, since);
  }

  /** Returns a handle to a ranking. It does not have to be created, and needs a bucket with siblings. */
  ranking(name: Key, options?: HandleOptions & GroupExpiry): Ranking;
  ranking(name: Key): Ranking;
  ranking(name: Key, options?: HandleOptions & GroupExpiry): Ranking {
    return new Ranking(this.group(name, options));
  }

  /** Iterates over this bucket's plain keys and their values, in no particular order. */
  scan(options: ScanOptions & { readonly values: true }): AsyncGenerator<ScannedValue<T> & ScanPosition, void, void>;
  /** Iterates over this bucket's plain keys, in no particular order: `for await (const { key } of bucket.scan())`. */
  scan(options?: ScanOptions): AsyncGenerator<Scanned<T> & ScanPosition, void, void>;
  scan(options?: ScanOptions): AsyncGenerator<Scanned<T> & ScanPosition, void, void> {
    return this.scanFor(options, false);
  }

  /** @internal */
  protected scanFor(options: ScanOptions | undefined, allBuckets: boolean): AsyncGenerator<Scanned<T> & ScanPosition, void, void> {
    names.SCAN_OPTIONS.check(options);
    const { native, request } = this.bridge;
    const [settings, signal, values] = [settingsOf(this.defaults, options), options?.signal, Boolean(options?.values)];
    const { prefix, after, limit } = rangeOf(options);
    const segment = segmentOf(options?.segment);
    request.begin(Opcode.Scan, settings, [prefix, after, limit, segment, values, allBuckets]);
    return this.#pages(native.scan(request.single()), signal);
  }

  async *#pages(scan: ReturnType<Bridge['native']['scan']>, signal?: AbortSignal): AsyncGenerator<Scanned<T> & ScanPosition, void, void> {
    const { bridge, format } = this;
    const read = (reply: Reply): Page<T> => readPage(reply, bridge, format);
    for (;;) {
      const { items } = await bridge.call(read, signal, (...call) => bridge.native.scanPage(...call, scan));
      if (items.length === 0) {
        return;
      }
      yield* items.map(withCursor);
    }
  }
}

/**
 * The items of a bucket that share a partition and can be listed in byte order, created by `bucket.group(name)`.
 *
 * The keys of its methods are sort keys. Items are separate from the bucket's plain keys, and have the bucket's
 * properties, permissions and limits.
 */
export class Group<T = Buffer> extends Keyspace<T> {
  /** The group's name. */
  get name(): Buffer {
    return Buffer.from(this.defaults.group!);
  }

  /** The name of the group's bucket. */
  get bucketName(): string {
    return this.format.bucket;
  }

  [inspect.custom](): string {
    return `Group(${inspect(this.bucketName)}, ${inspect(this.name.toString())})`;
  }

  /** Lists a page of items and their values, in the order of their sort keys. */
  list(options: ListOptions & { readonly values: true }): Promise<Page<T, ScannedValue<T>>>;
  /** Lists a page of items in the order of their sort keys: the first 100, unless the options say otherwise. */
  list(options?: ListOptions): Promise<Page<T>>;
  list(options?: ListOptions): Promise<Page<T>> {
    const [values, reverse] = [Boolean(options?.values), Boolean(options?.reverse)];
    return ask(this, Opcode.ListPage, names.LIST_OPTIONS, options, (reply) => readPage(reply, this.bridge, this.format), () => {
      const { prefix, after, limit } = rangeOf(options);
      return [prefix, textOf('start', options?.start ?? ''), textOf('end', options?.end ?? ''), after, limit, reverse, values];
    });
  }

  /** Iterates over the items of all pages of `list`, with their values. The timeout applies to each page. */
  iterate(options: IterateOptions & { readonly values: true }): AsyncGenerator<ScannedValue<T>, void, void>;
  /** Iterates over the items of all pages of `list`. The timeout applies to each page. */
  iterate(options?: IterateOptions): AsyncGenerator<Scanned<T>, void, void>;
  iterate(options?: IterateOptions): AsyncGenerator<Scanned<T>, void, void> {
    names.ITERATE_OPTIONS.check(options);
    const { pageSize: limit, ...range } = options ?? {};
    return itemsOfPages((after) => this.list({ ...range, limit, after }));
  }

  /** Returns a handle that queries this group's items with one of the bucket's `groupIndexes`. */
  index(name: string): Index<T> {
    return new Index(this, name);
  }

  /** Counts the items, at a cost in proportion to their number. The timeout applies to each page. */
  count(options?: ReadOptions): Promise<number> {
    return ask(this, Opcode.GroupCount, names.GROUP_OPTIONS, options, readCount, () => []);
  }

  /** Like `clear`, but keeps the `keepLast` items with the highest sort keys. Returns how many it deleted. */
  trim(options: TrimOptions): Promise<number> {
    const wanted = (): [number] => [itemCount('keepLast', options?.keepLast)];
    return ask(this, Opcode.GroupTrim, names.TRIM_OPTIONS, options, readCount, wanted);
  }

  /** Deletes all items, and returns their number. It is not atomic, and the timeout applies to each page. */
  clear(options?: WriteOptions): Promise<number> {
    return ask(this, Opcode.GroupClear, names.GROUP_OPTIONS, options, readCount, () => []);
  }
}

/** Whether a further element of a `[key, value]` pair is meant to change the put. */
function isPutOption(extra: unknown): boolean {
  return extra instanceof Context || (extra instanceof Object && ('context' in extra || 'ttlMs' in extra));
}

function readExists(reply: Reply): boolean {
  return reply.u8() !== 0;
}

/** Reads the results of a batch. If any is an error, throws the batch's error unless the caller has asked for them. */
function many<T>(
  options: BatchOptions | undefined,
  read: (reply: Reply, kind: Kind, bridge: Bridge, at: number) => T,
): Read<Array<T | QuorateError>> {
  const returnErrors = options?.returnErrors === true;
  return (reply, _kind, bridge) => {
    const [outcome, failure] = reply.part();
    const results = reply.list(reply.u32(), (at) => {
      const [kind, part] = reply.part();
      return kind === Kind.Failed ? part.error() : read(part, kind, bridge, at);
    });
    if (outcome === Kind.Failed && !returnErrors) {
      // Not enumerable, so that logging the error does not print the values.
      throw Object.defineProperty(failure.error(), 'results', { value: results, writable: true, configurable: true });
    }
    return results;
  };
}
