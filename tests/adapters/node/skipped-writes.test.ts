/** A write that the Keyv adapter does not store is never reported as stored. */

import Keyv5 from 'keyv';
import Keyv6 from 'keyv6';
import { Client, TooLargeError } from 'quorate';
import { KeyvQuorate } from 'quorate/keyv';
import { afterAll, expect, inject, it } from 'vitest';

const HUGE = 'x'.repeat(1024 * 1024 + 1);
const HOUR_MS = 3_600_000;
const ENTRIES = [HUGE, 'small'].map((value, at) => ({ key: `key-${at}`, value }));

const client = Client.lazy(`quorate://${inject('endpoints')}/skipped?timeout=30s`);
afterAll(() => client.close());

it('returns false and deletes an old entry that expires', async () => {
  const store = () => new KeyvQuorate(client);
  for (const cache of [store(), new Keyv5(store()), new Keyv6(store())]) {
    expect([await cache.set('key', 'old', HOUR_MS), await cache.set('key', HUGE)]).toEqual([true, false]);
    expect(await cache.has('key')).toBe(false);
    expect(await cache.setMany(ENTRIES)).toEqual([false, true]);
  }
});

it.each([
  ['keeps an old entry without a TTL', { bucket: 'skipped' }, 'old'],
  ['deletes any old entry if the bucket evicts', { bucket: 'skipped-evicting', maxBytes: '10MB' }, undefined],
])('%s', async (_, options, left) => {
  const store = new KeyvQuorate(client, options);
  await store.set('lasting', 'old');
  expect([await store.set('lasting', HUGE, HOUR_MS), await store.get('lasting')]).toEqual([false, left]);
});

it('throws if the caller asked for errors', async () => {
  const cache = new Keyv5(new KeyvQuorate(client), { throwOnErrors: true });
  await cache.set('key', 'old', HOUR_MS);
  await expect(cache.set('key', HUGE)).rejects.toThrow(TooLargeError);
  expect(await cache.has('key')).toBe(false);
});

it('fails and keeps the old entry with strictWrites', async () => {
  const store = new KeyvQuorate(client, { strictWrites: true });
  await store.set('key-0', 'old');
  await expect(store.set('key-0', HUGE)).rejects.toThrow(TooLargeError);
  await expect(store.setMany(ENTRIES)).rejects.toThrow(TooLargeError);
  expect(await store.get('key-0')).toBe('old');
});

it('returns false under Keyv 6 after the adapter was logged or copied', async () => {
  const store = new KeyvQuorate(client);
  JSON.stringify([store, { ...store.opts }]);
  expect(await new Keyv6(store).set('key', HUGE)).toBe(false);
});
