/** The storage that the framework adapters share: text values under keys of any length. */

import { createHash } from 'node:crypto';

import { type AdapterBucket, latest } from './adapter-bucket.js';
import type { Bucket } from './bucket.js';
import { BATCH_KEYS } from './call-order.js';
import * as codecs from './codecs.js';
import { ConflictError } from './errors.js';
import { wellFormed, wrongType } from './options.js';

/** The cluster's limit on the length of a key. */
const KEY_BYTES_MAX = 1024;

/** A longer namespace is replaced by its hash, to leave room for the keys. */
const NAMESPACE_LENGTH_MAX = 256;

/** How long a delete marker outlasts its value, which a cut-off region may renew. Few sessions live longer. */
const MARKER_MS = 31 * 24 * 60 * 60 * 1000;

/** A value to write. One with a TTL of zero or less deletes its key. */
export interface Entry {
  readonly key: string;
  readonly value: string;
  readonly ttlMs: number | undefined;
}

/** Decides which texts an adapter can decode, and warns about the first value that it cannot. */
export class Validator {
  #hasWarned = false;

  /** `accepts` may throw instead of returning false. */
  constructor(
    private readonly bucket: string,
    readonly accepts: (text: string) => boolean,
  ) {}

  /** The warning leaves out the key, which may be a session ID. */
  warn(): void {
    if (!this.#hasWarned) {
      this.#hasWarned = true;
      const outcome = 'such values are misses until they are replaced';
      process.emitWarning(`cannot decode a value in the bucket ${this.bucket}; ${outcome}`, 'QuorateWarning');
    }
  }
}

export function isObject(value: unknown): boolean {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

/**
 * The keys of one namespace, stored as `NAMESPACE/KEY`.
 *
 * A key that reaches the length limit is cut to exactly that length, and ends in its hash. Its value then starts with a
 * line that holds the whole key as JSON, for iteration.
 *
 * With `marksDeletes`, a delete writes an empty value, which hides its siblings. A plain delete would lose to them.
 */
export class Namespace {
  readonly #storage: AdapterBucket;
  readonly #prefix: string;
  readonly #validator: Validator;
  readonly #marksDeletes: boolean;

  constructor(storage: AdapterBucket, namespace: string, validator: Validator, marksDeletes = false) {
    const escaped = namespace.replace(/[%/]/g, encodeURIComponent);
    this.#storage = storage;
    this.#validator = validator;
    this.#marksDeletes = marksDeletes;
    this.#prefix = `${escaped.length > NAMESPACE_LENGTH_MAX ? sha256(namespace) : escaped}/`;
  }

  async get(key: string): Promise<string | undefined> {
    return (await this.getWithExpiry(key))?.value;
  }

  async getWithExpiry(key: string): Promise<{ value: string; expiresAt: Date | null } | undefined> {
    const bucket = await this.#bucket();
    const stored = this.#storedKey(key);
    const found = await bucket.get(stored);
    const entry = found && this.#decode(stored, found.value);
    return entry ? { value: entry[1], expiresAt: found.expiresAt } : undefined;
  }

  async put({ key, value, ttlMs }: Entry): Promise<void> {
    const bucket = await this.#bucket();
    if (ttlMs !== undefined && ttlMs <= 0) {
      await this.delete(key);
    } else {
      await bucket.put(this.#storedKey(key), this.#encode(key, value), { ttlMs });
    }
  }

  /** Changes a key's value and TTL, atomically in a strong bucket. Does nothing if the key has no value. */
  async replace(key: string, change: (value: string) => string, ttlMs: number): Promise<void> {
    const bucket = await this.#bucket();
    const stored = this.#storedKey(key);
    const absent = new Error('the key has no value');
    const merge = (values: readonly Buffer[]): string => {
      const entry = values.length > 0 && this.#decode(stored, latest(values));
      if (!entry) {
        throw absent;
      }
      return this.#encode(key, change(entry[1]));
    };
    await bucket.update(stored, merge, { ttlMs }).catch((error: unknown) => {
      if (error !== absent) {
        throw error;
      }
    });
  }

  /** Extends the TTL of a key that has a value. */
  async touch(key: string, ttlMs: number): Promise<void> {
    const bucket = await this.#bucket();
    await bucket.touch(this.#storedKey(key), ttlMs);
  }

  async delete(key: string): Promise<void> {
    const bucket = await this.#bucket();
    await (this.#marksDeletes ? markDeleted(bucket, this.#storedKey(key)) : bucket.delete(this.#storedKey(key)));
  }

  /** Deletes a key, and returns whether it had a value. In a strong bucket, one of concurrent calls gets `true`. */
  async deleteIfPresent(key: string): Promise<boolean> {
    const bucket = await this.#bucket();
    const stored = this.#storedKey(key);
    const found = await bucket.get(stored);
    if (found === null) {
      return false;
    }
    try {
      await bucket.delete(stored, { context: found.context });
    } catch (error) {
      if (!(error instanceof ConflictError)) {
        throw error;
      }
      if (!(await bucket.exists(stored))) {
        return false;
      }
      // The key was overwritten. Another conditional delete could lose to a busy writer every time.
      await bucket.delete(stored);
    }
    return true;
  }

  async *entries(): AsyncGenerator<[key: string, value: string], void> {
    const bucket = await this.#bucket();
    for await (const { key, found } of bucket.scan({ prefix: this.#prefix, values: true })) {
      const entry = found && this.#decode(key, found.value);
      if (entry) {
        yield entry;
      }
    }
  }

  async count(): Promise<number> {
    let count = 0;
    for await (const _ of this.entries()) {
      count += 1;
    }
    return count;
  }

  /** Deletes a cache's entries. */
  async clearEntries(): Promise<void> {
    await this.#storage.clear(this.#prefix);
  }

  /** Deletes the entry that a refused write should have replaced, if it expires or the bucket evicts. */
  async discard(key: string): Promise<void> {
    await this.#storage.discard(this.#prefix, this.#storedKey(key));
  }

  async clearSessions(): Promise<void> {
    const bucket = await this.#bucket();
    const batch: Buffer[] = [];
    const flush = async (): Promise<void> => {
      const keys = batch.splice(0);
      await (this.#marksDeletes ? Promise.all(keys.map((key) => markDeleted(bucket, key))) : bucket.deleteMany(keys));
    };
    for await (const { key } of bucket.scan({ prefix: this.#prefix })) {
      if (batch.push(key) === BATCH_KEYS) {
        await flush();
      }
    }
    await flush();
  }

  #bucket(): Promise<Bucket> {
    return this.#storage.open(this.#prefix);
  }

  #isMarker(value: Buffer): boolean {
    return this.#marksDeletes && value.length === 0;
  }

  #storedKey(key: string): Buffer {
    const whole = Buffer.from(wellFormed('key', this.#prefix + key));
    if (whole.length < KEY_BYTES_MAX) {
      return whole;
    }
    const hash = Buffer.from(sha256(key));
    return Buffer.concat([whole.subarray(0, KEY_BYTES_MAX - hash.length), hash]);
  }

  #encode(key: string, value: string): string {
    if (typeof value !== 'string') {
      throw wrongType('value', 'a string', value);
    }
    return Buffer.byteLength(this.#prefix + key) < KEY_BYTES_MAX ? value : `${JSON.stringify(key)}\n${value}`;
  }

  /** Returns `undefined` for a delete marker or an undecodable value. Counters, sets and maps are not UTF-8. */
  #decode(stored: Buffer, bytes: Buffer): [key: string, value: string] | undefined {
    if (this.#isMarker(bytes)) {
      return undefined;
    }
    try {
      const entry = this.#split(stored, codecs.text.decode(bytes));
      if (typeof entry[0] === 'string' && this.#validator.accepts(entry[1])) {
        return entry;
      }
    } catch {
      // Reported below.
    }
    this.#validator.warn();
    return undefined;
  }

  #split(stored: Buffer, text: string): [key: string, value: string] {
    if (stored.length < KEY_BYTES_MAX) {
      return [stored.toString().slice(this.#prefix.length), text];
    }
    const end = text.indexOf('\n');
    return [JSON.parse(text.slice(0, end)), text.slice(end + 1)];
  }
}

async function markDeleted(bucket: Bucket, key: Buffer): Promise<void> {
  const found = await bucket.get(key);
  if (found?.value.length !== 0) {
    const end = found?.expiresAt;
    await bucket.put(key, '', end ? { expiresAt: new Date(Number(end) + MARKER_MS) } : { ttlMs: MARKER_MS });
  }
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex');
}
