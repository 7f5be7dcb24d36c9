/**
 * A store for express-session.
 *
 * ```ts
 * import session from 'express-session';
 * import { Client } from 'quorate';
 * import { SessionStore } from 'quorate/express-session';
 *
 * const store = new SessionStore({ client: Client.lazy('quorate://127.0.0.1:7601') });
 * app.use(session({ store, secret, resave: false, saveUninitialized: false }));
 * ```
 */

import { Store } from 'express-session';
import type { SessionData } from 'express-session';

import { AdapterBucket, bucketInUrl } from './adapter-bucket.js';
import { CallOrder } from './call-order.js';
import { Client } from './client.js';
import { isObject, Namespace, Validator } from './namespace.js';
import { milliseconds, wrongType } from './options.js';
import { resolveSaves } from './session-saves.js';

/** A cookie without an expiry lasts until the browser closes, which the server never learns. */
const DEFAULT_TTL_MS = 24 * 60 * 60 * 1000;

/** express-session recomputes a cookie's `originalMaxAge` from the clock, so it drifts by a few milliseconds. */
const MAX_AGE_DRIFT_MS = 100;

/** Options for {@link SessionStore}. */
export interface SessionStoreOptions {
  /** The client, which may be lazy. The store never closes it. */
  readonly client: Client;
  /** The bucket to use, which is created and claimed. The default is the URL's bucket, or else `express-sessions`. */
  readonly bucket?: string | undefined;
  /** The bucket's conflict rule; `strong` by default. With `siblings`, sessions work in a cut-off region. */
  readonly conflictRule?: 'strong' | 'siblings' | undefined;
  /** How long an idle session lives if its cookie has no expiry, in milliseconds. The default is one day. */
  readonly ttlMs?: number | undefined;
}

type Callback<T> = (error: unknown, result?: T) => void;

/** The ID, the data and the cookie's lifetime with which a session object was read or written. */
interface Origin {
  readonly id: string;
  readonly json: string;
  readonly maxAge: number;
}

/**
 * Stores sessions as JSON in a bucket, until their cookies expire.
 *
 * A request cannot revive a session that was destroyed, cleared or expired after the request loaded it: its changes are
 * discarded. If concurrent requests change a live session, one save wins whole, and a removed field stays removed.
 */
export class SessionStore extends Store {
  readonly #keys: Namespace;
  readonly #order = new CallOrder();
  readonly #defaultTtlMs: number;
  /** express-session calls `set` for new and for loaded sessions alike. Only those missing here may create a key. */
  readonly #origins = new WeakMap<object, Origin>();

  constructor(options: SessionStoreOptions) {
    super();
    if (!(options?.client instanceof Client)) {
      throw wrongType('client', 'a Client, such as Client.lazy(url)', options?.client);
    }
    const bucket = options.bucket ?? bucketInUrl(options.client) ?? 'express-sessions';
    const { client, conflictRule = 'strong' } = options;
    if (conflictRule !== 'strong' && conflictRule !== 'siblings') {
      throw wrongType('conflictRule', 'strong or siblings, so that a logout wins', conflictRule);
    }
    const validator = new Validator(bucket, (text) => {
      const session = JSON.parse(text);
      // The middleware, which adds `generate` to its store, fails without a cookie. Other callers need none.
      return isObject('generate' in this ? session.cookie : session);
    });
    const storage = new AdapterBucket(client, bucket, 'sessions', { conflictRule });
    this.#keys = new Namespace(storage, 'session', validator, conflictRule === 'siblings');
    this.#defaultTtlMs = milliseconds('ttlMs', options.ttlMs) || DEFAULT_TTL_MS;
  }

  override get(id: string, callback: Callback<SessionData | null>): void {
    this.#run(callback, async () => {
      const stored = await this.#order.run(id, 'get', () => this.#keys.getWithExpiry(id));
      if (stored === undefined) {
        return null;
      }
      const session = this.#load(id, stored.value);
      // A touch extends only the key. With the date in the JSON, a handler that saves early would end the session.
      if (session.cookie?.expires && stored.expiresAt) {
        session.cookie.expires = stored.expiresAt;
      }
      return session;
    });
  }

  override set(id: string, session: SessionData, callback?: Callback<void>): void {
    this.#run(callback, async () => {
      const [value, ttlMs] = [JSON.stringify(session), this.#ttlMs(session)];
      const origin = this.#origins.get(session);
      const isStored = origin?.id === id;
      if (isStored && ttlMs > 0) {
        const change = (stored: string): string => resolveSaves(origin.json, stored, value);
        await this.#order.run(id, 'exclusive', () => this.#keys.replace(id, change, ttlMs));
      } else {
        await this.#order.run(id, ttlMs > 0 ? 'put' : 'exclusive', () => this.#keys.put({ key: id, value, ttlMs }));
      }
      // A request may save its new session early, and again when it ends. Plain data has no ID, and may be reused.
      if (isStored || 'id' in session) {
        this.#remember(id, session, value);
      }
    });
  }

  /** Moves the session's expiry to that of its cookie, and leaves its data unchanged. */
  override touch(id: string, session: SessionData, callback?: Callback<void>): void {
    this.#run(callback, async () => {
      const [origin, ttlMs] = [this.#origins.get(session), this.#ttlMs(session)];
      if (ttlMs <= 0) {
        await this.#order.run(id, 'exclusive', () => this.#keys.delete(id));
      } else if (origin?.id === id && Math.abs(origin.maxAge - maxAgeOf(session)) <= MAX_AGE_DRIFT_MS) {
        await this.#order.run(id, 'touch', () => this.#keys.touch(id, ttlMs));
      } else {
        // The cookie's lifetime may have changed. Later requests need the new one, and a touch cannot shorten a TTL.
        const change = (json: string): string => JSON.stringify({ ...JSON.parse(json), cookie: session.cookie });
        await this.#order.run(id, 'exclusive', () => this.#keys.replace(id, change, ttlMs));
      }
    });
  }

  override destroy(id: string, callback?: Callback<void>): void {
    this.#run(callback, () => this.#order.run(id, 'exclusive', () => this.#keys.delete(id)));
  }

  /** Returns all sessions by ID. Like `length` and `clear`, it scans the cluster. */
  override all(callback: Callback<Record<string, SessionData>>): void {
    this.#run(callback, async () => {
      const sessions = new Map<string, SessionData>();
      for await (const [id, json] of this.#keys.entries()) {
        sessions.set(id, this.#load(id, json));
      }
      return Object.fromEntries(sessions);
    });
  }

  override length(callback: Callback<number>): void {
    this.#run(callback, () => this.#keys.count());
  }

  override clear(callback?: Callback<void>): void {
    this.#run(callback, () => this.#keys.clearSessions());
  }

  /** Called by express-session to turn the result of `get` into `req.session`. */
  override createSession(...[request, data]: Parameters<Store['createSession']>): ReturnType<Store['createSession']> {
    const session = super.createSession(request, data);
    const origin = this.#origins.get(data);
    if (origin !== undefined) {
      this.#origins.set(session, origin);
    }
    return session;
  }

  #load(id: string, json: string): SessionData {
    const session: SessionData = JSON.parse(json);
    this.#remember(id, session, json);
    return session;
  }

  #remember(id: string, session: SessionData, json: string): void {
    this.#origins.set(session, { id, json, maxAge: maxAgeOf(session) });
  }

  #ttlMs({ cookie }: SessionData): number {
    return cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#defaultTtlMs;
  }

  /** Calls back outside the promise chain, so that an exception in the callback is not taken for a store failure. */
  #run<T>(callback: Callback<T> | undefined, call: () => Promise<T>): void {
    call().then(
      (result) => callback && process.nextTick(callback, null, result),
      (error: unknown) => (callback ? process.nextTick(callback, error) : process.emitWarning(String(error))),
    );
  }
}

function maxAgeOf({ cookie }: SessionData): number {
  return Number(cookie?.originalMaxAge ?? 0);
}
