/**
 * Decodes the replies that `native/reply.rs` encoded. Numbers are little-endian. Large values are passed separately, in buffers of
 * their own.
 */

import { errorOfKind } from './kinds.js';
import { ConditionError, type QuorateError } from './errors.js';
import type { Kind } from './generated/codes.js';

/** Replaces an unknown node, or the length of missing text. */
const NONE = 0xffff_ffff;

/** Replaces the length of a value that is passed separately. */
const APART = 0xffff_ffff;

/** The separate values of nearly all replies. */
export const NOTHING_APART: readonly Buffer[] = [];

/** The bytes of the replies that were drained together. */
export interface Frame {
  readonly bytes: Buffer;
  readonly view: DataView;
}

/** A cursor over one reply. */
export class Reply {
  readonly #frame: Frame;
  readonly #start: number;
  readonly #apart: readonly Buffer[];
  #at: number;
  #apartAt = 0;

  constructor(frame: Frame, start: number, apart: readonly Buffer[]) {
    this.#frame = frame;
    this.#start = start;
    this.#at = start;
    this.#apart = apart;
  }

  /** The same cursor, back at the beginning. */
  rewound(): this {
    this.#at = this.#start;
    this.#apartAt = 0;
    return this;
  }

  /** Skips a part of this reply; returns its kind and a cursor over it. */
  part(): [Kind, Reply] {
    const [length, apart] = [this.u32(), this.u32()];
    const kind: Kind = this.u8();
    const values = apart === 0 ? NOTHING_APART : this.#apart.slice(this.#apartAt, this.#apartAt + apart);
    const part = new Reply(this.#frame, this.#at, values);
    this.#at += length;
    this.#apartAt += apart;
    return [kind, part];
  }

  u8(): number {
    return this.#frame.view.getUint8(this.#at++);
  }

  u16(): number {
    const number = this.#frame.view.getUint16(this.#at, true);
    this.#at += 2;
    return number;
  }

  u32(): number {
    const number = this.#frame.view.getUint32(this.#at, true);
    this.#at += 4;
    return number;
  }

  u64(): bigint {
    const number = this.#frame.view.getBigUint64(this.#at, true);
    this.#at += 8;
    return number;
  }

  f64(): number {
    const number = this.#frame.view.getFloat64(this.#at, true);
    this.#at += 8;
    return number;
  }

  /** The next `length` bytes, in memory shared by all replies that were drained together. */
  bytes(length: number): Buffer {
    const bytes = this.#frame.bytes.subarray(this.#at, this.#at + length);
    this.#at += length;
    return bytes;
  }

  /** The next value, from this reply or from the separate ones. */
  value(): Buffer {
    const length = this.u32();
    return length === APART ? this.#apart[this.#apartAt++]! : this.bytes(length);
  }

  /** The next value as UTF-8 text, without a buffer of its own. */
  valueText(): string {
    const length = this.u32();
    return length === APART ? this.#apart[this.#apartAt++]!.toString() : this.#utf8(length);
  }

  /** Skips what {@link Reply.value} would read. */
  skipValue(): void {
    const length = this.u32();
    if (length === APART) {
      this.#apartAt += 1;
    } else {
      this.#at += length;
    }
  }

  /** Skips so many bytes. */
  skip(bytes: number): void {
    this.#at += bytes;
  }

  /** Text that may be missing. */
  text(): string | undefined {
    const length = this.u32();
    return length === NONE ? undefined : this.#utf8(length);
  }

  /** So many items. */
  list<T>(count: number, read: (at: number) => T): T[] {
    const items = new Array<T>(count);
    for (let at = 0; at < count; at += 1) {
      items[at] = read(at);
    }
    return items;
  }

  /** An error with all of its details. */
  error(): QuorateError {
    const [kind, code, message] = [this.text() ?? '', this.text() ?? '', this.text() ?? ''];
    const flags = { retryable: this.u8() !== 0, maybeApplied: this.u8() !== 0 };
    const story = { attempts: this.u32(), elapsedMs: this.f64(), node: this.text() };
    const [need, got] = [this.u8(), this.u8()];
    const counts = need > 0 ? { need, got } : {};
    const details = { code, ...flags, ...story, ...counts };
    const index = this.u8() - 1;
    return index < 0 ? errorOfKind(kind, message, details) : new ConditionError(message, { ...details, index });
  }

  #utf8(length: number): string {
    const text = this.#frame.bytes.toString('utf8', this.#at, this.#at + length);
    this.#at += length;
    return text;
  }
}

/** Reads a reply that is a list of values. */
export function readValues(reply: Reply): Buffer[] {
  return reply.list(reply.u32(), () => reply.value());
}

/** Reads a reply that is a list of values, each of which is text. */
export function readTexts(reply: Reply): string[] {
  return reply.list(reply.u32(), () => reply.valueText());
}

/** Reads a reply that is one decimal number. */
export function readCount(reply: Reply): number {
  return Number(readTexts(reply)[0]);
}
