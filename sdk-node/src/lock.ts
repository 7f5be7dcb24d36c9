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
 * A lock acquired with `bucket.lock`. `await using` releases it at the end of the block.
 *
 * The lock also expires after its TTL, and a process can be paused until long after that. Send `token` with every write
 * that the lock protects, and have the receiver reject tokens lower than the highest it has seen.
 *
 * Calls on a lock are serialized.
 */
export class Lock {
  /** The lock's key. */
  readonly key: Key;
  /** The fencing token, which is greater than that of every previous holder. */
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
   * Whether the lock is still held, as far as this client knows. Does not contact the cluster.
   *
   * It is no longer held once it has been released, a renewal has been rejected, or its TTL has elapsed on the local
   * clock.
   */
  get isHeld(): boolean {
    return this.#native.isHeld();
  }

  /**
   * Waits until the lock is no longer held. Resolves to `true` if it was lost and `false` if it was released. Waiting
   * keeps the process alive.
   */
  async waitLost(options?: { readonly signal?: AbortSignal | undefined }): Promise<boolean> {
    return call(this.#bridge, this.#native, Call.WaitLost, (reply) => reply.u8() !== 0, options?.signal);
  }

  /**
   * Resets the lock's TTL, retrying until the lock expires.
   *
   * Fails with `ConflictError` if the lock was released or deleted, or if it expired and another holder acquired it.
   */
  async renew(): Promise<void> {
    await call(this.#bridge, this.#native, Call.Renew, () => {});
  }

  /**
   * Releases the lock. Releasing it again has no effect.
   *
   * Fails with `ConflictError` if the lock was deleted, or if it expired and another holder acquired it.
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
  return bridge.call(read, signal, (...slot) => bridge.native.lockCall(...slot, native, kind));
}
