// The same as client.py, with the Node package in a given folder: `client.mjs FOLDER [ATTEMPTS]`.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

const [folder, attempts] = process.argv.slice(2);
const { Client, Context, Found, QuorateError, Stored } = createRequire(import.meta.url)(folder);

const number = (value) => `${value}`.match(/\d+/)[0];

async function transact(db, bucket, { kind, key, op, text }) {
  const txn = db.transaction();
  const numbers = [];
  if (kind === 'order' && op === 'put') txn.put(bucket, key, text).put(bucket, `${key}/receipt`, 'sent');
  if (kind === 'order' && op === 'delete') txn.delete(bucket, key).delete(bucket, `${key}/receipt`);
  for (const half of kind === 'pair' ? [`${key}/left`, `${key}/right`] : []) {
    if (op === 'add') {
      txn.increment(bucket, half, 1);
      continue;
    }
    const { value, context } = await bucket.lookup(half);
    numbers.push(Number(value ?? 0));
    if (op === 'get') txn.check(bucket, half, { context });
    else txn.put(bucket, half, `${numbers.at(-1) + 1}`, { context });
  }
  await txn.commit();
  return numbers;
}

async function execute(bucket, { kind, key, op, value, text, ttl }) {
  const expiry = ttl ? { ttlMs: ttl * 1000 } : {};
  if (kind === 'counter') {
    if (op === 'get') return [await bucket.counter(key).get()];
    await bucket.counter(key).add(1);
  } else if (kind === 'ranking') {
    if (op === 'get') return [(await bucket.ranking('scores').score(key)) ?? 0];
    await bucket.ranking('scores').add(key, 1);
  } else if (kind === 'lock') {
    return [(await bucket.lock(key, expiry)).token];
  } else if (op === 'add') {
    if (kind === 'ticket') return [await bucket.increment(key, 1)];
    await (kind === 'set' ? bucket.set(key).add([value]) : bucket[kind](key).put(value, text));
  } else if (kind === 'set' || kind === 'map') {
    const members = [...(await bucket[kind](key).get()).keys()];
    if (op === 'take' && members.length > 0) await bucket[kind](key).remove(members);
    return members;
  } else if (kind === 'group') {
    const members = (await bucket.group(key).list({ limit: 1000 })).items.map((item) => item.key);
    const results = op === 'take' ? await bucket.group(key).deleteMany(members) : [];
    const error = results.find((result) => result instanceof Error);
    // The other deletes may have succeeded.
    if (error) throw Object.assign(error, { maybeApplied: true });
    return members;
  } else if (op === 'query') {
    const { items } = await bucket.index('key').list({ equal: [key] });
    return items.flatMap(({ found }) => found.values.map(number));
  } else if (op === 'put') {
    await bucket.put(key, text, expiry);
  } else if (op === 'delete') {
    await bucket.delete(key);
  } else {
    const found = await bucket.lookup(key);
    if (op === 'update') await bucket.put(key, text, { context: found.context, ...expiry });
    return (found.values ?? []).map(number);
  }
  return [];
}

async function hold(bucket, { key, ttl }) {
  const now = () => Number(process.hrtime.bigint()) / 1e9;
  const lock = await bucket.lock(key, { ttlMs: ttl * 1000, waitMs: 30_000 });
  const start = now();
  await sleep(20);
  const end = now();
  const held = lock.isHeld ? [start, end] : [];
  const outcome = await lock.release().then(() => ({ found: [`${lock.token}`] }), failure);
  return { held, ...outcome };
}

function failure(error) {
  const code = error instanceof QuorateError ? error.code : 'exception';
  return { error: `${code}: ${error.message}`, doubt: error.maybeApplied ?? true };
}

async function invoke(db, method, args, options) {
  if (method === 'gc') return globalThis.gc();
  if (method === 'stats') return { retries: Number((await db.stats()).retries) };
  if (method === 'scan') {
    let count = 0;
    for await (const _ of db.scan()) count += 1;
    return count;
  }
  if (method === 'update') args.push((values) => Buffer.concat(values));
  if ('context' in options) options.context = Context.parse(options.context);
  return describe(await db[method.replace('_many', 'Many')](...args, options));
}

function describe(result) {
  if (result instanceof Error) throw result;
  if (Array.isArray(result)) return result.map(describe);
  if (result instanceof Found) {
    return { value: `${result.value}`, siblings: result.siblings.length, context: `${result.context}` };
  }
  return result instanceof Stored ? { siblings: result.siblings } : result;
}

async function answer(db, request) {
  if (request.call) return { result: await invoke(db, ...request.call) };
  const bucket = db.bucket(request.kind, { level: request.level });
  if (request.kind === 'lock' && request.op === 'add') return hold(bucket, request);
  if (request.kind === 'pair' || (request.kind === 'order' && ['put', 'delete'].includes(request.op))) {
    return { found: await transact(db, bucket, request) };
  }
  if (request.op !== 'rank') return { found: (await execute(bucket, request)).map(String) };
  const ranking = bucket.ranking('scores');
  return { standings: [await ranking.top(1000), await ranking.rank(request.key), await ranking.count()] };
}

const db = await Client.fromEnv(attempts ? { attempts: Number(attempts) } : undefined);
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const reply = (fields) => console.log(JSON.stringify({ id: request.id, ...fields }));
  answer(db, request).catch(failure).then(reply);
}
await db.close();
