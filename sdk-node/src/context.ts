/**
 * The causal context of a read: an opaque token that names the versions that were read. Its text form is base64url, the same in
 * every language and in the command line.
 */

import { inspect, types } from 'node:util';

import { native, orThrow } from './native.js';

/** The contexts of reads that found no value. Their bytes can't tell: those stay the same when a value expires. */
const OF_ABSENT_KEYS = new WeakSet<Context>();

/**
 * A causal context: an opaque token that identifies the versions of a key that a read returned.
 *
 * Pass it to a put or delete to replace exactly those versions. A context is valid only for its own key; nodes reject
 * it for any other. It is immutable, and its text form is base64url in every client and in the CLI.
 */
export class Context {
  /** The empty context. A put with this context replaces nothing and adds a sibling. */
  static readonly EMPTY: Context = new Context(Buffer.alloc(0));

  /**
   * The context for put-if-absent: the put fails with `ConflictError` if the key has a value. Exactly one of several
   * concurrent writers succeeds. Requires a strong bucket.
   */
  static readonly ABSENT: Context = new Context(Buffer.of(0));

  // No `#bytes`: code that compares objects by their properties could not distinguish two contexts.
  private readonly bytes: Buffer;

  private constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  /** Restores a context from the output of {@link Context.toBytes}. Nodes validate it when it is used. */
  static fromBytes(bytes: Uint8Array): Context {
    if (!types.isUint8Array(bytes)) {
      throw new TypeError(`context: expected a Uint8Array, not ${inspect(bytes, { depth: 0 })}`);
    }
    orThrow(native.checkContext(bytes));
    return new Context(Buffer.from(bytes));
  }

  /** Restores a context from its text form. */
  static parse(text: string): Context {
    if (typeof text !== 'string') {
      throw new TypeError(`context: expected a string, not ${inspect(text, { depth: 0 })}`);
    }
    return new Context(orThrow(native.parseContext(text)));
  }

  /** Returns a copy of the context's bytes, for storage or transmission. */
  toBytes(): Buffer {
    return Buffer.from(this.bytes);
  }

  /** The text form. */
  toString(): string {
    return this.bytes.toString('base64url');
  }

  /** The text form, for JSON. */
  toJSON(): string {
    return this.toString();
  }

  /** Returns whether both contexts cover the same versions. */
  equals(other: Context): boolean {
    return this.bytes.equals(other.bytes);
  }

  /** Returns whether this is the empty context. */
  get isEmpty(): boolean {
    return this.bytes.length === 0;
  }

  [inspect.custom](): string {
    return `Context(${this.toString()})`;
  }

  /** The bytes without a copy, for requests. @internal */
  static bytesOf(context: Context): Buffer {
    return context.bytes;
  }

  /** Marks the context of a read that found no value. @internal */
  static ofAbsentKey(context: Context): Context {
    OF_ABSENT_KEYS.add(context);
    return context;
  }

  /** The context as a transaction's condition. @internal */
  static condition(context: Context): Context {
    return OF_ABSENT_KEYS.has(context) ? Context.ABSENT : context;
  }

  /** The context of a reply. @internal */
  static sealed(bytes: Buffer): Context {
    return new Context(bytes);
  }
}
