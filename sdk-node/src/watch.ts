/** Watches: the changes of a bucket as they happen. */

import { ChangeStream } from './change-stream.js';
import { type Content, contentOf } from './content.js';
import type { Format } from './format.js';
import type { Found, Scanned, Sibling } from './found.js';

/** A write reported by a watch, or a marker. */
export interface Change<T = Buffer> {
  readonly bucket: string;
  /** The group, if the key is an item of one. `key` is then its sort key. */
  readonly group?: Buffer;
  readonly key: Buffer;
  /**
   * The value that was written, or `null` for a delete. A codec decodes it on access, so a `DecodeError` does not end
   * the watch.
   */
  readonly value: T | null;
  /** The content, if the key is a counter, set or map. It may lack a concurrent change. */
  readonly content?: Content;
  /** The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch. */
  readonly clock: bigint;
  /**
   * The expiry time according to the nodes' clocks, or `null` if the value has no TTL. Expiry does not produce a change
   * event.
   */
  readonly expiresAt: Date | null;
  /**
   * Set only by a watch with `resync`, on items that are not writes.
   *
   * `reset` is followed by the current values of all watched keys and then by `synced`. Any key that did not appear in
   * between no longer exists.
   */
  readonly marker?: 'reset' | 'synced';
}

/**
 * An endless iterator over changes: `for await (const { key, value } of bucket.watch())`.
 *
 * A watch delivers every write that a majority of the key's owners acknowledged after the watch started. Delivery is at
 * least once and ordered per key. The watch survives node failures and ring changes, and waits while too few owners are
 * reachable.
 *
 * It never skips changes silently. After a gap it throws `UnavailableError` with the code `compacted`, unless `resync`
 * is enabled.
 */
export class Watch<T = Buffer> extends ChangeStream<Change<T>> {}

/** @internal */
export function changeOf<T>({ bucket, group, key, siblings, found }: Scanned<T>, format: Format<T>): Change<T> {
  const { value: bytes, clock, expiresAt } = (found as Found<T>).siblings[0] as Sibling;
  const change = { bucket, ...(group && { group }), key, value: null, clock, expiresAt };
  if (key.length === 0) {
    return { ...change, marker: bytes.toString() === 'reset' ? 'reset' : 'synced' };
  }
  if (siblings === 0) {
    return change;
  }
  const content = contentOf([bytes]);
  const written = { ...change, value: bytes as T, ...(content !== undefined && { content }) };
  if (format.codec === undefined) {
    return written;
  }
  let value: T | undefined;
  return Object.defineProperty(written, 'value', { get: () => (value ??= format.decode(key, bytes)) });
}
