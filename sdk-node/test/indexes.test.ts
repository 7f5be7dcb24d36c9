/** Secondary indexes, and the iterators over all pages. Compiling it checks their types. */

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';

import { type Client, codecs, InvalidRequestError, type Scanned } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

let cluster: LocalCluster;
let db: Client;

before(async () => {
  cluster = await LocalCluster.start({ nodes: 1, settings: NODE_SETTINGS });
  db = await cluster.client(PATIENT);
});

after(async () => {
  await db?.close();
  await cluster?.close();
});

async function names<T>(items: Iterable<Scanned<T>> | AsyncIterable<Scanned<T>>): Promise<string[]> {
  const all: string[] = [];
  for await (const { group, key } of items) all.push(group === undefined ? `${key}` : `${group}/${key}`);
  return all;
}

it('a shop finds its orders', async () => {
  const now = 10_000.5;
  const orders = await db.ensureBucket('orders', {
    codec: codecs.json<{ user: string; status: string; at: number }>(),
    indexes: { mine: ['user', 'at'], due: ['status', 'at'] },
  });
  await orders.put('old', { user: 'ann', status: 'unpaid', at: 1 });
  await orders.put('new', { user: 'ann', status: 'unpaid', at: now });
  await orders.put('paid', { user: 'bob', status: 'paid', at: 2 });

  const page = await orders.index('mine').list({ equal: ['ann'], reverse: true, limit: 20 });
  assert.deepEqual([page.items.map(({ found }) => found.value.at), page.next], [[now, 1], null]);
  assert.equal(await orders.index('due').count({ equal: ['unpaid'], end: now - 3600 }), 1);
});

it('an index of existing values is read in pages, and dropped', async () => {
  const bucket = db.bucket('paged', { codec: codecs.json<{ owner: string | null; at: Date }>() });
  await bucket.putMany([0, 1, 2, 3, 4].map((n) => [`k${n}`, { owner: null, at: new Date(n) }] as const));
  await bucket.put('owned', { owner: 'ann', at: new Date(3) });
  await db.ensureBucket('paged', { indexes: { owner: ['owner', 'at'] } });
  const info = { name: 'owner', fields: ['owner', 'at'], isGrouped: false, isReady: true, progress: 1 };
  assert.deepEqual(await bucket.indexes(), [info]);

  const [index, range] = [bucket.index('owner'), { equal: [null], start: new Date(2) }];
  const first = await index.list({ ...range, limit: 2 });
  const second = await index.list({ ...range, limit: 2, after: first.next });
  assert.deepEqual([await names(first.items), await names(second.items)], [['k2', 'k3'], ['k4']]);
  assert.deepEqual(await names(index.iterate({ ...range, reverse: true, pageSize: 2 })), ['k4', 'k3', 'k2']);

  await bucket.dropIndex('owner');
  assert.deepEqual(await bucket.indexes(), []);
  await assert.rejects(index.list(), InvalidRequestError);
});

it('a group index covers one group, and a bucket index all', async () => {
  const indexes = { indexes: { all: ['total'] }, groupIndexes: { price: ['total'] } };
  const shops = await db.ensureBucket('shops', { codec: codecs.json(), ...indexes });
  const shop = shops.group('shop-7');
  await shop.putMany(Object.entries({ a: { total: 12 }, b: { total: 9 }, c: { total: 3 } }));
  await shops.group('shop-8').put('d', { total: 1 });

  assert.deepEqual(await names((await shop.index('price').list({ end: 10n })).items), ['shop-7/c', 'shop-7/b']);
  assert.deepEqual(await names(shops.index('all').iterate({ end: 5 })), ['shop-8/d', 'shop-7/c']);
  assert.deepEqual(await names(shop.iterate({ pageSize: 2 })), ['shop-7/a', 'shop-7/b', 'shop-7/c']);
});

it('bad input is refused', async () => {
  await assert.rejects(db.ensureBucket('bad', { codec: codecs.text, indexes: { n: ['n'] } }), /indexes need JSON/);
  await assert.rejects(db.ensureBucket('bad', { indexes: { n: 'name' as never } }), /an array of field names/);
  assert.deepEqual(await db.bucket('bad').indexes(), []);

  const index = (await db.ensureBucket('bad', { indexes: { n: ['n'] } })).index('n');
  for (const value of [Number.NaN, Infinity, undefined, Buffer.from('ann'), ['ann'], {}, new Date(Number.NaN)]) {
    await assert.rejects(index.list({ equal: [value as never] }), /^TypeError: equal: expected a string, /);
  }
  for (const options of ['ann', ['ann'], { equal: 'ann' }, { equal: null }, { limit: 1 }]) {
    await assert.rejects(index.count(options as never), TypeError);
  }
  await assert.rejects(index.list({ start: 1, end: 'z' }), InvalidRequestError);
  await assert.rejects(index.list({ after: 'foreign' }), InvalidRequestError);
});
