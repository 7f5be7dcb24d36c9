/**
 * Encodes requests for `native/request.rs`. A request is written into a buffer at once, so callers may change their arguments
 * afterwards; the requests of one turn of the event loop are submitted together. Numbers are little-endian.
 */

import { types } from 'node:util';

import { type Change, HeaderField, type Opcode, type Verb } from './generated/codes.js';
import { type Arguments, ENCODERS } from './generated/requests.js';
import { contextBytes, itemCount, levelNumber, milliseconds, replicas, wellFormed, wrongType } from './options.js';
import type { DeleteOptions, Key, PutOptions, ReadOptions, ScanOptions, Value, WriteOptions } from './options.js';
import { Session } from './session.js';

/** Replaces a context's length if there is no context. */
const NO_CONTEXT = 0xffff_ffff;

/** Enough for hundreds of small requests. */
const BUFFER_BYTES = 64 * 1024;

/** From this size on requests are submitted at once: the buffer would only grow. */
const FULL_BYTES = BUFFER_BYTES / 2;

/** Most bytes of UTF-8 for a UTF-16 unit. */
const UTF8_BYTES_PER_UNIT = 3;

/** The offsets of the fields of a request's header. The length, the call and whether it can be withdrawn are written last. */
const LENGTH_AT = 0;
const SLOT_AT = 4;
const GENERATION_AT = 8;
const WITHDRAWABLE_AT = 12;
const OPCODE_AT = 13;
const LEVEL_AT = 14;
const R_AT = 15;
const W_AT = 16;
const N_AT = 17;
const FLAGS_AT = 18;
const TIMEOUT_AT = 20;
const HEADER_BYTES = 28;

/** A bucket's name and the checked defaults of its calls. */
export interface Defaults {
  readonly name: Buffer;
  /** The group whose items its keys are. */
  readonly group: Buffer | undefined;
  /** When that group expires, in milliseconds since 1970. */
  readonly expiresAt?: number | undefined;
  readonly level: number;
  readonly r: number;
  readonly w: number;
  readonly timeoutMs: number;
  readonly ttlMs: number;
  /** The application's trace that its calls belong to. */
  readonly trace: Buffer | undefined;
  /** The session that its calls belong to. */
  readonly session: Session | undefined;
  /** How old the answers to its reads may be; 0 if they must be new. */
  readonly maxStalenessMs: number;
}

/** The settings of a call: its options, and its bucket's defaults for the rest. */
export interface Settings extends Defaults {
  readonly n?: number;
}

/** The part of the keys that a scan or a listing returns. */
export interface Range {
  readonly prefix: Key;
  readonly after: string;
  readonly limit: number | undefined;
}

/** A put, from the arguments of the application. */
export interface Put {
  readonly key: Key;
  readonly value: Value;
  readonly context: Buffer | undefined;
  readonly ttlMs: number;
}

/** A delete, from the arguments of the application. */
export interface Delete {
  readonly key: Key;
  readonly context: Buffer | undefined;
}

/** A change to a counter, set or map. */
export type Edit = readonly [change: Change, name?: string, argument?: string | bigint];

/** An action of a transaction. */
export interface Action {
  readonly bucket: Defaults;
  readonly key: Key;
  readonly context: Buffer | undefined;
  readonly ifAbsent: boolean;
  readonly ttlMs: number;
  readonly verb: Verb;
  /** Only a put has one. */
  readonly value?: Value;
  /** Only an increment has one. */
  readonly increment?: { readonly by: bigint; readonly bounds: readonly [minimum: bigint | undefined, maximum: bigint | undefined] };
}

// The following functions read the arguments of the application. They run before the request is started: an iterator or a getter may
// make calls itself, or abort others, and must not write into a request that is being written.

/** A call's settings. */
export function settingsOf(bucket: Defaults, options: (ReadOptions & WriteOptions) | undefined): Settings {
  if (options === undefined) {
    return bucket;
  }
  if (typeof options !== 'object' || options === null) {
    throw wrongType('options', 'an object', options);
  }
  // Ignoring a token would lose the session's guarantees. Other values may belong to a framework's own `session`.
  if (typeof options.session === 'string') {
    throw new TypeError('session: expected a Session, not a string; pass new Session(token)');
  }
  return {
    name: bucket.name,
    group: bucket.group,
    expiresAt: bucket.expiresAt,
    level: levelNumber(options.level) || bucket.level,
    r: replicas('r', options.r) || bucket.r,
    w: replicas('w', options.w) || bucket.w,
    n: replicas('n', options.n),
    timeoutMs: milliseconds('timeoutMs', options.timeoutMs) || bucket.timeoutMs,
    ttlMs: bucket.ttlMs,
    trace: bucket.trace,
    session: options.session instanceof Session ? options.session : bucket.session,
    maxStalenessMs: bucket.maxStalenessMs,
  };
}

/** A key or a value. Other typed arrays are refused, because their bytes depend on the machine. */
export function textOf(name: string, text: Key | Value): Key | Value {
  if (typeof text === 'string') {
    return wellFormed(name, text);
  }
  if (!types.isUint8Array(text)) {
    throw new TypeError(`${wrongType(name, 'a string or a Uint8Array', text).message}${remedyFor(text)}`);
  }
  if (text.length === 0 && isDetached(text)) {
    throw new TypeError(`${name}: its ArrayBuffer was transferred or shrunk, so its bytes are gone; pass a copy`);
  }
  return text;
}

function remedyFor(value: unknown): string {
  if (ArrayBuffer.isView(value)) {
    return '; for its raw memory, pass new Uint8Array(x.buffer, x.byteOffset, x.byteLength)';
  }
  return types.isAnyArrayBuffer(value) ? '; pass new Uint8Array(x)' : '';
}

/** Such an array looks empty, but its methods throw. */
function isDetached(bytes: Uint8Array): boolean {
  try {
    bytes.at(0);
    return false;
  } catch {
    return true;
  }
}

/** A put. */
export function putOf(key: Key, value: Value, options: Pick<PutOptions, 'context' | 'ttlMs'> | undefined, ttlMs: number): Put {
  return {
    key: textOf('key', key),
    value: textOf('value', value),
    context: contextBytes(options?.context),
    ttlMs: milliseconds('ttlMs', options?.ttlMs) || ttlMs,
  };
}

/** A delete. */
export function deleteOf(key: Key, options: Pick<DeleteOptions, 'context'> | undefined): Delete {
  return { key: textOf('key', key), context: contextBytes(options?.context) };
}

/** A range. */
export function rangeOf(options: Pick<ScanOptions, 'prefix' | 'after' | 'limit'> | undefined): Range {
  const [after, limit] = [options?.after ?? '', options?.limit ?? undefined];
  if (typeof after !== 'string') {
    throw wrongType('after', 'a token', after);
  }
  return { prefix: textOf('prefix', options?.prefix ?? ''), after, limit: limit === undefined ? limit : itemCount('limit', limit) };
}

/** The text form of a segment; the whole key space by default. */
export function segmentOf(segment: ScanOptions['segment']): string {
  const pair = segment ?? [0, 1];
  const [index, total] = Array.isArray(pair) && pair.length === 2 ? pair : [0, 0];
  if (!Number.isInteger(index) || !Number.isInteger(total) || index < 0 || index >= total || total >= 2 ** 32) {
    throw wrongType('segment', '[index, total] with an index from 0 to total - 1', segment);
  }
  return `${index}/${total}`;
}

/** The items of a batch. */
export function itemsOf<T, U>(name: string, items: Iterable<T>, read: (item: T) => U): U[] {
  // Text and bytes are iterable, too, but are not lists of items.
  if (typeof items === 'string' || types.isUint8Array(items) || typeof items?.[Symbol.iterator] !== 'function') {
    throw wrongType(name, 'an iterable', items);
  }
  // Several times as fast as `Array.from` with a function.
  const all: U[] = [];
  for (const item of items) {
    all.push(read(item));
  }
  return all;
}

/** A copy of bytes that may change while the rest of a batch is read: a generator may reuse its buffer. */
export function kept<T extends string | Uint8Array>(text: T): T | Buffer {
  return typeof text === 'string' ? text : Buffer.from(text);
}

/** Encodes requests, one after the other. */
export class RequestWriter {
  #buffer = Buffer.allocUnsafeSlow(BUFFER_BYTES);
  #view = viewOf(this.#buffer);
  /** The sessions of the requests: their numbers are valid as long as they are not garbage-collected. */
  readonly #sessions = new Set<Session>();
  /** The offset of the request that is being written; all before it are complete. */
  #start = 0;
  #at = 0;

  /** The buffer with the complete requests. */
  get buffer(): Buffer {
    return this.#buffer;
  }

  /** The length of the complete requests. */
  get length(): number {
    return this.#start;
  }

  /** Whether the requests should be submitted at once. */
  get isFull(): boolean {
    return this.#start >= FULL_BYTES;
  }

  /** Writes a request, replacing one that was not completed. */
  begin<O extends Opcode>(opcode: O, settings: Settings, args: Arguments[O]): void {
    const { level, r, w, n = 0, timeoutMs } = settings;
    const start = this.#start;
    this.#at = start;
    this.#reserve(HEADER_BYTES);
    const view = this.#view;
    view.setUint8(start + OPCODE_AT, opcode);
    view.setUint8(start + LEVEL_AT, level);
    view.setUint8(start + R_AT, r);
    view.setUint8(start + W_AT, w);
    view.setUint8(start + N_AT, n);
    view.setUint16(start + FLAGS_AT, fieldsOf(settings), true);
    view.setFloat64(start + TIMEOUT_AT, timeoutMs, true);
    this.#at = start + HEADER_BYTES;
    this.#target(settings);
    ENCODERS[opcode](this, args);
  }

  /** Completes the request with its call and whether that can be withdrawn. */
  complete(slot: number, generation: number, withdrawable: boolean): void {
    const [view, start] = [this.#view, this.#start];
    view.setUint32(start + LENGTH_AT, this.#at - start, true);
    view.setUint32(start + SLOT_AT, slot, true);
    view.setUint32(start + GENERATION_AT, generation, true);
    view.setUint8(start + WITHDRAWABLE_AT, withdrawable ? 1 : 0);
    this.#start = this.#at;
  }

  /** The request that is being written, to be submitted by itself; the next one replaces it. */
  single(): Uint8Array {
    this.#view.setUint32(this.#start + LENGTH_AT, this.#at - this.#start, true);
    return this.#buffer.subarray(this.#start, this.#at);
  }

  /** The calls whose requests are complete, by slot and generation. */
  calls(): Array<[slot: number, generation: number]> {
    const calls: Array<[number, number]> = [];
    for (let at = 0; at < this.#start; at += this.#view.getUint32(at + LENGTH_AT, true)) {
      calls.push([this.#view.getUint32(at + SLOT_AT, true), this.#view.getUint32(at + GENERATION_AT, true)]);
    }
    return calls;
  }

  /** Removes all requests, because they were submitted. */
  clear(): void {
    this.#start = 0;
    if (this.#sessions.size > 0) {
      this.#sessions.clear();
    }
    if (this.#buffer.length > BUFFER_BYTES) {
      this.#use(Buffer.allocUnsafeSlow(BUFFER_BYTES));
    }
  }

  /** Adds a key or a value. */
  text(text: Key | Value): void {
    if (typeof text === 'string') {
      this.#reserve(4 + text.length * UTF8_BYTES_PER_UNIT);
      const bytes = this.#buffer.write(text, this.#at + 4);
      this.#view.setUint32(this.#at, bytes, true);
      this.#at += 4 + bytes;
    } else {
      this.#bytes(text);
    }
  }

  /** Adds the items of a batch. */
  list<T>(items: readonly T[], add: (item: T) => void): void {
    this.#u32(items.length);
    items.forEach(add);
  }

  /** Adds a list of at most one item. */
  optional<T>(item: T | undefined, add: (item: T) => void): void {
    this.list(item === undefined ? [] : [item], add);
  }

  edit([change, name, argument]: Edit): void {
    this.count(change);
    if (name !== undefined) {
      this.text(name);
    }
    if (typeof argument === 'bigint') {
      this.integer(argument);
    } else if (argument !== undefined) {
      this.text(argument);
    }
  }

  /** Adds a put. */
  put({ key, value, context, ttlMs }: Put): void {
    this.text(key);
    this.text(value);
    this.#context(context);
    this.time(ttlMs);
  }

  /** Adds a time in milliseconds; 0 for none. */
  time(milliseconds: number): void {
    this.#reserve(8);
    this.#view.setFloat64(this.#at, milliseconds, true);
    this.#at += 8;
  }

  /** Adds a whole number of 64 bits. */
  integer(number: bigint): void {
    this.#reserve(8);
    this.#view.setBigInt64(this.#at, number, true);
    this.#at += 8;
  }

  /** Adds a whole number of 32 bits. */
  count(count: number): void {
    this.#u32(count);
  }

  /** Adds a delete. */
  delete({ key, context }: Delete): void {
    this.text(key);
    this.#context(context);
  }

  /** Adds an action of a transaction. */
  action({ bucket, key, context, ifAbsent, ttlMs, verb, value, increment }: Action): void {
    this.count(bucket.level);
    this.count(fieldsOf(bucket));
    this.#target(bucket);
    this.text(key);
    this.#context(context);
    this.count(ifAbsent ? 1 : 0);
    this.time(ttlMs);
    this.count(verb);
    if (value !== undefined) {
      this.text(value);
    }
    if (increment !== undefined) {
      this.integer(increment.by);
      for (const bound of increment.bounds) {
        this.optional(bound, (number) => this.integer(number));
      }
    }
  }

  /** Adds a bucket's name, and the fields that {@link fieldsOf} announces. */
  #target({ name, trace, session, maxStalenessMs, group, expiresAt }: Defaults): void {
    this.#bytes(name);
    if (trace !== undefined) {
      this.#bytes(trace);
    }
    if (session !== undefined) {
      this.#u32(session.native.number);
      this.#sessions.add(session);
    }
    if (maxStalenessMs > 0) {
      this.time(maxStalenessMs);
    }
    if (group !== undefined) {
      this.#bytes(group);
    }
    if (expiresAt !== undefined) {
      this.time(expiresAt);
    }
  }

  #context(context: Buffer | undefined): void {
    if (context === undefined) {
      this.#u32(NO_CONTEXT);
    } else {
      this.#bytes(context);
    }
  }

  #bytes(bytes: Uint8Array): void {
    this.#u32(bytes.length);
    this.#reserve(bytes.length);
    this.#buffer.set(bytes, this.#at);
    this.#at += bytes.length;
  }

  #u32(number: number): void {
    this.#reserve(4);
    this.#view.setUint32(this.#at, number, true);
    this.#at += 4;
  }

  #reserve(bytes: number): void {
    const needed = this.#at + bytes;
    if (needed > this.#buffer.length) {
      const grown = Buffer.allocUnsafeSlow(Math.max(needed, 2 * this.#buffer.length));
      this.#buffer.copy(grown, 0, 0, this.#at);
      this.#use(grown);
    }
  }

  #use(buffer: Buffer<ArrayBuffer>): void {
    this.#buffer = buffer;
    this.#view = viewOf(buffer);
  }
}

/** The flags of the optional fields that follow a bucket's name. */
function fieldsOf({ trace, session, maxStalenessMs, group, expiresAt }: Defaults): number {
  return (
    (trace === undefined ? 0 : HeaderField.Trace) |
    (session === undefined ? 0 : HeaderField.Session) |
    (maxStalenessMs === 0 ? 0 : HeaderField.MaxStaleness) |
    (group === undefined ? 0 : HeaderField.Group) |
    (expiresAt === undefined ? 0 : HeaderField.ExpiresAt)
  );
}

function viewOf(buffer: Buffer): DataView {
  return new DataView(buffer.buffer, buffer.byteOffset, buffer.byteLength);
}
