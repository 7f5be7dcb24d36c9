/**
 * The bridge between promises and the Rust client. A call is a slot in a table here and a token there. Calls that are made in the
 * same turn of the event loop are submitted together, and the addon calls back once for all replies that are there, which are then
 * drained together. This file only settles promises and keeps the process alive; all decisions are made in the Rust client.
 */

import { availableParallelism } from 'node:os';
// Not the global function, which fake timers replace.
import { setImmediate } from 'node:timers';

import type { ConnectOptions, Native } from '../native.js';

import type { NodeNames } from './found.js';
import { ErrorCode, Kind, type Opcode } from './generated/codes.js';
import type { Arguments } from './generated/requests.js';
import { errorOfKind } from './kinds.js';
import { native } from './native.js';
import { NOTHING_APART, Reply } from './reply.js';
import type { Frame } from './reply.js';
import { checkedSignal } from './options.js';
import { RequestWriter } from './request.js';
import type { Settings } from './request.js';

/** Converts the reply of a call into its result. */
export type Read<T> = (reply: Reply, kind: Kind, bridge: Bridge) => T;

/** Starts a call without an encoded request. */
export type Launch = (slot: number, generation: number, withdrawable: boolean) => void;

/** Receives events about the cluster. */
export type EventListener = (kind: Kind, reply: Reply) => void;

const EVENTS_SLOT = 0xffff_ffff;

/** Replies share slabs of this size: large enough for hundreds of small ones, small enough to be kept in memory for one. */
const SLAB_BYTES = 64 * 1024;

/** With less space than this left, a new slab is started: most single replies need no more. */
const SLAB_REST_BYTES = 2 * 1024;

/** The header of a reply: its length, slot, generation, number of separate values, kind. */
const REPLY_HEADER_BYTES = 17;

/** The longest interval: the timer never has to fire, it only keeps the process alive while it is referenced. */
const INTERVAL_MAX_MS = 2 ** 31 - 1;

/** How long the event loop polls for the answer of a single call before it sleeps: a few times what a nearby node takes. */
const LOOK_MS = 0.2;

/** With more calls than this, replies arrive in batches, and one wake serves many. */
const LOOKED_FOR_MAX = 4;

/** Longer waits count as this, so that the average recovers within a few calls. */
const WAIT_MAX_MS = 1;

/** The weight of the last wait in the average. */
const WAIT_PART = 0.25;

/** With a single processor, the I/O thread can't run while the loop polls. */
const LOOKING_PAYS = availableParallelism() > 1;

/** The bridges with calls under way; this reference keeps them from being garbage-collected. */
const busy = new Set<Bridge>();

/** Keeps the process alive while it is referenced. */
const alive = setInterval(() => {}, INTERVAL_MAX_MS).unref();

/** Replaces the functions of a settled promise, which would keep its result in memory. */
function settled(): void {}

/** A call that waits for its reply. The object is reused; its generation distinguishes the calls. */
class Call {
  generation = 0;
  read: Read<unknown> | undefined;
  resolve: (value: never) => void = settled;
  reject: (reason: unknown) => void = settled;
  signal: AbortSignal | undefined;

  constructor(readonly slot: number) {}
}

/** The calls that one signal can abort. They share one listener: thousands may have the same signal. */
interface Abortable {
  readonly calls: Set<Call>;
  readonly listener: () => void;
}

/** One client's bridge. */
export class Bridge {
  readonly native: Native;
  readonly request = new RequestWriter();
  onEvent: EventListener = () => {};
  readonly #calls: Call[] = [];
  readonly #free: Call[] = [];
  readonly #abortable = new Map<AbortSignal, Abortable>();
  #slab: Frame = slab(SLAB_BYTES);
  #slabAt = 0;
  #names: NodeNames | undefined;
  /** When the only open call was submitted, and the average duration of such calls. */
  #askedAt = 0;
  #usualWait = WAIT_MAX_MS;
  #looking = false;

  constructor(options: ConnectOptions) {
    // The addon keeps a reference to its callback, which must not refer to the bridge: an unused client would never be garbage-collected.
    const self = new WeakRef(this);
    this.native = new native.Native(options, () => self.deref()?.drain());
  }

  /** The names of the nodes by node index in the current layout. A reply keeps them, because an index can be that of another node later. */
  get nodeNames(): NodeNames {
    return (this.#names ??= namesIn(this.native.nodeNames(), this.native.region()));
  }

  /** Starts a call with an encoded request. */
  ask<T, O extends Opcode>(opcode: O, settings: Settings, args: Arguments[O], read: Read<T>, signal?: AbortSignal): Promise<T> {
    return this.call(read, signal, (slot, generation, withdrawable) => {
      this.request.begin(opcode, settings, args);
      this.#submit(slot, generation, withdrawable);
    });
  }

  /** Starts a call with `launch`; the promise settles with its reply. */
  call<T>(read: Read<T>, signal: AbortSignal | undefined, launch: Launch): Promise<T> {
    if (signal !== undefined) {
      checkedSignal(signal).throwIfAborted();
    }
    const call = this.#free.pop() ?? this.#grow();
    call.read = read;
    const promise = new Promise<T>((resolve, reject) => {
      call.resolve = resolve;
      call.reject = reject;
    });
    if (this.#free.length + 1 === this.#calls.length) {
      wait(this);
    }
    const { slot, generation } = call;
    try {
      launch(slot, generation, signal !== undefined);
      // Only at this point, because the application may have made the signal itself; a call that could not be submitted has ended already.
      if (signal !== undefined && call.generation === generation) {
        this.#watch(signal, call);
      }
    } catch (error) {
      this.#release(call);
      throw error;
    }
    return promise;
  }

  /** Handles every reply that has arrived. */
  drain(): void {
    for (let more = true; more; ) {
      const [frame, from] = [this.#slab, this.#slabAt];
      const written = this.native.drain(frame.bytes, from);
      more = written < 0;
      this.#slabAt += more ? -written - 1 : written;
      if (more || frame.bytes.length - this.#slabAt < SLAB_REST_BYTES) {
        this.#slab = slab(more ? Math.max(SLAB_BYTES, this.native.roomNeeded()) : SLAB_BYTES);
        this.#slabAt = 0;
      }
      this.#deliver(frame, from, more ? from - written - 1 : from + written);
    }
  }

  #submit(slot: number, generation: number, withdrawable: boolean): void {
    const { request } = this;
    const first = request.length === 0;
    request.complete(slot, generation, withdrawable);
    if (request.isFull) {
      this.#flush();
    } else if (first) {
      void Promise.resolve().then(this.#flush);
    }
  }

  /** Submits the requests since the last flush. */
  readonly #flush = (): void => {
    const { request } = this;
    if (request.length === 0) {
      return;
    }
    let hasLease = false;
    try {
      hasLease = this.native.submit(request.buffer, request.length);
    } catch (error) {
      this.#fail(request.calls(), error);
    } finally {
      request.clear();
    }
    this.#lookout(hasLease);
  };

  /** Fails calls that the addon did not accept. It may have accepted some of them; their replies are ignored. */
  #fail(calls: ReadonlyArray<readonly [slot: number, generation: number]>, reason: unknown): void {
    const message = `the requests could not be submitted: ${reason instanceof Error ? reason.message : String(reason)}`;
    for (const [slot, generation] of calls) {
      const call = this.#calls[slot];
      if (call?.read !== undefined && call.generation === generation) {
        const { reject } = call;
        this.#release(call);
        reject(errorOfKind('Internal', message, { code: ErrorCode.Internal, maybeApplied: true }));
      }
    }
  }

  /**
   * Waking costs more than a whole call that is answered at once. So the loop stays awake and polls in its turns: for a single call,
   * and while the addon has a lease to read the sockets on this thread.
   */
  #lookout(hasLease: boolean): void {
    const isSingle = !hasLease && this.#pending === 1;
    if (isSingle) {
      this.#askedAt = performance.now();
    }
    if (!this.#looking && (hasLease || (isSingle && LOOKING_PAYS && this.#usualWait < LOOK_MS))) {
      this.#looking = true;
      setImmediate(this.#look);
    }
  }

  readonly #look = (): void => {
    let goesOn = false;
    try {
      const before = this.#slabAt;
      const hasLease = this.native.poll();
      this.drain();
      const seen = this.#slabAt !== before;
      const pending = this.#pending;
      // After the last reply, one more turn: the next call usually comes before it.
      goesOn = pending === 0 ? seen : hasLease || (!seen && pending <= LOOKED_FOR_MAX && performance.now() - this.#askedAt <= LOOK_MS);
    } catch (error) {
      // No wake-up comes for the answers that `poll` has already collected.
      setImmediate(() => this.drain());
      throw error;
    } finally {
      // Also after an error: the addon does not wake a client that polls.
      if (goesOn) {
        setImmediate(this.#look);
      } else {
        this.#looking = false;
        this.native.rest();
        this.#restIfIdle();
      }
    }
  };

  get #pending(): number {
    return this.#calls.length - this.#free.length;
  }

  #deliver(frame: Frame, from: number, end: number): void {
    const view = frame.view;
    for (let at = from; at < end; at += view.getUint32(at, true)) {
      const slot = view.getUint32(at + 4, true);
      const generation = view.getUint32(at + 8, true);
      const apart = view.getUint32(at + 12, true);
      const kind: Kind = view.getUint8(at + 16);
      const values = apart === 0 ? NOTHING_APART : this.native.takeApart(apart);
      const reply = new Reply(frame, at + REPLY_HEADER_BYTES, values);
      if (slot === EVENTS_SLOT) {
        if (kind === Kind.Topology) {
          this.#names = undefined;
        }
        // In a microtask, so that a listener that throws does not affect the other replies.
        queueMicrotask(() => this.onEvent(kind, reply));
        continue;
      }
      const call = this.#calls[slot];
      // The call may have been cancelled while its reply was under way.
      if (call?.read !== undefined && call.generation === generation) {
        this.#settle(call, kind, reply);
      }
    }
  }

  #settle(call: Call, kind: Kind, reply: Reply): void {
    const { read, resolve, reject } = call;
    this.#release(call);
    if (this.#askedAt > 0) {
      const wait = Math.min(performance.now() - this.#askedAt, WAIT_MAX_MS);
      this.#usualWait += (wait - this.#usualWait) * WAIT_PART;
      this.#askedAt = 0;
    }
    try {
      if (kind === Kind.Failed) {
        reject(reply.error());
      } else {
        resolve(read!(reply, kind, this) as never);
      }
    } catch (error) {
      reject(error);
    }
  }

  #grow(): Call {
    const call = new Call(this.#calls.length);
    this.#calls.push(call);
    return call;
  }

  #release(call: Call): void {
    if (call.signal !== undefined) {
      this.#unwatch(call.signal, call);
    }
    call.generation = (call.generation + 1) >>> 0;
    call.read = undefined;
    call.resolve = settled;
    call.reject = settled;
    this.#free.push(call);
    this.#restIfIdle();
  }

  #restIfIdle(): void {
    if (this.#pending === 0 && !this.#looking) {
      rest(this);
    }
  }

  #watch(signal: AbortSignal, call: Call): void {
    let abortable = this.#abortable.get(signal);
    if (abortable === undefined) {
      const calls = new Set<Call>();
      abortable = { calls, listener: () => this.#abort(signal, calls) };
      this.#abortable.set(signal, abortable);
      signal.addEventListener('abort', abortable.listener, { once: true });
    }
    abortable.calls.add(call);
    call.signal = signal;
  }

  #unwatch(signal: AbortSignal, call: Call): void {
    call.signal = undefined;
    const abortable = this.#abortable.get(signal);
    if (abortable?.calls.delete(call) && abortable.calls.size === 0) {
      this.#abortable.delete(signal);
      signal.removeEventListener('abort', abortable.listener);
    }
  }

  #abort(signal: AbortSignal, calls: ReadonlySet<Call>): void {
    this.#flush();
    for (const call of [...calls]) {
      const { slot, generation, reject } = call;
      this.#release(call);
      this.native.withdraw(slot, generation);
      reject(signal.reason);
    }
  }
}

function namesIn(ring: readonly string[], region: string | null): NodeNames {
  return Object.assign((position: number) => ring[position] ?? `node ${position}`, { region });
}

function wait(bridge: Bridge): void {
  if (busy.size === 0) {
    alive.ref();
  }
  busy.add(bridge);
}

function rest(bridge: Bridge): void {
  busy.delete(bridge);
  if (busy.size === 0) {
    alive.unref();
  }
}

function slab(length: number): Frame {
  const bytes = Buffer.allocUnsafeSlow(length);
  return { bytes, view: new DataView(bytes.buffer, bytes.byteOffset, length) };
}
