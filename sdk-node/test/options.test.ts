/** Options that the client does not know, numbers beyond 2^53, and a lock whose request is aborted. */

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';

import { type Client, codecs, Context, InvalidRequestError } from 'quorate';
import type { Bucket } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

let cluster: LocalCluster;
let db: Client;
let strong: Bucket;

before(async () => {
  cluster = await LocalCluster.start({
    nodes: 1,
    settings: { ...NODE_SETTINGS, buckets: '{strong={conflict_rule="strong"}}' },
  });
  db = await cluster.client(PATIENT);
  strong = db.bucket('strong');
});

after(async () => {
  await db?.close();
  await cluster?.close();
});

function wrong(value: unknown): never {
  return value as never;
}

it('an unknown option is refused', async () => {
  const expiry = { ttl: 60, ttl_ms: 60, ttlSeconds: 60, EX: 60, expiresIn: 60 };
  const context = Context.EMPTY;
  const cases: Array<[(options: never) => unknown, object]> = [
    [(options) => db.get('refused', options), { consistency: 'all', requestId: 7, nx: false, ttlMs: 60 }],
    [(options) => db.put('refused', 'a', options), { ...expiry, ifAbsent: true, ctx: context }],
    [(options) => db.putMany([['refused', 'a']], options), { ...expiry, context }],
    [
      (options) => db.putMany([{ key: 'refused', value: 'a', ...(options as object) }]),
      { ttl: 60, expiresAt: new Date(), ifAbsent: true },
    ],
    [(options) => db.counter('refused').add(1, options), { idempotency_key: 'order' }],
    [(options) => db.get('refused', options), { renew: 60 }],
    [async (options) => db.bucket('refused', options), { conflictRule: 'strong' }],
    [(options) => db.ensureBucket('refused', options), { deleteProtection: true }],
    [(options) => db.deleteMany(['refused'], options), { context }],
    [(options) => db.update('refused', () => 'a', options), expiry],
    [(options) => strong.increment('refused', 1, options), { ...expiry, min: 0 }],
    [(options) => db.counter('refused').add(-1, options), { minimum: 0, maximum: 5 }],
    [(changes) => db.map('refused').edit(changes), { set: { a: 1 }, ttlMs: 60 }],
    [(options) => db.expire('refused', 60, options), { NX: true }],
    [(options) => strong.lock('refused', { ttlMs: 60, ...(options as object) }), { wait: 5, auto_renew: true }],
    [(options) => db.scan(options), { reverse: true, keyPrefix: 'a' }],
    [(options) => db.group('g').list(options), { from: 'a', cursor: 'a', desc: true }],
    [(options) => db.ensureBucket('b', options), { conflict_rule: 'strong' }],
    [(options) => db.watch(options), { key: 'a', token: 'a' }],
    [(options) => db.bucket('b', options), expiry],
    [(options) => cluster.client(options), { tls: true, tls_ca: 'ca.pem', password: 'secret' }],
  ];
  for (const [run, options] of cases) {
    for (const [name, value] of Object.entries(options)) {
      const expected = { name: 'TypeError', message: new RegExp(`^${name}: unsupported option; `) };
      await assert.rejects(async () => run(wrong({ [name]: value })), expected, `${name} in ${run}`);
    }
  }
  assert.throws(() => db.watch(wrong('prefix')), TypeError);
  await assert.rejects(db.put('refused', 'a', wrong(context)), TypeError);
  assert.equal(await db.get('refused'), null);
});

it('a delete refuses arguments that name a part of what it deletes', async () => {
  const bucket = db.bucket('parts');
  await Promise.all([bucket.set('s').add('tea'), bucket.map('m').put('tea', 1), bucket.counter('c').add(1)]);
  const collections = [
    ...[bucket.set('s'), bucket.map('m'), bucket.counter('c')].map((handle) => handle.delete.bind(handle)),
    (part: never) => db.emptyBucket('parts', part),
    (part: never) => db.dropBucket('parts', part),
  ];
  const parts = [['tea'], [], new Set(['tea']), ['tea'].values(), /tea/, Promise.resolve('tea'), { fields: ['tea'] }];
  for (const part of [...parts, { prefix: 't', timeoutMs: 60_000 }]) {
    for (const run of collections) await assert.rejects(run(wrong(part)), TypeError);
  }
  await assert.rejects(bucket.map('m').delete(wrong({ tea: true })), TypeError);
  await bucket.map('absent').delete(wrong({ unset: undefined }));
  for (const part of parts) await assert.rejects(bucket.delete('m', wrong(part)), TypeError);
  await assert.rejects(bucket.deleteMany([wrong({ key: 'm', ctx: Context.EMPTY })]), TypeError);
  await assert.rejects(bucket.putMany([wrong(['m', 'v', Context.ABSENT])]), TypeError);
  await assert.rejects(db.emptyBucket('parts', wrong({ level: 'each_quorum' })), TypeError);
  assert.throws(() => Reflect.apply(bucket.map, bucket, ['m', 'tea']), TypeError);
  assert.equal(await db.emptyBucket('parts', { timeoutMs: 60_000 }), 3);
});

it('an unknown option without a value is ignored, and the items of a list can be deleted', async () => {
  const group = db.group('tolerant');
  await group.put('a', 'a', wrong({ unset: undefined, empty: null }));
  await group.deleteMany((await group.list({ values: true, level: 'all' })).items);
  assert.equal(await group.count(), 0);
});

it('a scan honours a prefix', async () => {
  const bucket = db.bucket('prefixed');
  await bucket.putMany(['ann/1', 'ann', 'bob/ann/1'].map((key) => [key, 'v'] as const));
  const seen = [];
  for await (const { key } of bucket.scan({ prefix: 'ann/' })) seen.push(String(key));
  assert.deepEqual(seen, ['ann/1']);
});

it('an increment is exact, or writes nothing', async () => {
  for (const sign of [1, -1]) {
    const limit = sign * Number.MAX_SAFE_INTEGER;
    await strong.put('limit', String(limit - sign));
    assert.equal(await strong.increment('limit', sign), limit);
    await assert.rejects(strong.increment('limit', sign), InvalidRequestError);
    assert.equal(await strong.increment('limit', BigInt(2 * sign)), BigInt(limit) + BigInt(2 * sign));
  }
  await assert.rejects(strong.increment('limit', 2n ** 63n), TypeError);
});

it('the time to live of a bucket reaches its increments', async () => {
  await db.bucket('strong', { ttlMs: 3_600_000 }).increment('hourly');
  assert.ok((await strong.get('hourly'))?.expiresAt);
});

it('a lock whose request is aborted is not left held', async () => {
  const client = await cluster.client(PATIENT);
  const stop = new AbortController();
  const request = client.bucket('strong').lock('aborted', { ttlMs: 3_600_000, signal: stop.signal });
  // The event loop is blocked while the lock is granted.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
  stop.abort();
  await Promise.all([assert.rejects(request, { name: 'AbortError' }), client.close()]);
  assert.equal(await strong.exists('aborted'), false);
});

it('trim and clear delete nothing if an argument is wrong', async () => {
  const [group, ranking] = [db.group('kept'), db.ranking('kept')];
  await ranking.add('tea');
  const counts = [undefined, null, -1, 0.5, Number.NaN, '0', false].map((keepLast) => ({ keepLast }));
  for (const options of [undefined, 0, {}, { keepLast: 0, prefix: 'j' }, ...counts]) {
    await assert.rejects(group.trim(wrong(options)), TypeError);
  }
  for (const options of ['jam', ['jam'], 0, null, { prefix: undefined }, { level: 'all', keepLast: 1 }]) {
    await assert.rejects(group.clear(wrong(options)), TypeError);
    await assert.rejects(ranking.clear(wrong(options)), TypeError);
  }
  assert.deepEqual(await ranking.top(10, { bigint: true }), [['tea', 1n]]);
});

it("the client's own handles take a TTL, and a set refuses one", async () => {
  await db.counter('own', { ttlMs: 3_600_000 }).add();
  assert.ok((await db.get('own'))?.expiresAt);
  assert.throws(() => Reflect.apply(db.set, db, ['key', { ttlMs: 60 }]), TypeError);
});

it('counters, maps and groups apply their options over those of their bucket', async () => {
  const bucket = db.bucket('handles', { ttlMs: 86_400_000 });
  const hourly = { ttlMs: 3_600_000 };
  await bucket.counter('counter', hourly).add();
  await bucket.map('map', hourly).put('tea', 1);
  await bucket.group('group', hourly).put('item', 'tea');
  await bucket.group('group').counter('nested', hourly).add();
  await bucket.counter('inherited', { level: 'all' }).add();
  await bucket.counter('call', hourly).add(1, { ttlMs: 7_200_000 });
  const found = await Promise.all([
    ...['item', 'nested'].map((key) => bucket.group('group').get(key)),
    ...['counter', 'map', 'inherited', 'call'].map((key) => bucket.get(key)),
  ]);
  const hours = found.map((each) => Math.round((Number(each?.expiresAt) - Date.now()) / 3_600_000));
  assert.deepEqual(hours, [1, 1, 1, 1, 24, 2]);
  assert.equal(await bucket.group('group', { codec: codecs.text }).getValue('item'), 'tea');
  await assert.rejects(db.counter('replicas', { w: 9 }).add(), InvalidRequestError);
  for (const options of ['tea', ['tea'], { field: 'tea' }, { ttl: 60 }]) {
    assert.throws(() => bucket.map('map', wrong(options)), TypeError);
  }
  assert.equal(['a', 'b'].map(bucket.counter, bucket).length, ['a', 'b'].map(bucket.group, bucket).length);
});
