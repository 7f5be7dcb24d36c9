/** What is particular to Node in secondary indexes: codecs, and the types of arguments. The rest is a scenario. */

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';

import { type Client, codecs, type Scanned } from 'quorate';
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

it('a query converts a Date as the JSON codec does, and refuses it with another codec', async () => {
  const codec = codecs.json<{ at: Date | string }>();
  const events = await db.ensureBucket('events', { codec, indexes: { at: ['at'] } });
  await events.putMany([999, 1000, 1001].map((ms) => [`k${ms}`, { at: new Date(ms) }] as const));
  const { items } = await events.index('at').list({ equal: [new Date(1000)] });
  assert.deepEqual(
    items.map(({ found }) => found.value.at),
    ['1970-01-01T00:00:01.000Z'],
  );
  assert.deepEqual(await names(events.index('at').iterate({ start: new Date(1000) })), ['k1000', 'k1001']);

  const own = { ...codec, encode: ({ at }: { at: Date | string }) => JSON.stringify({ at: Number(at) }) };
  const index = db.bucket('events', { codec: own }).index('at');
  await assert.rejects(index.count({ end: new Date(1000) }), /^TypeError: end: it is unknown how this codec stores/);
});

it('results name their groups, and a bigint is a number', async () => {
  const indexes = { indexes: { all: ['total'] }, groupIndexes: { price: ['total'] } };
  const shops = await db.ensureBucket('shops', { codec: codecs.json(), ...indexes });
  const shop = shops.group('shop-7');
  await shop.putMany(Object.entries({ a: { total: 12 }, b: { total: 3 } }));
  await shops.put('plain', { total: 1 });

  assert.deepEqual(await names((await shop.index('price').list({ end: 10n })).items), ['shop-7/b']);
  assert.deepEqual(await names(shops.index('all').iterate({ end: 5 })), ['plain', 'shop-7/b']);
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
});
