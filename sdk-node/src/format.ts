/** Applies a bucket's codec and resolver, and names the key in the error if a value can't be decoded. */

import { inspect, types } from 'node:util';

import { DecodeError, SiblingsError } from './errors.js';
import { ErrorCode } from './generated/codes.js';
import { native } from './native.js';
import type { Codec, Input, Key, Resolver, Value } from './options.js';
import { textOf } from './request.js';

/** How the values of a bucket or group are written and read. Without a codec, `T` is `Buffer`. */
export class Format<T> {
  constructor(
    readonly bucket: string,
    readonly group: Buffer | undefined,
    readonly codec: Codec<T> | undefined,
    readonly resolver: Resolver<T> | undefined,
  ) {}

  /** The same format for the keys of another bucket or group. */
  in(bucket: string, group: Buffer | undefined): Format<T> {
    return bucket === this.bucket && group === this.group ? this : new Format(bucket, group, this.codec, this.resolver);
  }

  encode(name: string, value: Input<T>): Value {
    const { codec } = this;
    return codec === undefined ? textOf(name, value as Value) : textOf('the encoded value', codec.encode(value as T));
  }

  /** Encodes the result of an update that has read `stored`, keeping the fields that the codec does not know. */
  encodeOver(value: Input<T>, stored: Buffer[]): Buffer {
    const { codec } = this;
    const result = toBuffer('the merged value', this.encode('the merged value', value));
    if (codec === undefined) {
      return result;
    }
    const merged = native.keepUnknownFields(result, stored, (bytes) => {
      try {
        return toBuffer('the encoded value', codec.encode(codec.decode(bytes)));
      } catch (cause) {
        return `the codec cannot read a value and write it back, so the update's result was not sent: ${reasonOf(cause)}`;
      }
    });
    if (typeof merged === 'string') {
      throw new TypeError(merged);
    }
    return merged;
  }

  decode(key: Key, bytes: Buffer): T {
    const { codec } = this;
    return codec === undefined ? (bytes as T) : this.decodeWith(key, bytes, (data) => codec.decode(data));
  }

  /** Turns whatever `decode` throws into a {@link DecodeError}. */
  decodeWith<U>(key: Key, bytes: Buffer, decode: (bytes: Buffer) => U): U {
    try {
      return decode(bytes);
    } catch (cause) {
      throw this.undecodable(key, bytes, cause);
    }
  }

  /** The error for a stored value that could not be decoded. */
  undecodable(key: Key, value: Value, cause: unknown): DecodeError {
    const { bucket, group } = this;
    const place = `${group === undefined ? '' : `group ${quoted(group)} of `}bucket ${bucket}`;
    const message = `the value of key ${quoted(key)} in ${place} cannot be decoded: ${reasonOf(cause)}`;
    const stored = { bucket, group, key: Buffer.from(key), bytes: Buffer.from(value) };
    return new DecodeError(message, { code: ErrorCode.Decode, ...stored, cause });
  }

  /** Merges concurrent values into one. */
  resolve(key: Key, siblings: readonly Buffer[]): T {
    const { codec, resolver } = this;
    if (resolver === undefined) {
      const advice = 'merge `siblings` and put with the `context`, or use `update`';
      throw new SiblingsError(`siblings: ${siblings.length} concurrent values; ${advice}`, {
        code: ErrorCode.Siblings,
      });
    }
    const merged = resolver(siblings.map((bytes) => this.decode(key, bytes)));
    return (codec === undefined ? toBuffer('the resolved value', merged) : merged) as T;
  }
}

/** A value as a buffer. */
export function toBuffer(name: string, value: unknown): Buffer {
  const data = textOf(name, value as Value);
  if (typeof data === 'string') {
    return Buffer.from(data);
  }
  return Buffer.isBuffer(data) ? data : Buffer.from(data.buffer, data.byteOffset, data.byteLength);
}

function reasonOf(cause: unknown): string {
  return types.isNativeError(cause) || cause instanceof Error ? cause.message : inspect(cause);
}

function quoted(name: Key): string {
  return JSON.stringify(Buffer.from(name).toString());
}
