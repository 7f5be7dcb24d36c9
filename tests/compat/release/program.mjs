// A Node program in the words of the first release, 42c0db0: the client, and a cluster for an application's tests. It must work as it is, so
// nothing here may be changed to the present names.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

import * as quorate from 'quorate';
import { Absent, Client, Context, InvalidRequestError, SiblingsError, Stored, resolvers } from 'quorate';
import { LocalCluster, LocalClusterError, binary } from 'quorate/testing';

const EXPORTED = `
  Absent Bucket Client ClientClosedError ConnectionError Context CorruptError ForbiddenError Found InternalError InvalidRequestError
  OverloadedError QuorateError QuorumTimeoutError Sibling SiblingsError Stored TimeoutError TooLargeError TooManySiblingsError
  UnauthenticatedError UnavailableError resolvers`;

/** Everything that the package exported, to modules of both kinds. */
function names() {
  const required = createRequire(import.meta.url)('quorate');
  for (const name of EXPORTED.trim().split(/\s+/)) {
    assert.ok(name in quorate && name in required, name);
  }
  assert.equal(String(resolvers.lastWritten([Buffer.from('1'), Buffer.from('2')])), '2');
  assert.equal(String(resolvers.unionOfJsonSets([Buffer.from('["a"]'), Buffer.from('["b"]')])), '["a","b"]');
}

async function client(endpoints) {
  const db = await Client.connect({
    endpoints: endpoints.split(','),
    level: 'quorum',
    timeoutMs: 60_000,
    attemptTimeoutMs: 10_000,
    connectTimeoutMs: 10_000,
    attempts: 5,
    inFlight: 512,
    waiting: 10_000,
    ioThreads: 1,
    zone: 'eu-1',
    name: 'checkout',
  });
  const listener = () => {};
  for (const event of ['topology', 'nodeDown', 'nodeUp', 'log']) {
    db.on(event, listener);
    assert.equal(db.listenerCount(event), 1);
    db.off(event, listener);
  }

  const stored = await db.put('greeting', 'hello', { w: 3, timeoutMs: 30_000 });
  assert.deepEqual([stored.siblings, typeof stored.clock, stored.receipt.durable, stored.receipt.standIns], [1, 'bigint', 3, 0]);
  const found = await db.get('greeting', { r: 2, n: 3 });
  assert.deepEqual([String(found.value), found.values.length, found.isConflict, found.siblings[0].valueBytes], ['hello', 1, false, 5]);
  assert.ok(found.siblings[0].writtenAt instanceof Date && found.siblings[0].hash.length === 32);
  assert.ok(found.receipt.answered.every((name) => ['n1', 'n2', 'n3'].includes(name)) && found.receipt.epoch === 1n);
  await db.put('greeting', 'good day', { context: found.context });
  assert.equal(typeof (await db.exists('greeting', { level: 'one' })), 'boolean');
  await db.delete('greeting', { context: (await db.get('greeting')).context });
  assert.equal(await db.get('greeting'), null);
  const absent = await db.lookup('greeting');
  assert.ok(absent instanceof Absent && !absent.context.isEmpty);

  const sessions = db.bucket('sessions', { level: 'quorum', r: 2, w: 2, timeoutMs: 30_000 });
  await sessions.put('ann', new Uint8Array([1, 2, 3]), { ttlMs: 1_800_000 });
  assert.deepEqual([...(await sessions.get(Buffer.from('ann'))).value], [1, 2, 3]);

  const carts = db.bucket('carts', { resolver: resolvers.unionOfLines });
  await carts.put('ann', 'milk');
  await carts.put('ann', 'bread', { context: Context.EMPTY });
  assert.equal(String((await carts.get('ann')).value), 'bread\nmilk');
  const conflicted = await db.bucket('carts').get('ann');
  assert.throws(() => conflicted.value, SiblingsError);
  const context = Context.parse(JSON.parse(JSON.stringify(conflicted.context)));
  assert.ok(context.equals(conflicted.context));
  assert.equal((await carts.put('ann', 'bread', { context })).siblings, 1);
  await carts.update('ann', async (seen) => [...seen.map(String), 'jam'].join('\n'), { r: 2, w: 2, n: 3, timeoutMs: 30_000 });
  assert.equal(String((await carts.get('ann')).value), 'bread\njam');

  const planets = db.bucket('planets');
  const results = await planets.putMany([['mars', 'red'], { key: 'venus', value: 'white', ttlMs: 60_000 }], { level: 'all' });
  assert.ok(results.every((result) => result instanceof Stored));
  const [mars, nothing] = await planets.getMany(['mars', 'no such key']);
  assert.deepEqual([String(mars.value), nothing], ['red', null]);
  const scanned = [];
  for await (const { bucket, key, siblings, valueBytes, found } of planets.scan({ values: true, level: 'quorum' })) {
    scanned.push([bucket, String(key), siblings, valueBytes, String(found.value)].join(' '));
  }
  assert.deepEqual(scanned.sort(), ['planets mars 1 3 red', 'planets venus 1 5 white']);
  const buckets = new Set();
  for await (const each of db.scanAll()) {
    buckets.add(each.bucket);
  }
  assert.deepEqual([...buckets].sort(), ['carts', 'planets', 'sessions']);
  assert.equal((await planets.deleteMany(['mars', { key: 'venus' }])).length, 2);

  await assert.rejects(db.put('', 'a key may not be empty'), (error) => {
    assert.ok(error instanceof InvalidRequestError && error.elapsedMs < 10_000);
    const said = [error.code, error.retryable, error.maybeApplied, error.node, error.attempts, error.need, error.got];
    assert.deepEqual(said, ['invalid_request', false, false, undefined, 0, undefined, undefined]);
    return true;
  });
  const stop = new AbortController();
  const call = db.get('greeting', { signal: stop.signal });
  stop.abort();
  await assert.rejects(call, { name: 'AbortError' });

  const explanation = await db.explain('greeting');
  assert.deepEqual([explanation.owners.length, explanation.view, explanation.epoch], [3, [1n, 1n], 1n]);
  assert.ok(explanation.writeCoordinator !== null && explanation.readCoordinator !== null && explanation.id.length === 32);
  assert.deepEqual([(await db.ping()).size, db.ring.nodes.length, db.ring.replicas], [3, 3, 3]);
  const stats = await db.stats();
  assert.ok(stats.succeeded > 10 && stats.operationsSent >= stats.calls && stats.nodes.some((node) => node.connected));
  await db.close();
}

async function clusterForTests() {
  const cluster = await LocalCluster.start({ nodes: 3, replicas: 3, settings: { 'deadlines.default_ms': 3000 }, executable: binary() });
  const db = await cluster.client({ level: 'quorum', timeoutMs: 60_000 });
  await db.put('cart', 'bread');
  await cluster.kill(0);
  assert.equal(String((await db.get('cart')).value), 'bread');
  await cluster.restart(0);
  await cluster.pause(1);
  assert.equal((await cluster.status()).nodes[1].state, 'paused');
  await cluster.resume(1);
  await cluster.partition([[0], [1, 2]], { clients: 1 });
  assert.deepEqual((await cluster.status()).groups, [[0], [1, 2]]);
  await cluster.heal();
  await cluster.stop(2);
  await cluster.restart(2);
  assert.ok((await cluster.log(2)).length > 0);
  const added = await cluster.addNode();
  await cluster.removeNode(0);
  assert.equal(await cluster.replaceNode(added), added + 1);
  await assert.rejects(cluster.kill(0), LocalClusterError);
  assert.equal(String((await db.get('cart')).value), 'bread');
  await db.close();
  await cluster.close();
}

names();
const cluster = await LocalCluster.start();
await client(cluster.endpoints);
await cluster.close();
await clusterForTests();
console.log('done');
