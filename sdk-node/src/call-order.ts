/** Keeps an adapter's calls on each key in order. The client orders requests, but such a call may make several. */

/** Keys per batch, so that a long list stays far below the client's limit on queued operations. */
export const BATCH_KEYS = 500;

/** Consecutive calls of one kind run together and leave their order to the client, unless they are `exclusive`. */
export type CallKind = 'get' | 'put' | 'touch' | 'exclusive';

/** Calls on one key that run together. */
export class Turn {
  /** Resolves when the calls that have joined so far have ended. */
  ended: Promise<void>;
  #putsEnded = Promise.resolve();
  #puts = 0;
  #lastStored = 0;

  constructor(
    public kind: CallKind,
    readonly started = Promise.resolve(),
  ) {
    this.ended = started;
  }

  /** Waits for a put. If it fails, closes the turn, and waits for its other puts to see if a later one is stored. */
  async failureOf(put: Promise<void>): Promise<{ error: unknown; isReplaced: boolean } | undefined> {
    const position = ++this.#puts;
    this.#putsEnded = settled(this.#putsEnded, put);
    try {
      await put;
      this.#lastStored = Math.max(this.#lastStored, position);
      return undefined;
    } catch (error) {
      this.kind = 'exclusive';
      await this.#putsEnded;
      return { error, isReplaced: this.#lastStored > position };
    }
  }
}

export class CallOrder {
  /** The last turn of each key that has pending calls. */
  readonly #turns = new Map<string, Turn>();

  run<T>(key: string, kind: CallKind, call: (turn: Turn) => Promise<T>): Promise<T> {
    const last = this.#turns.get(key);
    const turn = kind !== 'exclusive' && last?.kind === kind ? last : new Turn(kind, last?.ended);
    const result = turn.started.then(() => call(turn));
    const ended: Promise<void> = settled(turn.ended, result).then(() => {
      if (this.#turns.get(key)?.ended === ended) {
        this.#turns.delete(key);
      }
    });
    turn.ended = ended;
    this.#turns.set(key, turn);
    return result;
  }
}

/** The previous batch of a long list, if there is one. */
export type Gate = Promise<unknown> | undefined;

/** Maps all items at once, so that each takes its place in the order. A call must await its gate before it sends. */
export async function inBatches<T, R>(items: readonly T[], call: (item: T, gate: Gate) => Promise<R>): Promise<R[]> {
  const batches: Array<Promise<R[]>> = [];
  for (let at = 0; at < items.length; at += BATCH_KEYS) {
    const gate = batches.at(-1);
    batches.push(Promise.all(items.slice(at, at + BATCH_KEYS).map((item) => call(item, gate))));
  }
  return (await Promise.all(batches)).flat();
}

async function settled(...calls: Array<Promise<unknown>>): Promise<void> {
  await Promise.allSettled(calls);
}
