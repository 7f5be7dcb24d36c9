/**
 * What only the Node client has in its calls: its types as arguments, results and errors, defaults of buckets, and resolvers. What every
 * client must do is in the repository's `tests/clients/scenarios/`.
 */

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { after, before, it } from 'node:test';
import { inspect } from 'node:util';

import * as quorate from 'quorate';
import { Client, ClientClosedError, Context, Found, InvalidRequestError, QuorateError, Sibling, Stored, TooLargeError, resolvers } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

let cluster: LocalCluster;
let db: Client;

before(async () => {
  cluster = await LocalCluster.start({ nodes: 3, settings: NODE_SETTINGS });
  db = await Client.connect({ endpoints: cluster.endpoints, ...PATIENT });
});

after(async () => {
  await db?.close();
  await cluster?.close();
});

it('many values of all lengths come at the same time', async () => {
  const values = Array.from({ length: 300 }, (_, at) => randomBytes((at * 97) % 12_000));
  await Promise.all(values.map((value, at) => db.put(`mixed ${at}`, value)));
  const found = await Promise.all(values.map((_, at) => db.get(`mixed ${at}`)));
  found.forEach((each, at) => assert.ok(each?.value.equals(values[at]!), `value ${at}`));
});

it('a part of a larger buffer is a value of its own', async () => {
  const whole = Buffer.from('not this but that nor this');
  await db.put(whole.subarray(13, 17), new Uint8Array(whole.buffer, whole.byteOffset + 4, 4));
  assert.equal((await db.get('that'))?.value.toString(), 'this');
});

it('a sibling tells its clock, hash and time to live', async () => {
  const stored = await db.bucket('default', { ttlMs: 3_600_000 }).put('sibling', 'value', { level: 'quorum' });
  const found = await db.get('sibling', { level: 'quorum' });
  const [sibling, ...others] = found!.siblings;
  assert.ok(sibling instanceof Sibling);
  assert.equal(others.length, 0);
  assert.equal(sibling.clock, stored.clock);
  assert.equal(sibling.writtenAt.getTime(), Number(stored.clock >> 16n));
  assert.match(sibling.hash, /^[0-9a-f]{32}$/);
  assert.ok(found?.expiresAt instanceof Date);
  assert.deepEqual(sibling.expiresAt, found.expiresAt);
});

it('what was found is shown whole', async () => {
  await db.put('shown', 'whole');
  assert.match(inspect(await db.get('shown'), { depth: 4 }), /Found.*siblings.*Sibling.*valueBytes: 5.*Context\(.*answered/s);
  assert.match(inspect(await db.lookup('nothing to show')), /Absent.*Context/s);
  assert.match(inspect(await db.put('shown', 'again')), /Stored.*clock.*durable/s);
});

it('buckets have names and defaults', async () => {
  assert.deepEqual([db.bucket('one').name, db.name], ['one', 'default']);
  assert.equal((await db.bucket('leveled', { level: 'all' }).put('a', 'a')).receipt.need, 3);
  assert.equal((await db.bucket('leveled', { w: 1, r: 3 }).put('a', 'a')).receipt.need, 1);
  await db.bucket('default', { ttlMs: 3_600_000 }).putMany([['hourly', 'a']], { level: 'quorum' });
  assert.ok((await db.get('hourly', { level: 'quorum' }))?.expiresAt);
});

it('a batch takes maps, pairs, and entries with options of their own', async () => {
  const bucket = db.bucket('batches');
  const entries = new Map(Array.from({ length: 1000 }, (_, at) => [`key ${at}`, at % 100 === 0 ? 'x'.repeat(5000) : `value ${at}`]));
  const stored = await bucket.putMany(entries);
  assert.ok(stored.length === 1000 && stored.every((each) => each instanceof Stored));
  const found = await bucket.getMany(entries.keys());
  assert.deepEqual(found.map((each) => (each as Found).value.toString()), [...entries.values()]);
  const deleted = await bucket.deleteMany(['key 1', { key: 'key 2', context: (stored[2] as Stored).context! }, Buffer.from('key 3')]);
  assert.ok(deleted.every((each) => each instanceof Stored));
  assert.deepEqual(await bucket.getMany(['key 1', 'key 2', 'key 3']), [null, null, null]);
  const [large, fleeting] = await db.putMany([
    { key: 'large', value: Buffer.alloc(2 ** 20 + 1) },
    { key: 'fleeting', value: 'c', ttlMs: 60_000 },
  ], { returnErrors: true });
  assert.ok(large instanceof TooLargeError && fleeting instanceof Stored);
});

it('a scan may be left early', async () => {
  const bucket = db.bucket('scanned');
  await bucket.putMany(Array.from({ length: 700 }, (_, at) => [`key ${at}`, 'value'] as const));
  let seen = 0;
  for await (const _ of bucket.scan()) {
    seen += 1;
    if (seen === 3) break;
  }
  assert.equal(seen, 3);
});

it('knows the ring', () => {
  const { ring } = db;
  assert.deepEqual([ring.epoch, ring.generation, ring.partitions, ring.replicas], [1n, 0n, 256, 3]);
  assert.deepEqual(ring.nodes.map(({ name, zone, leaving }) => [name, zone, leaving]), [
    ['n1', 'a', false],
    ['n2', 'b', false],
    ['n3', 'c', false],
  ]);
  assert.deepEqual(ring.nodes.map((node) => node.addresses[0]), cluster.endpoints.split(','));
});

it('settings are taken: several addresses, a name, a zone, I/O threads', async () => {
  const settings = { endpoints: new Set(cluster.endpoints.split(',')), name: 'settled', zone: 'c', ioThreads: 2, inFlight: 4, waiting: 8, level: 'one' } as const;
  const other = await Client.connect({ ...settings, ...PATIENT });
  await other.put('settled', 'a', { level: 'all' });
  const found = await other.get('settled');
  assert.deepEqual([found?.receipt.need, found?.receipt.answered], [1, ['n3']]);
  // No call may end and make room before the last one is submitted.
  await cluster.pause(0, 1, 2);
  const settling = Promise.allSettled(Array.from({ length: 50 }, (_, at) => other.get(`settled ${at}`)));
  await new Promise(setImmediate);
  await cluster.resume(0, 1, 2);
  const many = await settling;
  const refused = many.filter((each) => each.status === 'rejected');
  assert.ok(refused.length > 0 && refused.every((each) => each.reason.name === 'OverloadedError' && !each.reason.maybeApplied));
  await other.close();
});

it('a resolver makes one value of several when they are looked at', async () => {
  await db.put('resolved', 'milk', { context: Context.EMPTY });
  await db.put('resolved', 'bread\nmilk', { context: Context.EMPTY });
  const lists = db.bucket('default', { resolver: resolvers.unionOfLines });
  const found = await lists.get('resolved');
  assert.equal(found?.value.toString(), 'bread\nmilk');
  assert.equal(found.isConflict, true);
  const [many] = await lists.getMany(['resolved']);
  assert.ok(many && 'value' in many && many.value.toString() === 'bread\nmilk');
  const caches = db.bucket('default', { resolver: resolvers.lastWritten });
  assert.equal((await caches.get('resolved'))?.value.toString(), 'bread\nmilk');
  assert.deepEqual((await caches.get('resolved'))?.values.map(String), ['milk', 'bread\nmilk']);
  for await (const scanned of lists.scan({ values: true })) {
    assert.doesNotThrow(() => scanned.found?.value);
  }
  await assert.rejects(async () => (await db.bucket('default', { resolver: () => 5 as never }).get('resolved'))?.value, TypeError);
});

it('resolvers unite sets', () => {
  const buffers = (...texts: string[]): Buffer[] => texts.map((text) => Buffer.from(text));
  assert.equal(resolvers.unionOfLines(buffers('b\na', '', 'c\na\n')).toString(), 'a\nb\nc');
  assert.deepEqual(resolvers.unionOfLines([Buffer.from([0xff, 0x0a, 0x80])]), Buffer.from([0x80, 0x0a, 0xff]));
  assert.equal(resolvers.unionOfJsonSets(buffers('["milk"]', '["bread","milk",1]')).toString(), '["bread","milk",1]');
});

it('two results are equal if they say the same, and only then', async () => {
  const [first, second] = [await db.put('compared', 'one', { level: 'quorum' }), await db.put('other', 'two', { level: 'quorum' })];
  assert.notDeepEqual(first, second);
  assert.deepEqual(first.context, Context.parse(String(first.context)));
  assert.notDeepEqual(first.context, second.context);
  const read = (key: string): Promise<unknown> => db.get(key, { level: 'quorum' });
  assert.deepEqual(await read('compared'), await read('compared'));
  assert.notDeepEqual(await read('compared'), await read('other'));
  assert.notDeepEqual(await db.lookup('no such key'), await db.lookup('compared'));
  assert.equal(JSON.parse(JSON.stringify(first)).clock, String(first.clock));
});

it('a context keeps its meaning through bytes and text', async () => {
  const { context } = await db.put('travelling', 'a');
  assert.ok(context);
  const [bytes, text] = [Context.fromBytes(context.toBytes()), Context.parse(String(context))];
  assert.ok(bytes.equals(context) && text.equals(context) && !context.equals(Context.EMPTY));
  assert.match(String(context), /^[A-Za-z0-9_-]+$/);
  assert.equal(JSON.stringify({ context }), `{"context":"${context}"}`);
  context.toBytes().fill(0);
  assert.ok(bytes.equals(context));
});

it('what is no context is refused', () => {
  assert.throws(() => Context.parse('not base64url!'), InvalidRequestError);
  assert.throws(() => Context.fromBytes(Buffer.alloc(20_000)), TooLargeError);
  assert.throws(() => Context.parse(5 as never), TypeError);
  assert.throws(() => Context.fromBytes('AQ' as never), TypeError);
});

/** A value of a wrong type, as a caller without TypeScript may pass it. */
const wrong = (value: unknown): never => value as never;

it('a wrong type rejects with a TypeError that names what was expected', async () => {
  const cases: Array<[() => Promise<unknown>, RegExp]> = [
    [() => db.get(wrong(5)), /^key: expected a string or a Uint8Array, not 5$/],
    [() => db.get(wrong(undefined)), /^key: expected a string or a Uint8Array, not undefined$/],
    [() => db.get(wrong(new Uint16Array(2))), /^key: expected a string or a Uint8Array, not Uint16Array/],
    [() => db.put('key', wrong({ json: true })), /^value: expected a string or a Uint8Array, not/],
    [() => db.put('key', wrong(null)), /^value: expected a string or a Uint8Array, not null$/],
    [() => db.get('key', wrong('quorum')), /^options: expected an object, not 'quorum'$/],
    [() => db.get('key', { level: wrong('most') }), /^level: expected one of 'one', 'available', 'quorum', 'all', 'atomic', 'each_quorum', not 'most'$/],
    [() => db.get('key', { r: 1.5 }), /^r: expected an integer from 1 to 255, not 1.5$/],
    [() => db.get('key', { n: 256 }), /^n: expected an integer from 1 to 255, not 256$/],
    [() => db.put('key', 'a', { w: -1 }), /^w: expected an integer/],
    [() => db.put('key', 'a', { ttlMs: wrong('1s') }), /^ttlMs: expected a positive number of milliseconds, not '1s'$/],
    [() => db.get('key', { timeoutMs: NaN }), /^timeoutMs: expected a positive number of milliseconds, not NaN$/],
    [() => db.put('key', 'a', { context: wrong('AQEA') }), /^context: expected a Context, not 'AQEA'$/],
    [() => db.get('key', { signal: wrong({}) }), /^signal: expected an AbortSignal, not {}$/],
    [() => db.getMany(wrong('key')), /^keys: expected an iterable, not 'key'$/],
    [() => db.getMany(wrong(5)), /^keys: expected an iterable, not 5$/],
    [() => db.putMany(wrong([5])), /^entry: expected a \[key, value\] pair or a \{ key, value \} object, not 5$/],
    [() => db.putMany([wrong(['only a key'])]), /^value: expected a string or a Uint8Array, not undefined$/],
    [() => db.deleteMany([wrong(null)]), /^key: expected a string or a Uint8Array, not undefined$/],
    [() => db.update('key', wrong('merged')), /^merge: expected a function, not 'merged'$/],
    [() => Client.connect(wrong(7601)), /^connect: expected an address like '127.0.0.1:7601', or settings, not 7601$/],
    [() => Client.connect({ endpoints: wrong(7601) }), /^endpoints: expected an address/],
    [() => Client.connect({ endpoints: [wrong(1)] }), /^endpoint: expected a string, not 1$/],
    [() => Client.connect({ endpoints: 'a:1', ioThreads: 0 }), /^ioThreads: expected a positive integer, not 0$/],
    [() => Client.connect({ endpoints: 'a:1', name: wrong(5) }), /^name: expected a string, not 5$/],
  ];
  const { operationsSent } = await db.stats();
  for (const [call, message] of cases) {
    await assert.rejects(call(), { name: 'TypeError', message });
  }
  assert.equal((await db.stats()).operationsSent, operationsSent);
  assert.throws(() => db.bucket(wrong(5)), { name: 'TypeError', message: /^bucket: expected a name, not 5$/ });
  assert.throws(() => db.bucket('b', { resolver: wrong('last') }), { name: 'TypeError', message: /^resolver: expected a function/ });
  assert.throws(() => db.scan({ level: wrong(1) }), { name: 'TypeError', message: /^level/ });
  assert.equal(await db.get('key'), null);
});

it('every class is exported under the name it shows', () => {
  const classes = Object.entries(quorate).filter(([name]) => name.endsWith('Error'));
  assert.equal(classes.length, 18);
  for (const [name, type] of classes) {
    const error = new (type as typeof QuorateError)('text', { code: 'code' });
    assert.ok(error instanceof QuorateError);
    assert.deepEqual([error.name, error.message, error.code, error.need], [name, 'text', 'code', undefined]);
  }
});

it('every call after close is refused, and close again is not', async () => {
  const closed = await Client.connect({ endpoints: cluster.endpoints, ...PATIENT });
  const bucket = closed.bucket('closed');
  await Promise.all([closed.close(), closed[Symbol.asyncDispose]()]);
  for (const call of [
    () => closed.get('a'),
    () => bucket.put('a', 'b'),
    () => closed.getMany(['a']),
    () => closed.update('a', () => 'b'),
    () => closed.scan().next(),
    () => closed.explain('a'),
    () => closed.stats(),
    () => closed.ping(),
  ]) {
    await assert.rejects(call(), (error) => {
      assert.ok(error instanceof ClientClosedError, String(error));
      assert.deepEqual([error.code, error.maybeApplied], ['client_closed', false]);
      return true;
    });
  }
  assert.equal(closed.ring.nodes.length, 3);
  await closed.close();
});

it('closing a watch ends a call that waits', async () => {
  const watch = db.watch({ prefix: 'never written' });
  await watch.start();
  const waiting = watch.next();
  await new Promise((resolve) => setImmediate(resolve));
  watch.close();
  assert.equal((await waiting).done, true);
});

it('a watch that is left ends, also while it waits', async () => {
  const watch = db.watch({ prefix: 'watched' });
  await watch.start();
  const waiting = watch.next();
  await db.put('watched', 'one', { level: 'quorum' });
  assert.equal((await waiting).value?.value?.toString(), 'one');
  const late = watch.next();
  assert.equal((await watch.return()).done, true);
  assert.equal((await late).done, true);
  assert.equal((await watch.next()).done, true);
  await db.put('watched', 'two', { level: 'quorum' });
  for await (const { value } of db.watch({ prefix: 'watched', since: watch.token })) {
    if (value?.toString() === 'two') break; // the last changes may come again before it
  }
});

it('a session of another type is refused, and one goes on by its token', async () => {
  const { Session } = quorate;
  assert.throws(() => db.bucket('carts', { session: 'text' as unknown as quorate.Session }), TypeError);
  assert.throws(() => new Session('nonsense'), InvalidRequestError);
  const session = new Session();
  await db.bucket('carts', { session }).put('ann', 'milk', { level: 'one' });
  const found = await db.bucket('carts', { session: new Session(session.token) }).get('ann', { level: 'one' });
  assert.equal(found?.value.toString(), 'milk');
  assert.match(inspect(session), /^Session\('/);
});
