/** Locks: keys of strong buckets that one client holds for a limited time. The Rust client keeps their state. */

import { inspect } from 'node:util';

import type { NativeLock } from '../native.js';

import type { Bridge, Read } from './bridge.js';
import { Stored } from './found.js';
import type { Key } from './options.js';

/** The calls on a lock, as `native/client.rs` numbers them. */
enum Call {
  Acquire,
  Renew,
  Release,
  WaitLost,
}

/** Locks that are renewed automatically. Garbage collection would end their renewal at an arbitrary moment. */
const renewing = new Set<Lock>();

/**
 * A lock that this program has taken with `bucket.lock`. `await using` releases it at the end of the block.
 *
 * It also ends after its time to live. A program may be paused until long after that, so send `token` with every write that the lock
 * protects, and have the receiver refuse tokens below the highest one it has seen.
 *
 * Calls on a lock run one after the other.
 */
export class Lock {
  /** Its key. */
  readonly key: Key;
  /** The fencing token: higher than that of every earlier holder. */
  readonly token: bigint;
  readonly #bridge: Bridge;
  readonly #native: NativeLock;

  /** @internal */
  constructor(bridge: Bridge, native: NativeLock, key: Key, token: bigint) {
    this.key = key;
    this.token = token;
    this.#bridge = bridge;
    this.#native = native;
  }

  /**
   * Whether it is still held, as far as this client knows: it was not released, no renewal was refused, and its time to live has not
   * passed on this machine's clock. It asks no node.
   */
  get isHeld(): boolean {
    return this.#native.isHeld();
  }

  /** Waits until it is no longer held: `true` if it was lost, `false` if it was released. The wait keeps the process alive. */
  async waitLost(options?: { readonly signal?: AbortSignal | undefined }): Promise<boolean> {
    return call(this.#bridge, this.#native, Call.WaitLost, (reply) => reply.u8() !== 0, options?.signal);
  }

  /**
   * Restarts its time to live. It is retried until the lock expires. `ConflictError`: the lock was released, deleted, or taken by
   * another holder after it had expired.
   */
  async renew(): Promise<void> {
    await call(this.#bridge, this.#native, Call.Renew, () => {});
  }

  /**
   * Lets others take it at once; releasing it again does nothing. `ConflictError`: the lock was deleted, or taken by another holder
   * after it had expired.
   */
  async release(): Promise<void> {
    renewing.delete(this);
    await call(this.#bridge, this.#native, Call.Release, () => {});
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release();
  }

  [inspect.custom](): string {
    return `Lock(${inspect(this.key)}, token ${this.token})`;
  }
}

/**
 * Waits until a requested lock is granted.
 *
 * @internal
 */
export async function acquire(bridge: Bridge, native: NativeLock, key: Key, autoRenew: boolean, signal?: AbortSignal): Promise<Lock> {
  // At once, so that a `close` right after the abort still releases the lock.
  const abandon = (): void => native.abandon();
  signal?.addEventListener('abort', abandon, { once: true });
  try {
    const { clock } = await call(bridge, native, Call.Acquire, (reply) => new Stored(reply, bridge.nodeNames), signal);
    signal?.throwIfAborted();
    const lock = new Lock(bridge, native, key, clock);
    if (autoRenew) {
      renewing.add(lock);
    }
    return lock;
  } catch (error) {
    abandon();
    throw error;
  } finally {
    signal?.removeEventListener('abort', abandon);
  }
}

function call<T>(bridge: Bridge, native: NativeLock, kind: Call, read: Read<T>, signal?: AbortSignal): Promise<T> {
  return bridge.call(read, signal, undefined, (...slot) => bridge.native.lockCall(...slot, native, kind));
}
