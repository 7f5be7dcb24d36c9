/** Reads a watch or a feed page by page, and advances its token. */

import type { Bridge } from './bridge.js';
import type { Format } from './format.js';
import type { Scanned } from './found.js';
import { readPage } from './page.js';
import type { Reply } from './reply.js';

/** What a stream needs of the bridge. */
export interface Pages<Event> {
  /** Reads the next changes; the first time, begins the stream. */
  read(): Promise<Event[]>;
  /** Continues after what was read. */
  token(): string;
  end(): void;
}

/**
 * Opens the watch or feed whose request the bridge has just encoded.
 *
 * @internal
 */
export function openPages<T, Event>(
  bridge: Bridge,
  format: Format<T>,
  signal: AbortSignal | undefined,
  convert: (item: Scanned<T>, format: Format<T>) => Event,
): Pages<Event> {
  const handle = bridge.native.watch(bridge.request.single());
  const read = (reply: Reply): Scanned<T>[] => readPage(reply, bridge, format).items;
  return {
    read: async () => {
      const page = await bridge.call(read, signal, (...call) => bridge.native.scanPage(...call, handle));
      handle.taken();
      return page.map((item) => convert(item, format));
    },
    token: () => handle.token(),
    end: () => handle.end(),
  };
}

/** The methods that watches and feeds share. */
export class ChangeStream<Event> implements AsyncIterableIterator<Event, void, void> {
  readonly #pages: Pages<Event>;
  readonly #changes: AsyncGenerator<Event, void, void>;
  #begun: Promise<void> | undefined;
  #token: string;
  #isOver = false;

  /** @internal */
  constructor(pages: Pages<Event>, since: string) {
    this.#pages = pages;
    this.#token = since;
    this.#changes = this.#read();
  }

  /** The resume token. Pass it as `since` in any language; the most recent changes may be delivered again. */
  get token(): string {
    return this.#token;
  }

  /** Starts it if it has not started yet. Writes that begin after this call completes are not missed. */
  start(): Promise<void> {
    this.#begun ??= this.#pages.read().then(() => {
      this.#token = this.#pages.token();
    });
    return this.#begun;
  }

  next(): Promise<IteratorResult<Event, void>> {
    return this.#changes.next();
  }

  /**
   * Ends it, including any loop or `next()` call that is waiting for a change. `token` remains valid for
   * resuming.
   */
  close(): void {
    this.#isOver = true;
    this.#pages.end();
  }

  /** Closes it. Called when a `for await` loop exits early. */
  async return(): Promise<IteratorResult<Event, void>> {
    this.close();
    return this.#changes.return();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async *#read(): AsyncGenerator<Event, void, void> {
    try {
      await this.start();
      while (!this.#isOver) {
        yield* this.#changesOf(await this.#pages.read());
      }
    } catch (error) {
      // The page that was under way when the loop was left.
      if (!this.#isOver) {
        throw error;
      }
    }
  }

  *#changesOf(page: Event[]): Generator<Event, void, void> {
    const token = this.#pages.token();
    // The empty page of a closed stream may stand for one with changes.
    if (page.length === 0 && !this.#isOver) {
      this.#token = token;
    }
    for (const [at, event] of page.entries()) {
      if (this.#isOver) {
        return;
      }
      if (at === page.length - 1) {
        this.#token = token;
      }
      yield event;
    }
  }
}
