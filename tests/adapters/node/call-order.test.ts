/** An adapter's calls on one key take effect in the order in which they were made, even if none is awaited. */

import { promisify } from 'node:util';
import type { SessionData } from 'express-session';
import { Bucket, Client } from 'quorate';
import { SessionStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import { afterAll, afterEach, describe, expect, inject, it, vi } from 'vitest';

const HUGE = 'x'.repeat(1024 * 1024 + 1);

const client = Client.lazy(`quorate://${inject('endpoints')}?timeout=30s`);
afterAll(() => client.close());
afterEach(() => vi.restoreAllMocks());

describe.each(['strong', 'siblings'] as const)('in a %s bucket', (conflictRule) => {
  const options = { bucket: `order-${conflictRule}`, conflictRule };
  const cache = new KeyvQuorate(client, { ...options, maxBytes: '100MB' });

  it('Keyv orders calls around a delete', async () => {
    await cache.set('key', 'old');
    const calls = [cache.get('key'), cache.delete('key'), cache.has('key'), cache.set('key', 'new'), cache.get('key')];
    expect(await Promise.all(calls)).toEqual(['old', true, false, true, 'new']);
    await Promise.all([cache.set('key', 'expired', -1), cache.set('key', 'last')]);
    expect(await cache.get('key')).toBe('last');
  });

  it('a skipped write deletes only earlier values', async () => {
    for (const values of [[HUGE, 'small'], [HUGE], ['small', HUGE], [HUGE, 'small', HUGE]]) {
      const expected = values.at(-1) === HUGE ? undefined : 'small';
      const [sets, read] = [values.map((value) => cache.set('key', value)), cache.get('key')];
      expect(await Promise.all(sets)).toEqual(values.map((value) => value !== HUGE));
      expect([await read, await cache.get('key')]).toEqual([expected, expected]);
    }
  });

  it('every entry of a long list keeps its place', async () => {
    const keys = Array.from({ length: 501 }, (_, at) => `${at}`);
    const [, , values, isDeleted] = await Promise.all([
      cache.setMany(keys.map((key) => ({ key, value: 'first' }))),
      cache.set('500', 'second'),
      cache.getMany(keys),
      cache.deleteMany(keys),
      cache.set('500', 'third'),
    ]);
    expect([values[0], values[500], await cache.get('500')]).toEqual(['first', 'second', 'third']);
    expect(isDeleted).toEqual(keys.map(() => true));
  });

  it('express-session orders set, touch, destroy and get', async () => {
    const store = new SessionStore({ client, conflictRule, bucket: `${options.bucket}-sessions` });
    const get = () => promisify(store.get).call(store, 'id');
    const session = (originalMaxAge: number): SessionData => ({ cookie: { originalMaxAge } });
    store.set('id', session(1));
    store.touch('id', session(2));
    const touched = get();
    store.destroy('id');
    const destroyed = get();
    store.set('id', session(3));
    expect(await Promise.all([touched, destroyed, get()])).toEqual([session(2), null, session(3)]);
  });
});

it.each(['get', 'put'] as const)('a %s does not wait for another, and a failure blocks nothing', async (method) => {
  const cache = new KeyvQuorate(client);
  const failures: Array<(error: Error) => void> = [];
  const spy = vi.spyOn(Bucket.prototype, method);
  spy.mockImplementation(() => new Promise<never>((_, reject) => failures.push(reject)));
  const calls = ['a', 'b', 'c'].map((value) => (method === 'get' ? cache.get('hot') : cache.set('hot', value)));
  await expect.poll(() => failures.length, { timeout: 60_000 }).toBe(3);
  spy.mockRestore();
  const deleted = cache.delete('hot');
  for (const fail of failures) fail(new Error('failed'));
  await Promise.allSettled(calls);
  expect(await deleted).toBe(false);
});
