/** What is particular to Node in transactions: codecs, errors and arguments. The rest is a scenario. */

import assert from 'node:assert/strict';
import { after, before, it } from 'node:test';

import { type Bucket, Client, ConditionError, ConflictError, codecs } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

let cluster: LocalCluster;
let db: Client;
let strong: Bucket;

before(async () => {
  cluster = await LocalCluster.start({ nodes: 1, settings: NODE_SETTINGS });
  db = await cluster.client(PATIENT);
  strong = await db.ensureBucket('strong', { conflictRule: 'strong' });
});

after(async () => {
  await db?.close();
  await cluster?.close();
});

it('arguments are read when an action is added, and the codec and expiry of its handle apply', async () => {
  const lists = db.bucket('strong', { codec: codecs.json<number[]>(), ttlMs: 600_000 });
  const expiresAt = new Date(Date.now() + 900_000);
  const [list, bytes, group] = [[1], Buffer.from('old'), strong.group('brief', { expiresAt })];
  const transaction = db.transaction().put(lists, 'list', list).put(group, bytes, bytes);
  list.push(2);
  bytes.write('new');
  await transaction.commit();
  const [found, item] = [await lists.get('list'), await group.get('old')];
  assert.deepEqual([found?.value, found?.expiresAt instanceof Date], [[1], true]);
  assert.deepEqual([String(item?.value), item?.expiresAt], ['old', expiresAt]);
  // @ts-expect-error: the value must have the bucket's type.
  db.transaction().put(lists, 'list', 'text');
});

it('committing again repeats a transaction, unless it has an idempotency key', async () => {
  for (const transaction of [db.transaction(), db.transaction({ idempotencyKey: 'once' })]) {
    assert.equal(transaction.increment(strong, 'count', 2n ** 60n), transaction);
    await transaction.commit();
    await transaction.commit();
  }
  assert.equal(String(await strong.getValue('count')), String(3n * 2n ** 60n));
});

it('a false condition names its action', async () => {
  const group = strong.group('g');
  await group.put('taken', 'v');
  for (const key of ['taken', Buffer.from('taken')]) {
    const transaction = db.transaction().delete(group, 'other').check(group, key, { absent: true });
    const error: unknown = await transaction.commit().catch((caught: unknown) => caught);
    assert.ok(error instanceof ConditionError && error instanceof ConflictError);
    assert.deepEqual([error.index, error.bucket, String(error.group), error.key], [1, 'strong', 'g', key]);
    assert.deepEqual([error.code, error.maybeApplied, error.attempts], ['conflict', false, 1]);
    assert.match(error.message, /key "taken" in group "g" of bucket strong/);
  }
});

it('bad input is refused before anything is sent', async () => {
  await using other = Client.lazy(cluster.endpoints);
  const transaction = db.transaction();
  const mistakes: Record<string, () => unknown> = {
    'bucket: expected': () => transaction.delete('strong' as never, 'k'),
    'bucket: it belongs to another client': () => transaction.delete(other.bucket('strong'), 'k'),
    'key: expected': () => transaction.delete(strong, 7 as never),
    'value: expected': () => transaction.put(strong, 'k', {} as never),
    'by: expected': () => transaction.increment(strong, 'k', 1.5),
    'context: expected': () => transaction.delete(strong, 'k', { context: null as never }),
    'ifAbsent: expected': () => transaction.put(strong, 'k', 'v', { ifAbsent: 1 as never }),
    'absent: unsupported option': () => transaction.put(strong, 'k', 'v', { absent: true } as never),
    'options: expected': () => db.transaction('order-17' as never),
  };
  for (const [message, mistake] of Object.entries(mistakes)) {
    assert.throws(mistake, { name: 'TypeError', message: new RegExp(`^${message}`) });
  }
  await assert.rejects(transaction.commit(), { code: 'invalid_request', message: /at least one action/ });
  transaction.put(strong, 'k', 'v');
  await assert.rejects(transaction.commit({ level: 'one' as never }), /quorum or each_quorum/);
  await assert.rejects(transaction.commit({ signal: AbortSignal.abort() }), { name: 'AbortError' });
  assert.equal(await strong.exists('k'), false);
});
