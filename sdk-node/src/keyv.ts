/**
 * A storage adapter for Keyv 5 and 6.
 *
 * ```ts
 * import Keyv from 'keyv';
 * import { KeyvQuorate } from 'quorate/keyv';
 *
 * const cache = new Keyv(new KeyvQuorate('quorate://127.0.0.1:7601'), { namespace: 'prices' });
 * ```
 */

import { EventEmitter } from 'node:events';

import { AdapterBucket, bucketInUrl } from './adapter-bucket.js';
import { type CallKind, CallOrder, type Gate, inBatches, type Turn } from './call-order.js';
import { Client } from './client.js';
import { QuorateError } from './errors.js';
import { isObject, Namespace, Validator } from './namespace.js';
import { wrongType } from './options.js';

/** A full cache skips every write, which must not flood the log. */
const WARNING_INTERVAL_MS = 60_000;

/** Options for {@link KeyvQuorate}. */
export interface KeyvQuorateOptions {
  /** The bucket to use, which is created and claimed. The default is the URL's bucket, or else `keyv`. */
  readonly bucket?: string | undefined;
  /** The bucket's conflict rule; `strong` by default. With another, the cache works in a cut-off region. */
  readonly conflictRule?: 'strong' | 'siblings' | 'last-writer-wins' | undefined;
  /** The bucket's quota on each node: bytes, or a size such as `'2GiB'`. */
  readonly maxBytes?: number | string | undefined;
  /** What the bucket does at its quota. With `maxBytes`, the default is `evict`. */
  readonly whenFull?: 'reject' | 'evict' | undefined;
  /** Whether a write that does not fit fails and keeps the old entry. By default, it is skipped: see `set`. */
  readonly strictWrites?: boolean | undefined;
  /** Whether text that is not a JSON object is a miss. Set it unless you have changed the format in which Keyv writes. */
  readonly requireJson?: boolean | undefined;
}

/** An entry for `setMany`. The TTL is in milliseconds. */
export interface KeyvQuorateEntry {
  readonly key: string;
  readonly value: string;
  readonly ttl?: number | undefined;
}

/**
 * Stores Keyv's entries in a bucket, and connects at the first call. Keys may have any length.
 *
 * Keyv sets the adapter's namespace, so each `Keyv` needs its own adapter. Adapters can share a client.
 */
export class KeyvQuorate extends EventEmitter {
  /** Keyv 5 offers `iterator` only for a fixed list of dialects, which it looks for in either property. */
  readonly opts = { dialect: 'etcd', url: 'etcd' };
  namespace: string | undefined = undefined;
  readonly #ownClient: Client | undefined;
  readonly #bucket: AdapterBucket;
  readonly #validator: Validator;
  readonly #strictWrites: boolean;
  readonly #order = new CallOrder();
  #nextWarningMs = 0;
  #servesKeyv5 = false;

  /** Takes a `quorate://` URL, or a client that the caller remains responsible for closing. */
  constructor(cluster: string | Client, options: KeyvQuorateOptions = {}) {
    super();
    const client = typeof cluster === 'string' ? Client.lazy(cluster) : cluster;
    if (!(client instanceof Client)) {
      throw wrongType('KeyvQuorate', 'a quorate:// URL or a Client', client);
    }
    this.#ownClient = client === cluster ? undefined : client;
    const { conflictRule, maxBytes, whenFull } = options;
    const name = options.bucket ?? bucketInUrl(client) ?? 'keyv';
    this.#bucket = new AdapterBucket(client, name, 'cache', { conflictRule, maxBytes, whenFull });
    this.#validator = new Validator(name, (text) => !options.requireJson || isObject(JSON.parse(text)));
    this.#strictWrites = options.strictWrites ?? false;
    // Keyv tells an adapter neither its version nor its options, but only Keyv 5 reads the dialect.
    // It is not enumerable, so that logging or copying the adapter does not count as a read.
    let { dialect } = this.opts;
    Object.defineProperty(this.opts, 'dialect', {
      enumerable: false,
      get: () => {
        this.#servesKeyv5 = true;
        return dialect;
      },
      set: (value: string) => {
        dialect = value;
      },
    });
  }

  // Keyv 6 detects an adapter's abilities by its methods being `async`, so all of them must be.

  async get(key: string): Promise<string | undefined> {
    try {
      return await this.#get(key);
    } catch (error) {
      // Keyv 5 turns a failed `get` into a miss without reporting it, but forwards its adapter's events.
      if (this.listenerCount('error') > 0) {
        this.emit('error', error);
      }
      throw error;
    }
  }

  async getMany(keys: string[]): Promise<Array<string | undefined>> {
    return inBatches(keys, (key, gate) => this.#get(key, gate));
  }

  async has(key: string): Promise<boolean> {
    return (await this.#get(key)) !== undefined;
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return inBatches(keys, async (key, gate) => (await this.#get(key, gate)) !== undefined);
  }

  /**
   * If the entry does not fit, returns `false`, and deletes the old one if that expires or the bucket evicts. With
   * `throwOnErrors`, Keyv 5 then throws.
   */
  async set(key: string, value: string, ttl?: number): Promise<boolean> {
    const refusal = await this.#store({ key, value, ttl });
    // Keyv 5 turns an error into `false` unless the caller asked for errors. Keyv 6 would throw it by default.
    if (refusal !== undefined && this.#servesKeyv5) {
      throw refusal;
    }
    return refusal === undefined;
  }

  /** Stores the entries, not atomically. If a key is repeated, its last entry wins. */
  async setMany(entries: KeyvQuorateEntry[]): Promise<boolean[]> {
    const latest = new Map(entries.map((entry) => [entry.key, entry]));
    const refusals = await inBatches([...latest.values()], (entry, gate) => this.#store(entry, gate));
    const stored = new Set([...latest.keys()].filter((_, index) => refusals[index] === undefined));
    return entries.map(({ key }) => stored.has(key));
  }

  /** Returns whether the key had a value. */
  async delete(key: string): Promise<boolean> {
    return this.#delete(key);
  }

  /** Returns whether each key had a value. Keyv 5 expects one result instead: whether all of them had. */
  async deleteMany(keys: string[]): Promise<boolean[] | boolean> {
    const distinct = [...new Set(keys)];
    const results = await inBatches(distinct, (key, gate) => this.#delete(key, gate));
    const deleted = new Set(distinct.filter((_, index) => results[index]));
    // A repeated key counts at its first place.
    return this.#servesKeyv5 ? results.every(Boolean) : keys.map((key) => deleted.delete(key));
  }

  /** Deletes the keys of this namespace. Like `iterator`, it scans the cluster. */
  async clear(): Promise<void> {
    await this.#keys.clearEntries();
  }

  /** Iterates over the keys and values of this namespace, in no particular order. */
  async *iterator(): AsyncGenerator<[key: string, value: string], void> {
    yield* this.#keys.entries();
  }

  /** Closes the client, if this adapter created it. */
  async disconnect(): Promise<void> {
    await this.#ownClient?.close();
  }

  #get(key: string, gate?: Gate): Promise<string | undefined> {
    return this.#inOrder(key, 'get', gate, (keys) => keys.get(key));
  }

  #delete(key: string, gate?: Gate): Promise<boolean> {
    return this.#inOrder(key, 'exclusive', gate, (keys) => keys.deleteIfPresent(key));
  }

  /** Returns the reason if the write was skipped. */
  #store({ key, value, ttl }: KeyvQuorateEntry, gate?: Gate): Promise<QuorateError | undefined> {
    const ttlMs = ttl === 0 || ttl === Infinity ? undefined : ttl;
    // A later put would overtake one that waits at a gate or turns into a delete.
    const kind = gate !== undefined || (ttlMs !== undefined && ttlMs <= 0) ? 'exclusive' : 'put';
    return this.#inOrder(key, kind, gate, async (keys, turn) => {
      const failure = await turn.failureOf(keys.put({ key, value, ttlMs }));
      if (failure === undefined) {
        return undefined;
      }
      const { error, isReplaced } = failure;
      if (
        this.#strictWrites ||
        !(error instanceof QuorateError && ['storage_full', 'too_large'].includes(error.code))
      ) {
        throw error;
      }
      if (performance.now() >= this.#nextWarningMs) {
        this.#nextWarningMs = performance.now() + WARNING_INTERVAL_MS;
        process.emitWarning(`the cache skipped a write: ${error.message}`, 'QuorateWarning');
      }
      if (!isReplaced) {
        await keys.discard(key);
      }
      return error;
    });
  }

  #inOrder<T>(key: string, kind: CallKind, gate: Gate, call: (keys: Namespace, turn: Turn) => Promise<T>): Promise<T> {
    const keys = this.#keys;
    return this.#order.run(`${this.namespace ?? ''}\0${key}`, kind, async (turn) => {
      await gate;
      return call(keys, turn);
    });
  }

  get #keys(): Namespace {
    return new Namespace(this.#bucket, this.namespace ?? '', this.#validator);
  }
}
