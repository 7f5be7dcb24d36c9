/** A value that an adapter cannot decode is a miss, which can be overwritten and deleted, and is logged once. */

import { promisify } from 'node:util';
import middleware, { type SessionData } from 'express-session';
import Keyv from 'keyv';
import Keyv6 from 'keyv6';
import { Client } from 'quorate';
import { SessionStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import { afterAll, afterEach, describe, expect, inject, it, vi } from 'vitest';

const client = Client.lazy(`quorate://${inject('endpoints')}?timeout=30s`);
afterAll(() => client.close());
afterEach(() => vi.restoreAllMocks());

describe.each(['strong', 'siblings'] as const)('in a %s bucket', (conflictRule) => {
  const [cacheBucket, sessionBucket] = [`undecodable-${conflictRule}`, `undecodable-${conflictRule}-sessions`];

  /** Calls `check` with each kind of undecodable value in the key. */
  async function spoil(name: string, key: string, texts: string[], check: () => Promise<void>): Promise<void> {
    const warn = vi.spyOn(process, 'emitWarning').mockReturnValue();
    await client.ensureBucket(name, { conflictRule });
    const bucket = client.bucket(name, conflictRule === 'strong' ? {} : { level: 'all' });
    for (const value of [Buffer.from([0x81, 0xff]), Buffer.from([0x80]), ...texts]) {
      await bucket.put(key, value);
      await check();
    }
    if (conflictRule === 'siblings') {
      await bucket.delete(key);
      await bucket.counter(key).add(1);
      await check();
    }
    expect(warn).toHaveBeenCalledOnce();
  }

  it.each([false, true])('Keyv misses, with requireJson %s', async (requireJson) => {
    const store = new KeyvQuorate(client, { bucket: cacheBucket, conflictRule, requireJson });
    const keyv = new Keyv(store, { throwOnErrors: true });
    // It claims the bucket while that is still empty.
    await keyv.has('other');
    const texts = requireJson ? ['', 'text', 'null', '[1]', '{"value":'] : [];
    await spoil(cacheBucket, 'keyv/keyv:key', texts, async () => {
      expect([await keyv.get('key'), ...(await keyv.getMany(['key']))]).toEqual([undefined, undefined]);
      expect([await keyv.has('key'), ...(await keyv.hasMany(['key']))]).toEqual([false, false]);
      expect(await keyv.iterator?.(undefined).next()).toMatchObject({ done: true });
      expect([await keyv.set('key', 1), await keyv.get('key')]).toEqual([true, 1]);
    });
  });

  it('express-session misses', async () => {
    const store = new SessionStore({ client, bucket: sessionBucket, conflictRule });
    middleware({ store, secret: 'test', resave: false, saveUninitialized: false });
    const session: SessionData = { cookie: { originalMaxAge: null } };
    const texts = ['text', 'null', '7', '[1]', '{"cookie":', '{"user":"ann"}'];
    await spoil(sessionBucket, 'session/id', texts, async () => {
      await promisify(store.touch).call(store, 'id', session);
      expect(await promisify(store.get).call(store, 'id')).toBeNull();
      expect([await promisify(store.all).call(store), await promisify(store.length).call(store)]).toEqual([{}, 0]);
      await promisify(store.set).call(store, 'id', session);
      expect(await promisify(store.get).call(store, 'id')).toEqual(session);
    });
  });
});

it('Keyv reads a format that is JSON only for some values', async () => {
  const compression = {
    compress: async (text: string) => (text.length < 50 ? text : btoa(text)),
    decompress: async (text: string) => (text.startsWith('{') ? text : atob(text)),
  };
  const [writer, reader] = [0, 1].map(() => new Keyv6(new KeyvQuorate(client), { compression, namespace: 'formats' }));
  await writer.set('long', 'x'.repeat(50));
  await reader.set('short', 'x');
  expect(await reader.get('long')).toBe('x'.repeat(50));
});
