/** Change feeds: the current state of each key of a bucket that has changed since a token. */

import { ChangeStream } from './change-stream.js';
import type { Content } from './content.js';
import type { Found, Scanned } from './found.js';

/** Options for `bucket.changes`. */
export interface FeedOptions {
  /** The `token` of an earlier feed of the same bucket and segment, from any language. */
  readonly since?: string | undefined;
  /** Whether a feed without a token begins with `reset` and the existing values. The default is `true`. */
  readonly existing?: boolean | undefined;
  /** Reads one of `total` disjoint parts of the bucket, counted from 0. */
  readonly segment?: readonly [index: number, total: number] | undefined;
  /** The timeout for starting the feed, in milliseconds. */
  readonly timeoutMs?: number | undefined;
  /** Ends the feed, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

/** An event of a change feed. Checking its `kind` narrows `found` and `value`. */
export type AnyFeedEvent<T = Buffer> = FeedPutEvent<T> | FeedOtherEvent<T>;

/** A feed event that has a value. */
export interface FeedPutEvent<T> extends FeedEvent<T> {
  readonly kind: 'put';
  readonly found: Found<T>;
  readonly value: T;
}

/** A feed event that has no value. */
export interface FeedOtherEvent<T> extends FeedEvent<T> {
  readonly kind: 'delete' | 'reset' | 'synced' | 'caught_up';
  readonly found: null;
  readonly value: null;
}

/** The properties of every event of a change feed. */
export class FeedEvent<T = Buffer> {
  /**
   * - `put`: the key has the value in `found`.
   * - `delete`: the key was deleted or has expired.
   * - `reset`: discard your copy of the bucket or segment. All existing values follow, and then `synced`.
   * - `caught_up`: nothing more is pending. An idle feed repeats it every ten seconds.
   */
  readonly kind: 'put' | 'delete' | 'reset' | 'synced' | 'caught_up';
  /** The key of a `put` or `delete`, and otherwise empty. For an item of a group, its sort key. */
  readonly key: Buffer;
  /** The group, if the key is an item of one. */
  readonly group: Buffer | undefined;
  /** For a `put`, what `get` returns. */
  readonly found: Found<T> | null;

  /** @internal */
  constructor({ bucket, group, key, found }: Scanned<T>) {
    const change = found === undefined ? 'delete' : 'put';
    this.kind = key.length === 0 ? (bucket as FeedEvent['kind']) : change;
    this.key = key;
    this.group = group;
    this.found = found ?? null;
  }

  /** The same as `found.value`, or `null` unless the event is a `put`. */
  get value(): T | null {
    return this.found === null ? null : this.found.value;
  }

  /** What the key contains, if it is a counter, set or map. */
  get content(): Content | undefined {
    return this.found?.content;
  }
}

/**
 * An endless iterator that keeps a copy of a bucket up to date: `for await (const event of bucket.changes())`.
 *
 * The events of a key never go back, but they can repeat, and can skip intermediate values. Save `token` after handling
 * an event. It stays valid for the bucket's retention time, through crashes and ring changes.
 */
export class Feed<T = Buffer> extends ChangeStream<AnyFeedEvent<T>> {}
