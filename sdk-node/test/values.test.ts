/** Codecs, expiry, counters, sets, maps, groups, URLs and buckets. Compiling it checks their types. */

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { after, before, describe, it } from 'node:test';
import { promisify } from 'node:util';

import { Client, ConflictError, Context, codecs, DecodeError, Found, InvalidRequestError } from 'quorate';
import type { Bucket, Change, Page, Watch } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

interface Product {
  price: number;
  tags?: string[];
}

const HOUR = 3_600_000;

let cluster: LocalCluster;
let db: Client;

before(async () => {
  cluster = await LocalCluster.start({ nodes: 1, settings: NODE_SETTINGS, buckets: { names: 'strong' } });
  db = await cluster.client(PATIENT);
});

after(async () => {
  await db?.close();
  await cluster?.close();
});

async function nextChange<T>(watch: Watch<T>): Promise<Change<T>> {
  const { value } = await watch.next();
  assert.ok(value);
  return value;
}

async function hoursLeft<T>(bucket: Bucket<T>, key: string): Promise<number> {
  return Math.round((Number((await bucket.get(key))?.expiresAt) - Date.now()) / HOUR);
}

describe('a codec', () => {
  it('applies to every call that takes or returns a value', async () => {
    const products: Bucket<Product> = db.bucket('names', { codec: codecs.json<Product>() });
    await products.put('tea', { tags: ['green'], price: 1 });
    assert.equal((await db.bucket('names').get('tea'))?.text(), '{"price":1,"tags":["green"]}');
    await products.compareAndSet('tea', { price: 1, tags: ['green'] }, { price: 2 });
    await products.update('tea', ([seen]) => ({ price: (seen?.price ?? 0) + 1 }));
    await products.putMany([{ key: 'jam', value: { price: 4 } }]);
    assert.deepEqual([await products.getValue('tea'), await products.getValue('none')], [{ price: 3 }, null]);
    const [jam] = await products.getMany(['jam']);
    assert.deepEqual(jam instanceof Found && jam.values, [{ price: 4 }]);
    assert.equal((await db.bucket('names').get('jam'))?.json<Product>().price, 4);
    const prices = [];
    for await (const { found } of products.scan({ values: true, prefix: 'te' })) prices.push(found.value.price);
    assert.deepEqual(prices, [3]);
  });

  it('gives a resolver decoded siblings, and keeps values that are falsy', async () => {
    const lowest = db.bucket('lowest', { codec: codecs.json<number>(), resolver: (seen) => Math.min(...seen) });
    for (const price of [0, 10]) await lowest.put('k', price, { context: Context.EMPTY });
    assert.equal(await lowest.getValue('k'), 0);
    assert.equal((await lowest.get('k'))?.text(), '0');
    await assert.rejects(db.bucket('lowest').getValue('k'), { name: 'SiblingsError' });
  });

  it('names what it cannot decode, which can still be replaced', async () => {
    const bytes = Buffer.of(0xff);
    await db.bucket('broken').put('k', bytes);
    const texts = db.bucket('broken', { codec: codecs.text });
    const expected = { name: 'DecodeError', code: 'decode', bucket: 'broken', key: Buffer.from('k'), bytes };
    await assert.rejects(texts.getValue('k'), expected);
    await assert.rejects(
      texts.update('k', () => 'lost'),
      expected,
    );
    const [, found] = await texts.getMany(['none', 'k']);
    assert.ok(found instanceof Found);
    for (const read of [() => found.value, () => found.text(), () => found.json()]) assert.throws(read, expected);
    await texts.put('k', 'repaired', { context: found.context });
    assert.equal(await texts.getValue('k'), 'repaired');
  });

  it('reports the error of a schema as the cause', async () => {
    const cause = new Error('no price');
    const refuse = (): Product => {
      throw cause;
    };
    const group = db.bucket('schema', { codec: codecs.json(refuse) }).group('g');
    await group.put('k', { price: 1 });
    await assert.rejects(group.getValue('k'), { name: 'DecodeError', group: Buffer.from('g'), cause });
  });

  it('does not end a watch at a value that it cannot decode', async () => {
    const watch = db.bucket('watched', { codec: codecs.json<Product>() }).watch();
    await watch.start();
    await db.bucket('watched').put('k', '{');
    const broken = await nextChange(watch);
    assert.throws(() => broken.value, DecodeError);
    await db.bucket('watched').put('k', '{"price":5}');
    assert.equal((await nextChange(watch)).value?.price, 5);
    watch.close();
  });
});

describe('an expiry', () => {
  it('can be a date, which overrides the TTL of the bucket', async () => {
    const bucket = db.bucket('dated', { ttlMs: HOUR });
    const expiresAt = new Date(Date.now() + 5 * HOUR);
    await bucket.put('k', 'v', { expiresAt });
    assert.deepEqual((await bucket.get('k'))?.expiresAt, expiresAt);
    await assert.rejects(bucket.put('k', 'v', { expiresAt: new Date(Number.NaN) }), TypeError);
    await bucket.put('k', 'v', { expiresAt, ttlMs: 2 * HOUR });
    assert.equal(await hoursLeft(bucket, 'k'), 2);
    await bucket.put('k', 'v', { expiresAt: new Date(-1) });
    assert.equal(await bucket.get('k'), null);
  });

  it('moves with touch and with a renewing read', async () => {
    for (const bucket of [db.bucket('sliding'), db.bucket('names')]) {
      await bucket.put('k', 'v', { ttlMs: HOUR });
      assert.deepEqual([await bucket.touch('k', 2 * HOUR), await bucket.touch('none', HOUR)], [true, false]);
      assert.equal(await hoursLeft(bucket, 'k'), 2);
      assert.equal(String(await bucket.getValue('k', { renewMs: 8 * HOUR })), 'v');
      assert.equal(await hoursLeft(bucket, 'k'), 8);
    }
  });
});

describe('counters, sets and maps', () => {
  it('take a lone string as one member or field', async () => {
    const tags = db.set('tags');
    await tags.add('green');
    await tags.add(new Set(['g', 'loose']));
    await tags.remove('green');
    assert.deepEqual(await tags.get(), new Set(['g', 'loose']));
    const cart = db.map<Product>('cart');
    await Promise.all([cart.put('tea', { price: 1 }), cart.put('t', { price: 2 }), cart.increment('items')]);
    await cart.remove('tea');
    assert.deepEqual(Object.fromEntries(await cart.get()), { items: 1, t: { price: 2 } });
    await cart.delete();
    assert.equal((await cart.get()).size, 0);
    await assert.rejects(db.counter('tags').get(), InvalidRequestError);
    assert.throws(() => Reflect.apply(db.set, db, ['key', 'value']), /use put/);
  });

  it('never round a number', async () => {
    const [counter, map, limit] = [db.counter('big'), db.map('big map'), Number.MAX_SAFE_INTEGER];
    await Promise.all([counter.add(limit), map.increment('f', limit)]);
    assert.deepEqual([await counter.get(), await map.top(Infinity)], [limit, [['f', limit]]]);
    await Promise.all([counter.add(), map.increment('f', 1n)]);
    for (const read of [() => counter.get(), () => map.get(), () => map.top(1)]) {
      await assert.rejects(read, { name: 'DecodeError', message: /bigint: true/ });
    }
    assert.equal((await counter.get({ bigint: true })) - 1n, BigInt(limit));
    assert.deepEqual(await map.top(1, { bigint: true }), [['f', 2n ** 53n]]);
    assert.deepEqual(await map.get({ bigint: true }), new Map([['f', 2n ** 53n]]));
    for (const by of [2 ** 53, 0.5, 2n ** 63n]) await assert.rejects(counter.add(by), TypeError);
  });

  it('refuse lone surrogates, which UTF-8 would merge', async () => {
    const faces = db.set('faces');
    await faces.add(['😀', '\ufffd']);
    await assert.rejects(faces.add(['a', '\ud800']), /member: .*lone surrogates/);
    await assert.rejects(faces.remove('\udc00'), /lone surrogates/);
    await assert.rejects(db.map('moods').increment('\ud800'), /field: .*lone surrogates/);
    assert.throws(() => codecs.text.encode('\ud800'), /lone surrogates/);
    assert.deepEqual(await faces.get(), new Set(['😀', '\ufffd']));
  });

  it('take the TTL of the call or of the bucket', async () => {
    const bucket = db.bucket('expiring', { ttlMs: HOUR });
    await Promise.all([bucket.counter('a').add(), bucket.set('b').add('x', { ttlMs: 2 * HOUR })]);
    assert.deepEqual([await hoursLeft(bucket, 'a'), await hoursLeft(bucket, 'b')], [1, 2]);
  });

  it('are readable in a watch', async () => {
    const bucket = db.bucket('views');
    const watch = bucket.watch();
    await watch.start();
    const cases: [() => Promise<unknown>, unknown][] = [
      [() => bucket.counter('a').add(0), 0],
      [() => bucket.counter('b').add(2n ** 60n), 2n ** 60n],
      [() => bucket.set('c').add('x'), new Set(['x'])],
      [() => bucket.map('d').put('f', [1]), new Map([['f', [1]]])],
      [() => bucket.put('e', '1'), undefined],
    ];
    for (const [write, content] of cases) {
      await write();
      assert.deepEqual((await nextChange(watch)).content, content);
    }
    await bucket.set('c').delete();
    assert.equal((await nextChange(watch)).value, null);
    watch.close();
  });
});

describe('groups and scans', () => {
  it('a group lists its own items by range and page, and can be watched', async () => {
    const bucket = db.bucket('grouped', { codec: codecs.text });
    const ann = bucket.group('ann');
    const watch = ann.watch();
    await watch.start();
    await Promise.all([bucket.put('a', 'plain'), bucket.group('bob').put('a', 'bob'), ann.put('a', 'A')]);
    const { group, key, value } = await nextChange(watch);
    assert.deepEqual([String(group), String(key), value], ['ann', 'a', 'A']);
    watch.close();
    await ann.putMany(['b', 'ba', 'c', 'd'].map((key) => [key, key.toUpperCase()]));
    const seen: string[] = [];
    let next: string | null = null;
    do {
      const options = { start: 'b', end: 'd', reverse: true, limit: 2, values: true } as const;
      const page: Page<string> = await ann.list({ ...options, after: next });
      seen.push(...page.items.map(({ key, found }) => `${key}=${found?.value}`));
      next = page.next;
    } while (next !== null);
    assert.deepEqual(seen, ['c=C', 'ba=BA', 'b=B']);
    const { items } = await ann.list({ prefix: 'b', values: true });
    assert.deepEqual(
      items.map(({ found }) => found.value),
      ['B', 'BA'],
    );
    assert.equal(await bucket.getValue('a'), 'plain');
    await assert.rejects(bucket.group('').get('a'), InvalidRequestError);
  });

  it('a scan resumes after any key, also after an item of a group', async () => {
    const bucket = db.bucket('resumed');
    await bucket.putMany(['resumed/1', 'resumed/2', 'resumed/3', 'other'].map((key) => [key, 'v']));
    await db.bucket('resumed').group('resumed/g').put('resumed/4', 'v');
    for (const [scan, count] of [
      [bucket.scan.bind(bucket), 3],
      [db.scanAll.bind(db), 4],
    ] as const) {
      const seen: string[] = [];
      let after: string | undefined;
      for (let parts = 1; parts <= count + 1; parts += 1) {
        for await (const { key, cursor } of scan({ prefix: 'resumed/', limit: 1, after })) {
          seen.push(String(key));
          after = cursor;
        }
        assert.equal(seen.length, Math.min(parts, count));
      }
      assert.deepEqual(seen.sort(), ['resumed/1', 'resumed/2', 'resumed/3', 'resumed/4'].slice(0, count));
    }
  });
});

describe('connections and buckets', () => {
  it('a URL names the bucket and the level, and options override it', async () => {
    await using client = await Client.connect(`${cluster.url}/from-url?level=all&timeout=0.001ms`, PATIENT);
    await client.put('k', 'v');
    assert.deepEqual([client.name, String(await db.bucket('from-url').getValue('k'))], ['from-url', 'v']);
    const refused = (error: Error): boolean => error instanceof InvalidRequestError && !error.stack?.includes('secret');
    await assert.rejects(Client.connect('quorate://secret@127.0.0.1:1?levle=all'), refused);
    assert.throws(() => Client.lazy('quorate://secret@127.0.0.1:1?levle=all'), refused);
  });

  it('the environment is that of JavaScript, which test runners replace', async () => {
    const { env } = process;
    process.env = { QUORATE_URL: `${cluster.url}/from-env` };
    try {
      await using client = await Client.fromEnv(PATIENT);
      assert.equal(client.name, 'from-env');
    } finally {
      process.env = env;
    }
  });

  it('a lazy client connects at its first call, which can be canceled', async () => {
    let connections = 0;
    const silent = createServer((socket) => {
      connections += 1;
      socket.destroy();
    }).listen(0, '127.0.0.1');
    await once(silent, 'listening');
    const address = silent.address();
    assert.ok(typeof address === 'object');
    try {
      await using unused = Client.lazy(`127.0.0.1:${address?.port}`, { connectTimeoutMs: 100 });
      const group = unused.bucket('b').group('g');
      assert.deepEqual(unused.ring.nodes, []);
      await using lazy = Client.lazy(cluster.url, PATIENT);
      const [stored, found] = await Promise.all([lazy.put('lazy', 'v'), lazy.ready(), lazy.get('none')]);
      assert.deepEqual([stored.receipt.answered, found, lazy.ring.nodes.length], [cluster.names, undefined, 1]);
      assert.equal(connections, 0);
      const stop = new AbortController();
      const canceled = assert.rejects(group.get('k', { signal: stop.signal, timeoutMs: HOUR }), { name: 'AbortError' });
      const connected = once(silent, 'connection');
      stop.abort();
      await Promise.all([canceled, connected]);
    } finally {
      silent.close();
    }
  });

  it('idle lazy clients, used or not, let the process end', async () => {
    const script = `const { Client } = require(${JSON.stringify(require.resolve('quorate'))});
      const [unused, used] = [0, 1].map(() => Client.lazy(process.argv[1], ${JSON.stringify(PATIENT)}));
      globalThis.kept = [unused, used];
      used.exists('none').then(console.log);`;
    const { stdout } = await promisify(execFile)(process.execPath, ['-e', script, cluster.url], { timeout: 120_000 });
    assert.equal(stdout, 'false\n');
  });

  it('a bucket is created, listed, emptied and dropped', async () => {
    const rule = 'last-writer-wins';
    const cache = await db.ensureBucket('cache', { conflictRule: rule, level: 'quorum', codec: codecs.text });
    await Promise.all([cache.put('a', 'v'), cache.group('g').put('b', 'v'), db.ensureBucket('cache')]);
    await assert.rejects(db.ensureBucket('cache', { conflictRule: 'strong' }), ConflictError);
    await assert.rejects(db.ensureBucket('cache', JSON.parse('{"conflictRule":"weak"}')), InvalidRequestError);
    assert.deepEqual((await db.buckets())[0], { name: 'cache', conflictRule: rule, level: 'quorum', r: 0, w: 0 });
    assert.equal(await db.emptyBucket('cache'), 2);
    assert.equal(await cache.getValue('a'), null);
    await db.dropBucket('cache');
    assert.deepEqual(
      (await db.buckets()).map(({ name }) => name),
      ['names'],
    );
  });
});
