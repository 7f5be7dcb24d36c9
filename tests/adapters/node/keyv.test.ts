/** Tests what Keyv's own suite leaves out. */

import Keyv5 from 'keyv';
import Keyv6 from 'keyv6';
import { Client, ClientClosedError, ConflictError, Context } from 'quorate';
import { KeyvQuorate } from 'quorate/keyv';
import { afterAll, describe, expect, inject, it, onTestFinished, vi } from 'vitest';

const url = (path = '') => `quorate://${inject('endpoints')}${path}?timeout=30s`;
const client = Client.lazy(url());
afterAll(() => client.close());

function adapter(namespace: string): KeyvQuorate {
  return Object.assign(new KeyvQuorate(client), { namespace });
}

async function collect(entries: AsyncIterable<unknown[]> | undefined): Promise<Map<unknown, unknown>> {
  const all = new Map();
  for await (const [key, value] of entries ?? []) all.set(key, value);
  return all;
}

type Common = Pick<Keyv5, 'namespace' | 'set' | 'iterator' | 'clear' | 'hasMany'> & {
  get(key: string): Promise<unknown>;
  getMany(keys: string[]): Promise<unknown[]>;
  setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<unknown>;
  deleteMany(keys: string[]): Promise<unknown>;
};

describe.each<[number, (namespace: string) => Common]>([
  [5, (namespace: string) => new Keyv5(new KeyvQuorate(client), { namespace: `5-${namespace}` })],
  [6, (namespace: string) => new Keyv6(new KeyvQuorate(client), { namespace: `6-${namespace}` })],
])('Keyv %i', (_, open) => {
  it('writes, reads and deletes more keys than fit in a batch', async () => {
    const keyv = open('batch');
    const entries = Array.from({ length: 501 }, (_, value) => ({ key: `key-${value}`, value }));
    const keys = entries.map(({ key }) => key);
    expect(await keyv.setMany(entries)).toEqual(keys.map(() => true));
    expect(await keyv.getMany([...keys, 'none'])).toEqual([...entries.map(({ value }) => value), undefined]);
    await keyv.deleteMany(keys);
    expect(await keyv.hasMany(keys)).toEqual(keys.map(() => false));
    await keyv.setMany(entries);
    expect((await collect(keyv.iterator?.(undefined))).size).toBe(501);
    await keyv.clear();
    expect(await keyv.hasMany(keys)).toEqual(keys.map(() => false));
  });

  it('keeps namespaces apart when one starts with another', async () => {
    const [outer, ...others] = ['a', 'ab', 'a/b', 'a%2Fb', 'a:b', 'n'.repeat(2000), `${'n'.repeat(2000)}x`].map(open);
    await outer.set('b/key', 'outer');
    await Promise.all(others.map((keyv, at) => keyv.set('key', at)));
    expect(await collect(outer.iterator?.(undefined))).toEqual(new Map([['b/key', 'outer']]));
    await outer.clear();
    expect(await outer.get('b/key')).toBeUndefined();
    expect(await Promise.all(others.map((keyv) => keyv.get('key')))).toEqual([0, 1, 2, 3, 4, 5]);
  });

  it('expires values in the cluster, and a later write without a TTL removes it', async () => {
    const keyv = open('ttl');
    await keyv.set('kept', 1, 300);
    await keyv.set('kept', 2);
    await keyv.set('single', 1, 300);
    await keyv.setMany([{ key: 'batched', value: 1, ttl: 300 }]);
    const stored = () => collect(adapter(keyv.namespace ?? '').iterator());
    await expect.poll(async () => (await stored()).size, { timeout: 60_000 }).toBe(1);
    expect(await keyv.get('kept')).toBe(2);
  });
});

it('stores keys at, around and far beyond the length limit', async () => {
  const store = adapter('long');
  const limit = 1024 - 'long/'.length;
  const keys = [-1, 0, 1, 100_000].map((extra) => 'k'.repeat(limit + extra));
  keys.push('', 'é'.repeat(2000), `${'é'.repeat(2000)}\n"`);
  for (const [at, key] of keys.entries()) await store.set(key, `line\n${at}`);
  expect(await store.getMany(keys)).toEqual(keys.map((_, at) => `line\n${at}`));
  expect(await collect(store.iterator())).toEqual(new Map(keys.map((key, at) => [key, `line\n${at}`])));
  expect(await store.deleteMany(keys)).toEqual(keys.map(() => true));
  expect((await collect(store.iterator())).size).toBe(0);
});

it('reports one of many concurrent deletes as successful', async () => {
  const store = adapter('deletes');
  await store.set('key', 'value');
  const results = await Promise.all(Array.from({ length: 20 }, () => store.delete('key')));
  expect(results.filter(Boolean)).toHaveLength(1);
});

it('reports a delete that races with a write as successful', async () => {
  const store = adapter('overwritten');
  for (let round = 0; round < 20; round++) {
    await store.set('key', 'old');
    const [deleted] = await Promise.all([store.delete('key'), store.set('key', 'new')]);
    expect(deleted).toBe(true);
    expect(await store.get('key')).not.toBe('old');
  }
});

it('keeps the last entry of a repeated key, and deletes one whose TTL is over', async () => {
  const store = adapter('repeated');
  await store.setMany(['1', '2', '3'].map((value) => ({ key: 'key', value })));
  expect(await store.get('key')).toBe('3');
  await store.set('key', '4', -1);
  expect(await store.has('key')).toBe(false);
});

it('makes its bucket evict if it has a size', async () => {
  await new KeyvQuorate(client, { bucket: 'sized', maxBytes: '2MB' }).set('key', 'value');
  const info = (await client.buckets()).find(({ name }) => name === 'sized');
  expect(info).toMatchObject({ maxBytes: 2_000_000, whenFull: 'evict' });
});

it('warns and works if its options are refused', async () => {
  onTestFinished(() => {
    vi.restoreAllMocks();
  });
  await client.ensureBucket('protected', { conflictRule: 'strong', deletionProtection: true });
  const warn = vi.spyOn(process, 'emitWarning').mockReturnValue();
  const store = new KeyvQuorate(client, { bucket: 'protected', maxBytes: '2MB' });
  await store.set('key', 'value');
  expect(await store.delete('key')).toBe(true);
  expect(warn).toHaveBeenCalledOnce();
});

it('reports the result of each delete to Keyv 6, and one result to Keyv 5', async () => {
  const [five, six] = [new Keyv5(new KeyvQuorate(client)), new Keyv6(new KeyvQuorate(client))];
  await Promise.all([five.set('present', 1), five.set('other', 1), six.set('present', 1)]);
  expect(await six.deleteMany(['present', 'absent', 'present'])).toEqual([true, false, false]);
  expect([await five.deleteMany(['present', 'absent']), await five.deleteMany(['other'])]).toEqual([false, true]);
});

it("uses the URL's bucket, and closes only a client of its own", async () => {
  const [named, unnamed] = [new KeyvQuorate(url('/named')), new KeyvQuorate(url())];
  await named.set('key', 'named');
  await unnamed.set('key', 'unnamed');
  await Promise.all([named, unnamed, adapter('')].map((store) => store.disconnect()));
  expect((await client.bucket('named').get('/key'))?.text()).toBe('named');
  expect((await client.bucket('keyv').get('/key'))?.text()).toBe('unnamed');
  await expect(named.get('key')).rejects.toThrow(ClientClosedError);
});

it('uses the bucket in the URL of a given client, unless an option names another', async () => {
  const given = Client.lazy(url('/given'));
  onTestFinished(() => given.close());
  await new KeyvQuorate(given).set('where', 'given');
  await new KeyvQuorate(given, { bucket: 'keyv' }).set('where', 'keyv');
  for (const name of ['given', 'keyv']) expect((await given.bucket(name).get('/where'))?.text()).toBe(name);
});

it('creates its bucket at the first call, and tries again after a failure', async () => {
  const store = new KeyvQuorate(client, { bucket: 'occupied' });
  await client.ensureBucket('occupied', { conflictRule: 'last-writer-wins' });
  await expect(store.set('key', 'value')).rejects.toThrow(ConflictError);
  await client.dropBucket('occupied');
  await store.set('key', 'value');
  expect(await store.get('key')).toBe('value');
});

it('refuses a malformed URL at once', () => {
  expect(() => new KeyvQuorate('quorate://127.0.0.1?levle=one')).toThrow(/levle/);
});

it('reports a failed get, which Keyv 5 throws only on request', async () => {
  const store = new KeyvQuorate(url());
  await store.disconnect();
  const [keyv, listener] = [new Keyv5(store), vi.fn()];
  keyv.on('error', listener);
  expect(await keyv.get('key')).toBeUndefined();
  expect(listener).toHaveBeenCalledOnce();
  await expect(new Keyv5(store, { throwOnErrors: true }).get('key')).rejects.toThrow(ClientClosedError);
});

it('returns the last of concurrent values from an ordinary bucket', async () => {
  const store = new KeyvQuorate(client, { bucket: 'ordinary', conflictRule: 'siblings' });
  await store.set('key', 'first');
  await client.bucket('ordinary').put('/key', 'last', { context: Context.EMPTY, level: 'quorum' });
  expect(await collect(store.iterator())).toEqual(new Map([['key', 'last']]));
  expect([await store.get('key'), await store.delete('key'), await store.has('key')]).toEqual(['last', true, false]);
});
