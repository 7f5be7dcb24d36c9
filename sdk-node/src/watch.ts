/** Watches: the changes of a bucket as they happen. */

import type { Scanned } from './found.js';

/** A write that has taken place, or a marker. */
export interface Change {
  readonly bucket: string;
  readonly key: Buffer;
  /** The value that was written; `null` for a delete. */
  readonly value: Buffer | null;
  /** The hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits. */
  readonly clock: bigint;
  /** When the value expires, by the nodes' clocks; `null` for never. That is no change of its own. */
  readonly expiresAt: Date | null;
  /**
   * Set only by a watch with `resync`; then this is no write. After `reset` come the values of all watched keys, then `synced`: a key
   * that has not appeared in between no longer exists.
   */
  readonly marker?: 'reset' | 'synced';
}

/** What a watch needs of the bridge. */
export interface Pages {
  /** Reads the next changes; the first time, begins the watch. */
  read(): Promise<Scanned[]>;
  /** Continues after what was read. */
  token(): string;
  end(): void;
}

/**
 * An endless iterator over changes, made by `bucket.watch()`: `for await (const { key, value } of bucket.watch())`.
 *
 * It has every write that a majority of the key's owners has acknowledged since it began, at least once, and those of a key in their
 * order. It goes on through failures of nodes and changes of the ring, and waits while too few owners can be read.
 *
 * It ends with an `UnavailableError` (`code` is `compacted`) instead of leaving changes out, unless it has the option `resync`.
 */
export class Watch implements AsyncIterableIterator<Change, void, void> {
  readonly #pages: Pages;
  readonly #changes: AsyncGenerator<Change, void, void>;
  #begun: Promise<void> | undefined;
  #token: string;
  #isOver = false;

  /** @internal */
  constructor(pages: Pages, since: string) {
    this.#pages = pages;
    this.#token = since;
    this.#changes = this.#read();
  }

  /** How far this watch has come: another one, in any language, can go on `since` there. The last changes may come again. */
  get token(): string {
    return this.#token;
  }

  /** Begins the watch, if that has not happened yet: writes that begin later are not missed. */
  start(): Promise<void> {
    return (this.#begun ??= this.#pages.read().then(() => {
      this.#token = this.#pages.token();
    }));
  }

  next(): Promise<IteratorResult<Change, void>> {
    return this.#changes.next();
  }

  /** Ends the watch, and with it a loop or a call of `next()` that waits for a change. `token` still resumes it. */
  close(): void {
    this.#isOver = true;
    this.#pages.end();
  }

  /** Closes the watch, as leaving a loop over it does. */
  async return(): Promise<IteratorResult<Change, void>> {
    this.close();
    return this.#changes.return();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async *#read(): AsyncGenerator<Change, void, void> {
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

  *#changesOf(page: Scanned[]): Generator<Change, void, void> {
    const token = this.#pages.token();
    // The empty page of a closed watch may stand for one with changes.
    if (page.length === 0 && !this.#isOver) {
      this.#token = token;
    }
    for (const [at, { bucket, key, siblings, found }] of page.entries()) {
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
          yield { bucket, key, value: siblings > 0 ? value : null, clock, expiresAt };
        }
      }
    }
  }
}
