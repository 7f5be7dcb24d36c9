/**
 * The results of reads and writes. Each is a view over the bytes of its reply: parts that are not accessed are never converted into
 * objects. A few properties are set at once, so that `assert.deepEqual` and `expect().toEqual` can distinguish two results.
 */

import { inspect } from 'node:util';
import type { InspectOptions } from 'node:util';

import type { Bridge } from './bridge.js';
import * as codecs from './codecs.js';
import { type Content, contentOf } from './content.js';
import { Context } from './context.js';
import { toBuffer } from './format.js';
import type { Format } from './format.js';
import type { Json, JsonOptions } from './json.js';
import type { Key } from './options.js';
import type { Kind } from './generated/codes.js';
import type { Reply } from './reply.js';

/** Bytes of a sibling after its value: length, clock, hash, expiry. */
const SIBLING_REST_BYTES = 4 + 8 + 16 + 8;

/** Bits of a clock that are a counter within a millisecond. */
const CLOCK_COUNTER_BITS = 16n;

/** Returns the name of a node by its node index, and has the name of their region. */
export type NodeNames = ((position: number) => string) & { readonly region: string | null };

/** Lists the nodes that contributed to a response and, for a write, how many made it durable. */
export interface Receipt {
  /** The names of the nodes whose responses were counted. */
  readonly answered: readonly string[];
  /** The epoch of the layout under which the responses were counted. */
  readonly epoch: bigint;
  /** The number of responses required. */
  readonly need: number;
  /** For a write, the number of nodes that had it on disk when it was acknowledged. */
  readonly durable: number;
  /** The number of nodes in `answered` that were fallbacks for unreachable owners. */
  readonly standIns: number;
  /** For a read, whether it triggered read repair. */
  readonly repaired: boolean;
  /** The number of owners of the key. */
  readonly replicas: number;
  /** The region that served the client when the response arrived. Absent if the cluster has no regions. */
  readonly region?: string;
}

/** One of the concurrent versions of a key. */
export class Sibling {
  /** The stored bytes, whatever the bucket's codec. Empty if values were not requested. */
  readonly value: Buffer;
  /** The length of the value in bytes, even if values were not requested. */
  readonly valueBytes: number;
  /** The write's hybrid logical clock timestamp: Unix milliseconds in the upper 48 bits, a counter in the lower 16. */
  readonly clock: bigint;
  /** The XXH3-128 hash of the value, as 32 hexadecimal digits. */
  readonly hash: string;
  /** The clock timestamp at which the value expires, or 0 if it has no TTL. */
  readonly expires: bigint;

  /** @internal */
  constructor(reply: Reply) {
    this.value = reply.value();
    this.valueBytes = reply.u32();
    this.clock = reply.u64();
    this.hash = reply.bytes(16).toString('hex');
    this.expires = reply.u64();
  }

  /** The time of the write, according to its coordinator's clock. */
  get writtenAt(): Date {
    return dateOf(this.clock);
  }

  /** The expiry time according to the nodes' clocks, or `null` if the value has no TTL. */
  get expiresAt(): Date | null {
    return this.expires === 0n ? null : dateOf(this.expires);
  }
}

/**
 * The live values of a key.
 *
 * Small values share a buffer with others from the same batch (64 KiB, or the size of the batch). If you keep one for a
 * long time, copy it with `Buffer.from(found.value)`.
 *
 * With a codec, `value` and `values` are decoded on first access, and throw `DecodeError` if that fails. `context`
 * and `siblings` still work then, so the value can be inspected and replaced.
 */
export class Found<T = Buffer> {
  /** Shared by all results, because each new getter would give its object a hidden class of its own. */
  static readonly #DECODED_VALUES: PropertyDescriptor = {
    get(this: Found<unknown>): readonly unknown[] {
      return this.#decoded();
    },
    enumerable: true,
  };

  /** All concurrent values, oldest first. There is always at least one. */
  declare readonly values: readonly T[];
  readonly #stored: readonly Buffer[];
  readonly #reply: Reply;
  readonly #names: NodeNames;
  readonly #format: Format<T>;
  readonly #key: Key;
  #value: T | undefined;
  #values: readonly T[] | undefined;
  #siblings: readonly Sibling[] | undefined;
  #context: Context | undefined;
  #receipt: Receipt | undefined;

  /** @internal */
  constructor(reply: Reply, names: NodeNames, format: Format<T>, key: Key) {
    this.#reply = reply;
    this.#names = names;
    this.#format = format;
    this.#key = key;
    const count = reply.rewound().u32();
    this.#stored = count === 1 ? [reply.value()] : valuesOf(reply, count);
    if (format.codec === undefined) {
      this.values = this.#stored as readonly T[];
    } else {
      Object.defineProperty(this, 'values', Found.#DECODED_VALUES);
    }
  }

  /** The value. Siblings are merged by the bucket's resolver; without one, this throws `SiblingsError`. */
  get value(): T {
    return (this.#value ??= this.isConflict ? this.#format.resolve(this.#key, this.#stored) : this.values[0]!);
  }

  /** Returns the value as text. Throws `DecodeError` unless it is UTF-8, and like `value` if there are siblings. */
  text(): string {
    return this.#format.decodeWith(this.#key, this.#bytes(), codecs.text.decode);
  }

  /** Parses the value as JSON, without checking that it is a `U`. Throws like {@link Found.text}. */
  json<U = Json>(options?: JsonOptions): U {
    return this.#format.decodeWith(this.#key, this.#bytes(), codecs.json<U>(undefined, options).decode);
  }

  /** The content of a counter, set or map, whatever the bucket's codec. `undefined` for any other value. */
  get content(): Content | undefined {
    return contentOf(this.#stored);
  }

  /** All concurrent versions, oldest first. There is always at least one. */
  get siblings(): readonly Sibling[] {
    if (this.#siblings === undefined) {
      const reply = this.#reply.rewound();
      this.#siblings = Object.freeze(reply.list(reply.u32(), () => new Sibling(reply)));
    }
    return this.#siblings;
  }

  /** Whether the key has more than one concurrent value. */
  get isConflict(): boolean {
    return this.#stored.length > 1;
  }

  /** The latest expiry time among the values, according to the nodes' clocks. `null` if any value has no TTL. */
  get expiresAt(): Date | null {
    const clocks = this.siblings.map((sibling) => sibling.expires);
    return clocks.includes(0n) ? null : dateOf(clocks.reduce((one, other) => (one > other ? one : other)));
  }

  /** The context covering every version that the read saw. A put or delete with it replaces exactly those versions. */
  get context(): Context {
    return (this.#context ??= readContext(this.#afterSiblings()));
  }

  /** The receipt, which lists the nodes that responded. */
  get receipt(): Receipt {
    if (this.#receipt === undefined) {
      const reply = this.#afterSiblings();
      reply.skipValue();
      this.#receipt = readReceipt(reply, this.#names);
    }
    return this.#receipt;
  }

  [inspect.custom](_depth: number, options: InspectOptions): string {
    const { siblings, context, receipt } = this;
    return shown('Found', { siblings, context, receipt }, options);
  }

  #decoded(): readonly T[] {
    return (this.#values ??= this.#stored.map((bytes) => this.#format.decode(this.#key, bytes)));
  }

  #bytes(): Buffer {
    return this.isConflict ? toBuffer('value', this.#format.encode('value', this.value)) : this.#stored[0]!;
  }

  #afterSiblings(): Reply {
    const reply = this.#reply.rewound();
    for (let left = reply.u32(); left > 0; left -= 1) {
      reply.skipValue();
      reply.skip(SIBLING_REST_BYTES);
    }
    return reply;
  }
}

/** The result of reading a key that has no live value. */
export class Absent {
  /** The context covering any tombstones that the read saw. A put with this context replaces exactly those. */
  readonly context: Context;
  readonly #reply: Reply;
  readonly #names: NodeNames;

  /** @internal */
  constructor(reply: Reply, names: NodeNames) {
    this.#reply = reply;
    this.#names = names;
    this.context = Context.ofAbsentKey(readContext(reply.rewound()));
  }

  /** The receipt, which lists the nodes that responded. */
  get receipt(): Receipt {
    const reply = this.#reply.rewound();
    reply.skipValue();
    return readReceipt(reply, this.#names);
  }

  [inspect.custom](_depth: number, options: InspectOptions): string {
    const { context, receipt } = this;
    return shown('Absent', { context, receipt }, options);
  }
}

/** The result of a put or a delete. */
export class Stored {
  /** The number of live versions of the key after this write. */
  readonly siblings: number;
  /** The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch. */
  readonly clock: bigint;
  readonly #reply: Reply;
  readonly #names: NodeNames;

  /** @internal */
  constructor(reply: Reply, names: NodeNames) {
    this.#reply = reply;
    this.#names = names;
    this.siblings = reply.rewound().u16();
    this.clock = reply.u64();
  }

  /**
   * The context after this write, or `null` if the key has siblings. In that case, read the key before writing again.
   */
  get context(): Context | null {
    const reply = this.#reply.rewound();
    reply.skip(2 + 8);
    return reply.u8() === 0 ? null : readContext(reply);
  }

  /** The receipt, which lists the nodes on which the write is durable. */
  get receipt(): Receipt {
    const reply = this.#reply.rewound();
    reply.skip(2 + 8 + 1);
    reply.skipValue();
    return readReceipt(reply, this.#names);
  }

  [inspect.custom](_depth: number, options: InspectOptions): string {
    const { siblings, clock, context, receipt } = this;
    return shown('Stored', { siblings, clock, context, receipt }, options);
  }

  /** Returns a JSON-safe form. The clock is a string, because it does not fit in a JSON number. */
  toJSON(): { siblings: number; clock: string; context: Context | null } {
    return { siblings: this.siblings, clock: String(this.clock), context: this.context };
  }
}

/** A key returned by a scan, or an item of a group's page. */
export interface Scanned<T = Buffer> {
  readonly bucket: string;
  /** The group, if the key is an item of one. `key` is then its sort key. */
  readonly group?: Buffer;
  readonly key: Buffer;
  /** The number of live versions. */
  readonly siblings: number;
  /** The total size of the live values, in bytes. */
  readonly valueBytes: number;
  /** The values, if the scan requested them. */
  readonly found: Found<T> | undefined;
  /** The same as `found?.content`. */
  readonly content?: Content | undefined;
}

/** @internal */
export function readStored(reply: Reply, _kind: Kind, bridge: Bridge): Stored {
  return new Stored(reply, bridge.nodeNames);
}

function valuesOf(reply: Reply, count: number): Buffer[] {
  return reply.list(count, () => {
    const value = reply.value();
    reply.skip(SIBLING_REST_BYTES);
    return value;
  });
}

function dateOf(clock: bigint): Date {
  return new Date(Number(clock >> CLOCK_COUNTER_BITS));
}

/** A context is often kept for long, so it is copied out of the reply. */
function readContext(reply: Reply): Context {
  return Context.sealed(Buffer.from(reply.value()));
}

function readReceipt(reply: Reply, names: NodeNames): Receipt {
  const epoch = reply.u64();
  const [need, durable, standIns, repaired, replicas] = [reply.u8(), reply.u8(), reply.u8(), reply.u8() !== 0, reply.u8()];
  const answered = reply.list(reply.u16(), () => names(reply.u16()));
  return { answered, epoch, need, durable, standIns, repaired, replicas, ...(names.region === null ? {} : { region: names.region }) };
}

/** The output of `console.log` for an object whose properties are read from bytes. */
function shown(name: string, properties: object, options: InspectOptions): string {
  return `${name} ${inspect(properties, options)}`;
}
