/** Keyv clears and evicts only its own entries, and never shares a bucket with express-session. */

import { promisify } from 'node:util';
import Keyv from 'keyv';
import { Client } from 'quorate';
import { SessionStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import { afterAll, expect, inject, it } from 'vitest';

const client = Client.lazy(`quorate://${inject('endpoints')}?timeout=30s`);
afterAll(() => client.close());

function cacheIn(bucket: string, namespace = 'pages'): Keyv {
  return new Keyv(new KeyvQuorate(client, { bucket, maxBytes: 200_000 }), { namespace, throwOnErrors: true });
}

function readSessionIn(bucket: string): Promise<unknown> {
  const store = new SessionStore({ client, bucket });
  return promisify(store.get).call(store, 'id');
}

it('refuses a bucket with other data, even under its own namespace', async () => {
  const orders = await client.ensureBucket('claims-orders', { conflictRule: 'strong' });
  await orders.put('order/1', 'paid');
  await expect(cacheIn(orders.name, 'order').clear()).rejects.toThrow(/quorate bucket claim claims-orders/);
  expect(await orders.exists('order/1')).toBe(true);
});

it('adopts the entries of an earlier release', async () => {
  const bucket = await client.ensureBucket('claims-earlier', { conflictRule: 'strong' });
  await bucket.put('pages/pages:home', '{"value":"html"}');
  await bucket.put('prices/prices:tea', '{"value":420}');
  expect(await cacheIn(bucket.name).get('home')).toBe('html');
});

it('neither evicts nor clears what the application writes later', async () => {
  const [cache, bucket] = [cacheIn('claims-later'), client.bucket('claims-later')];
  const pages = Array.from({ length: 100 }, (_, at) => `page-${at}`);
  await cache.set('home', 'html');
  await bucket.put('order/1', '{"value":420}');
  for (const page of pages) await cache.set(page, 'x'.repeat(10_000));
  const countPages = async (): Promise<number> => (await cache.hasMany(pages)).filter(Boolean).length;
  await expect.poll(countPages, { timeout: 60_000 }).toBeLessThan(25);
  await cache.clear();
  expect([await countPages(), await bucket.exists('order/1')]).toEqual([0, true]);
});

it('keeps caches and sessions apart, whichever comes first', async () => {
  await readSessionIn('claims-sessions');
  await expect(cacheIn('claims-sessions').set('home', 'html')).rejects.toThrow(/a session store has claimed/);
  await cacheIn('claims-cache').get('home');
  await expect(readSessionIn('claims-cache')).rejects.toThrow(/a cache has claimed/);
});
