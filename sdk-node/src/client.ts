/**
 * The client: connects to a cluster, has the methods of the default bucket, makes other buckets, and emits events about the cluster.
 */

import { EventEmitter } from 'node:events';

import type { ConnectOptions } from '../native.js';

import { Bridge } from './bridge.js';
import { Bucket } from './bucket.js';
import { flag, text } from './client-options.js';
import type { Scanned } from './found.js';
import { Kind, Opcode } from './generated/codes.js';
import { nativeOptions } from './generated/options.js';
import { specsOf } from './indexes.js';
import { listen, unlisten } from './log.js';
import type { LogRecord } from './log.js';
import { orThrow } from './native.js';
import { wrongType } from './options.js';
import type {
  BucketOptions,
  CallOptions,
  ClientOptions,
  Codec,
  ConflictRule,
  EnsureBucketOptions,
  Level,
  ScanOptions,
  WaitOptions,
  WatchOptions,
} from './options.js';
import type { ScanPosition } from './page.js';
import { readValues } from './reply.js';
import { settingsOf } from './request.js';
import { Transaction, type TransactionOptions } from './transaction.js';
import { BUCKET_OPTIONS, CALL_OPTIONS, CLIENT_OPTIONS, ENSURE_BUCKET_OPTIONS, WAIT_OPTIONS, WATCH_OPTIONS } from './unknown-options.js';
import { readNode, readPings, readStats, readTopology } from './view.js';
import type { NodeEvent, Pings, Ring, Stats, TopologyEvent } from './view.js';
import type { Watch } from './watch.js';

/** The options of a client whose addresses come from a URL or from the environment. */
type Overrides = Omit<ClientOptions, 'endpoints'>;

/** The operations that take only a bucket and a timeout. */
type Management = Opcode.Ready | Opcode.Buckets | Opcode.EmptyBucket | Opcode.DropBucket;

/** Keeps options that have a codec from selecting the signature for bytes. */
type NoCodec = { readonly codec?: undefined };

/** A bucket with its properties, as returned by `buckets`. */
export interface BucketInfo {
  readonly name: string;
  /** What happens to concurrent writes. */
  readonly conflictRule: ConflictRule;
  /** The default consistency level. For a strong bucket, always `quorum`. */
  readonly level: Level;
  /** The number of replicas that a read waits for; 0 for the level's count. */
  readonly r: number;
  /** The number of replicas that a write waits for; 0 for the level's count. */
  readonly w: number;
  /** The quota on each node, if there is one. Only the bucket's owners see it. */
  readonly maxBytes?: number;
  /** Present if the bucket evicts entries at its quota. */
  readonly whenFull?: 'evict';
  /** Present if nodes compress the bucket's records. */
  readonly compression?: 'zstd';
}

/** The events that a client emits. */
export interface ClientEvents {
  /** The client switched to a new layout: nodes joined or left, or partitions changed owners. */
  topology: [TopologyEvent];
  /** The client established a connection to a node that it was not connected to. */
  nodeUp: [NodeEvent];
  /** A node became unreachable or stopped responding. The client reconnects in the background. */
  nodeDown: [NodeEvent];
  /** A log record from any client in the process. */
  log: [LogRecord];
}

/**
 * A client for one cluster. Its own methods use the bucket that its URL names, or else `default`; use
 * {@link Client.bucket} for others.
 *
 * The client discovers the cluster from any node's address, sends each call directly to an owner of its key, and
 * batches concurrent calls. An idle client does not keep the process alive, but a pending call does.
 */
export class Client extends Bucket {
  readonly #events = new EventEmitter();
  #closed: Promise<void> | undefined;

  private constructor(bridge: Bridge) {
    super(bridge, bridge.native.bucketName(), {});
    const events = this.#events;
    bridge.onEvent = (kind, reply) => {
      if (kind === Kind.Topology) {
        events.emit('topology', readTopology(reply));
      } else {
        events.emit(kind === Kind.NodeUp ? 'nodeUp' : 'nodeDown', readNode(reply));
      }
    };
  }

  /**
   * Connects to a cluster, given a URL, a comma-separated list of `host:port` seed addresses, or an options object.
   *
   * A URL is `quorate://[TOKEN@]HOST:PORT,HOST:PORT[/BUCKET][?level=quorum&timeout=500ms]`, or `quorates://` to require
   * TLS. Options override its settings.
   */
  static connect(settings: string | ClientOptions): Promise<Client>;
  static connect(url: string, options?: Overrides): Promise<Client>;
  static connect(settings: string | ClientOptions): Promise<Client>;
  static async connect(settings: string | ClientOptions, overrides?: Overrides): Promise<Client> {
    const options = optionsOf('connect', settings, overrides);
    return Client.#connect(nativeOptions(options), options.signal);
  }

  /**
   * Connects to the cluster that the environment names, like the `quorate` command: `QUORATE_URL`, or else
   * `QUORATE_ENDPOINTS`, or else `127.0.0.1:7601`. Credentials that the URL lacks come from `QUORATE_TOKEN`,
   * `QUORATE_TOKEN_FILE` and `QUORATE_TLS_*`. Options override all of them.
   */
  static async fromEnv(options?: Overrides): Promise<Client> {
    // Worker threads and test runners have a `process.env` of their own, which the addon can't see.
    const variables = Object.entries(process.env).filter(([name]) => name.startsWith('QUORATE_'));
    const environment = Object.fromEntries(variables.map(([name, value]) => [name, value ?? '']));
    return Client.#connect({ ...nativeOptions(optionsOf('fromEnv', '', options)), environment }, options?.signal);
  }

  /**
   * Returns a client that connects at its first call. Until then it does no I/O and starts no thread, so it can be
   * created at the top of a module. Throws only if the settings are malformed.
   *
   * If connecting fails, the waiting calls fail with its error, and the next call tries again.
   */
  static lazy(settings: string | ClientOptions, overrides?: Omit<Overrides, 'signal'>): Client {
    const bridge = new Bridge(nativeOptions(optionsOf('lazy', settings, overrides)));
    orThrow(bridge.native.lazy());
    return new Client(bridge);
  }

  static async #connect(options: ConnectOptions, signal: AbortSignal | undefined): Promise<Client> {
    const bridge = new Bridge(options);
    try {
      await bridge.call(() => {}, signal, (slot, generation) => bridge.native.connect(slot, generation));
    } catch (error) {
      bridge.native.abandon();
      throw error;
    }
    return new Client(bridge);
  }

  /** A level of at least `quorum` that does not lower the client's `each_quorum`. @internal */
  majorityLevel(): 'quorum' | 'each_quorum' {
    return this.bridge.native.defaultsToEachQuorum() ? 'each_quorum' : 'quorum';
  }

  /** Waits until a lazy client is connected. Other calls do this themselves. */
  async ready(options?: WaitOptions): Promise<void> {
    await this.#manage(Opcode.Ready, this.name, options);
  }

  /** Returns a handle to the named bucket, with default options for its calls. */
  bucket(name: string, options?: BucketOptions & NoCodec): Bucket;
  /** Returns a handle whose values pass through a codec. */
  bucket<T>(name: string, options: BucketOptions<T> & { readonly codec: Codec<T> }): Bucket<T>;
  // Repeated, because an argument of type `any` selects the first signature, while `ReturnType` and callbacks use the last.
  bucket(name: string, options?: BucketOptions): Bucket;
  bucket<T>(name: string, options: BucketOptions<T> = {}): Bucket<T> {
    BUCKET_OPTIONS.check(options);
    return new Bucket(this.bridge, name, options);
  }

  /**
   * Begins to build a transaction: changes of several keys in strong buckets that take effect together or not at all.
   *
   * ```ts
   * const order = db.transaction({ idempotencyKey: id }).put(orders, id, '2 teas', { ifAbsent: true });
   * await order.increment(stock, 'tea', -2, { minimum: 0 }).commit();
   * ```
   */
  transaction(options?: TransactionOptions): Transaction {
    return new Transaction(this, options);
  }

  /**
   * Creates a bucket unless it exists, and returns a handle. Any number of clients may call this concurrently, at every
   * start.
   *
   * Fails with `ConflictError` if the bucket has another `conflictRule` or `level`; only those that you set are compared.
   * A bucket that has keys but was never created has the default properties. Creating needs the `owner` permission.
   * So does changing `maxBytes`, `whenFull`, `compression`, `feed` or `deletionProtection`, which are applied to an existing bucket too.
   *
   * A bucket can't store the levels `each_quorum` and `atomic`: set them on the client. The call fails until every node has
   * confirmed a strong bucket.
   */
  ensureBucket(name: string, options?: EnsureBucketOptions & NoCodec): Promise<Bucket>;
  /** Creates a bucket unless it exists, and returns a handle whose values pass through a codec. */
  ensureBucket<T>(name: string, options: EnsureBucketOptions<T> & { readonly codec: Codec<T> }): Promise<Bucket<T>>;
  async ensureBucket<T>(name: string, options: EnsureBucketOptions<T> = {}): Promise<Bucket<T>> {
    ENSURE_BUCKET_OPTIONS.check(options);
    const bucket = new Bucket(this.bridge, name, options);
    const specs = specsOf(options, bucket.format.codec);
    const names = ['conflictRule', 'whenFull', 'compression', 'feed'] as const;
    const [rule, whenFull, compression, feed] = names.map((key) => (options[key] === undefined ? undefined : text(key, options[key])));
    const maxBytes = options.maxBytes === undefined ? undefined : String(options.maxBytes);
    flag('deletionProtection', options.deletionProtection);
    const protection = options.deletionProtection?.toString();
    // The handle's timeout is meant for single keys, and may be too short for a change of the ring.
    const settings = { ...settingsOf(bucket.defaults, undefined), timeoutMs: 0 };
    await this.bridge.ask(Opcode.EnsureBucket, settings, [rule, maxBytes, whenFull, compression, feed, protection, specs], readValues, options.signal);
    // The bucket has this level now. On the handle, it would turn off a client's `each_quorum`.
    return options.level === 'quorum' ? new Bucket(this.bridge, name, { ...options, level: undefined }) : bucket;
  }

  /** Lists the buckets that have properties of their own, evict or compress, by name. It reads no keys, so other buckets are not listed. */
  async buckets(options?: WaitOptions): Promise<BucketInfo[]> {
    const [json] = await this.#manage(Opcode.Buckets, this.name, options);
    type Listed = Omit<BucketInfo, 'conflictRule'> & { conflict_rule: ConflictRule; max_bytes?: number; when_full?: 'evict' };
    const listed: Listed[] = JSON.parse(String(json));
    return listed.map(({ name, conflict_rule: conflictRule, max_bytes: maxBytes, when_full: whenFull, ...rest }) => ({
      name,
      conflictRule,
      ...rest,
      ...(maxBytes !== undefined && { maxBytes }),
      ...(whenFull !== undefined && { whenFull }),
    }));
  }

  /**
   * Deletes all keys of a bucket and returns how many there were. It is safe to repeat, but not atomic: keys that are
   * written meanwhile may remain.
   */
  async emptyBucket(name: string, options?: WaitOptions): Promise<number> {
    const [keys] = await this.#manage(Opcode.EmptyBucket, name, options);
    return Number(String(keys));
  }

  /** Empties a bucket and resets its properties and storage options. A strong bucket stays strong. Needs the `owner` permission. */
  async dropBucket(name: string, options?: WaitOptions): Promise<void> {
    await this.#manage(Opcode.DropBucket, name, options);
  }

  /** Iterates over the keys of all buckets and the items of their groups, in no particular order. */
  scanAll(options?: ScanOptions): AsyncGenerator<Scanned & ScanPosition, void, void> {
    return this.scanFor(options, true);
  }

  /** Watches all buckets for changes, starting now or from a resume token. */
  watchAll(options?: WatchOptions): Watch {
    WATCH_OPTIONS.check(options);
    return this.watchFor(options, true);
  }

  /** The client's current ring layout. It has no nodes until a lazy client is connected; see {@link Client.ready}. */
  get ring(): Ring {
    return this.bridge.native.ring();
  }

  /** Returns the client's statistics and its view of each node. */
  async stats(options?: CallOptions): Promise<Stats> {
    CALL_OPTIONS.check(options);
    return this.bridge.ask(Opcode.Stats, settingsOf(this.defaults, options), [], readStats, options?.signal);
  }

  /** Measures the round-trip time to each node. */
  async ping(options?: CallOptions): Promise<Pings> {
    CALL_OPTIONS.check(options);
    return this.bridge.ask(Opcode.Ping, settingsOf(this.defaults, options), [], readPings, options?.signal);
  }

  /** Stops accepting calls, waits for pending ones to complete or time out, and closes the connections. Idempotent. */
  close(): Promise<void> {
    if (this.#closed === undefined) {
      const closed = this.bridge.ask(Opcode.Close, settingsOf(this.defaults, undefined), [], () => {});
      this.#closed = closed.finally(() => unlisten(this.#events));
    }
    return this.#closed;
  }

  /** Closes the client at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Adds a listener for an event. Listeners do not keep the process alive. */
  on<E extends keyof ClientEvents>(event: E, listener: (...details: ClientEvents[E]) => void): this {
    this.#events.on(event, listener as (...details: unknown[]) => void);
    this.#listened(event);
    return this;
  }

  /** Adds a listener that is called only once. */
  once<E extends keyof ClientEvents>(event: E, listener: (...details: ClientEvents[E]) => void): this {
    this.#events.once(event, listener as (...details: unknown[]) => void);
    this.#listened(event);
    return this;
  }

  /** Removes the listener. */
  off<E extends keyof ClientEvents>(event: E, listener: (...details: ClientEvents[E]) => void): this {
    this.#events.off(event, listener as (...details: unknown[]) => void);
    if (event === 'log' && this.#events.listenerCount('log') === 0) {
      unlisten(this.#events);
    }
    return this;
  }

  /** An alias of {@link Client.off}, required by `events.once(client, …)`. */
  removeListener<E extends keyof ClientEvents>(event: E, listener: (...details: ClientEvents[E]) => void): this {
    return this.off(event, listener);
  }

  /** The number of listeners. */
  listenerCount(event: keyof ClientEvents): number {
    return this.#events.listenerCount(event);
  }

  #manage(opcode: Management, name: string, options: WaitOptions | undefined): Promise<Buffer[]> {
    WAIT_OPTIONS.check(options);
    const { defaults } = new Bucket(this.bridge, name, { timeoutMs: options?.timeoutMs });
    return this.bridge.ask(opcode, settingsOf(defaults, undefined), [], readValues, options?.signal);
  }

  #listened(event: keyof ClientEvents): void {
    if (event === 'log' && this.#closed === undefined) {
      listen(this.#events);
    }
  }
}

function optionsOf(method: string, settings: string | ClientOptions, overrides: Overrides | undefined): ClientOptions {
  if (typeof settings === 'string') {
    // `urls.map(Client.connect)` passes an index.
    const options = typeof overrides === 'number' ? undefined : overrides;
    CLIENT_OPTIONS.check(options);
    return { ...options, endpoints: settings };
  }
  if (typeof settings !== 'object' || settings === null) {
    throw wrongType(method, "an address like '127.0.0.1:7601', or settings", settings);
  }
  CLIENT_OPTIONS.check(settings);
  return typeof overrides === 'object' ? { ...settings, ...optionsOf(method, '', overrides), endpoints: settings.endpoints } : settings;
}
