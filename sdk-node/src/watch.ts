/** Watches: the changes of a bucket as they happen. */

import { type Content, contentOf } from './content.js';
import type { Format } from './format.js';
import type { Scanned } from './found.js';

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

/** What a watch needs of the bridge. */
export interface Pages<T> {
  /** Reads the next changes; the first time, begins the watch. */
  read(): Promise<Scanned<T>[]>;
  /** Continues after what was read. */
  token(): string;
  end(): void;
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
export class Watch<T = Buffer> implements AsyncIterableIterator<Change<T>, void, void> {
  readonly #pages: Pages<T>;
  readonly #format: Format<T>;
  readonly #changes: AsyncGenerator<Change<T>, void, void>;
  #begun: Promise<void> | undefined;
  #token: string;
  #isOver = false;

  /** @internal */
  constructor(pages: Pages<T>, format: Format<T>, since: string) {
    this.#format = format;
    this.#pages = pages;
    this.#token = since;
    this.#changes = this.#read();
  }

  /** The resume token. Pass it as `since` in any language; the most recent changes may be delivered again. */
  get token(): string {
    return this.#token;
  }

  /** Starts the watch if it has not started yet. Writes that begin after this call completes are not missed. */
  start(): Promise<void> {
    return (this.#begun ??= this.#pages.read().then(() => {
      this.#token = this.#pages.token();
    }));
  }

  next(): Promise<IteratorResult<Change<T>, void>> {
    return this.#changes.next();
  }

  /**
   * Ends the watch, including any loop or `next()` call that is waiting for a change. `token` remains valid for
   * resuming.
   */
  close(): void {
    this.#isOver = true;
    this.#pages.end();
  }

  /** Closes the watch. Called when a `for await` loop exits early. */
  async return(): Promise<IteratorResult<Change<T>, void>> {
    this.close();
    return this.#changes.return();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async *#read(): AsyncGenerator<Change<T>, void, void> {
    try {
      await this.start();
      while (!this.#isOver) {
        yield* this.#changesOf(await this.#pages.read());
      }
    } catch (error) {
      // The page that was under way when the watch was left.
      if (!this.#isOver) {
        throw error;
      }
    }
  }

  *#changesOf(page: Scanned<T>[]): Generator<Change<T>, void, void> {
    const token = this.#pages.token();
    // The empty page of a closed watch may stand for one with changes.
    if (page.length === 0 && !this.#isOver) {
      this.#token = token;
    }
    for (const [at, { bucket, group, key, siblings, found }] of page.entries()) {
      if (this.#isOver) {
        return;
      }
      if (at === page.length - 1) {
        this.#token = token;
      }
      for (const { value, clock, expiresAt } of found?.siblings ?? []) {
        if (key.length === 0) {
          const marker = value.toString() === 'reset' ? 'reset' : 'synced';
          yield { bucket, key, value: null, clock, expiresAt, marker };
        } else {
          const change = { bucket, ...(group && { group }), key, value: null, clock, expiresAt };
          yield siblings > 0 ? this.#written(change, value) : change;
        }
      }
    }
  }

  #written(change: Change<T>, bytes: Buffer): Change<T> {
    const [format, content] = [this.#format, contentOf([bytes])];
    const written = { ...change, value: bytes as T, ...(content !== undefined && { content }) };
    if (format.codec === undefined) {
      return written;
    }
    let value: T | undefined;
    return Object.defineProperty(written, 'value', { get: () => (value ??= format.decode(change.key, bytes)) });
  }
}
