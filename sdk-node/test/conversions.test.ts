/** No key or value is converted silently, and an update changes only what its function changes. */

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';

import { type Client, codecs, resolvers } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

const LONG = '1234.123456789012345678';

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

it('what is neither bytes nor well-formed text is refused everywhere', async () => {
  const transferred = new Uint8Array(4);
  structuredClone(transferred, { transfer: [transferred.buffer] });
  const bucket = db.bucket('refused');
  const unchanged = db.bucket('refused', { codec: { encode: (value: string) => value, decode: String } });
  for (const given of [
    'a\ud800',
    new Int32Array(1),
    new DataView(new ArrayBuffer(1)),
    new ArrayBuffer(1),
    transferred,
  ]) {
    const wrong = given as string;
    const calls = [
      () => bucket.get(wrong),
      () => bucket.put('key', wrong),
      () => bucket.putMany([['key', wrong]]),
      () => bucket.update('key', () => wrong),
      () => bucket.group(wrong),
      () => bucket.group('g').list({ start: wrong }),
      () => bucket.scan({ prefix: wrong }),
      () => unchanged.put('key', wrong),
    ];
    for (const call of calls) {
      await assert.rejects(async () => call(), { name: 'TypeError', message: /lone surrogates|pass / });
    }
  }
  assert.equal(await bucket.exists('key'), false);
  await bucket.put('😀', new Uint8Array(0));
  assert.deepEqual(await bucket.getValue('😀'), Buffer.alloc(0));
});

it("a session's token is not ignored in place of the session", async () => {
  await assert.rejects(db.get('key', { session: 'token' as never }), /pass new Session/);
});

it('an update keeps long numbers or fails', async () => {
  type Account = { balance: unknown; visits: number };
  const visit = (numbers?: 'decimal' | 'float'): Promise<unknown> =>
    db
      .bucket('default', { codec: codecs.json<Account>(undefined, { numbers }) })
      .update('account', ([old]) => ({ balance: old?.balance, visits: (old?.visits ?? 0) + 1 }));
  await db.put('account', `{"balance":${LONG},"visits":0}`);
  await assert.rejects(visit(), { name: 'DecodeError', message: /numbers: 'decimal'/ });
  await visit('decimal');
  await visit('float');
  assert.equal(String(await db.getValue('account')), `{"balance":${LONG},"visits":2}`);
});

it('maps and the union resolver keep long numbers', async () => {
  const map = db.map<unknown>('map');
  await map.put('a', new codecs.Decimal(LONG));
  const exact = new Map([['a', new codecs.Decimal(LONG)]]);
  await assert.rejects(map.get(), { name: 'DecodeError' });
  assert.deepEqual(await map.get({ numbers: 'decimal' }), exact);
  assert.deepEqual((await db.get('map'))?.content, exact);
  const sets = [`[${LONG},9007199254740992]`, '[9007199254740993]'].map((set) => Buffer.from(set));
  assert.equal(String(resolvers.unionOfJsonSets(sets)), `[${LONG},9007199254740992,9007199254740993]`);
});

it('an update keeps the fields that a schema leaves out', async () => {
  type Cart = { lines: { sku: string; count: number }[] };
  const parse = (value: unknown): Cart => ({ lines: (value as Cart).lines.map(({ sku, count }) => ({ sku, count })) });
  const carts = db.bucket('default', { codec: codecs.json(parse) });
  const stored = (count: number): string => `{"lines":[{"count":${count},"gift":true,"sku":"tea"}],"note":"hi"}`;
  await db.put('cart', stored(1));
  await carts.update('cart', () => ({ lines: [{ sku: 'tea', count: 2 }] }));
  const renamed = carts.update('cart', () => ({ lines: [{ sku: 'jam', count: 2 }] }));
  await assert.rejects(renamed, { name: 'TypeError', message: /"gift".*add the missing fields/ });
  assert.equal(String(await db.getValue('cart')), stored(2));
});
