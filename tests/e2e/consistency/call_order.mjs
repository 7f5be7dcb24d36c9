// Makes the calls of test_call_order.py without waiting for each, and prints their results.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const load = createRequire(`${process.env.QUORATE_NODE_PACKAGE}/`);
const { Client, ConflictError, Context, Found, Session, Stored } = load('quorate');

const HOUR = 3_600_000;
const [url, rule] = process.argv.slice(2);

// The first calls also wait for the connection.
const db = Client.lazy(url);
const handles = [{}, { session: new Session() }, { maxStalenessMs: HOUR }].map((options) => db.bucket(rule, options));

function start([name, key, number]) {
  const bucket = handles[Math.max(0, (number % 8) - 5)];
  const board = bucket.ranking('board');
  return {
    put: () => bucket.put(key, String(number)),
    get: () => bucket.get(key),
    renew: () => bucket.get(key, { renewMs: 4 * HOUR }),
    delete: () => bucket.delete(key),
    exists: () => bucket.exists(key),
    touch: () => bucket.touch(key, 2 * HOUR),
    expire: () => bucket.expire(key, number % 2 ? HOUR : null),
    put_many: () => bucket.putMany(key.map((each, offset) => [each, String(number + offset)])),
    delete_many: () => bucket.deleteMany(key),
    get_many: () => bucket.getMany(key),
    increment: () => bucket.increment(key, number),
    take: () => bucket.increment(key, -number, { minimum: 0 }),
    compare_and_set: () => bucket.compareAndSet(key, String(number), String(number + 1)),
    put_if_absent: () => bucket.put(key, String(number), { context: Context.ABSENT }),
    add: () => bucket.counter(`${key}/total`).add(number),
    total: () => bucket.counter(`${key}/total`).get(),
    set: () => board.set(key, number),
    set_best: () => board.setBest(key, number),
    score: () => board.score(key),
    remove: () => board.remove(key),
  }[name]();
}

function shown(result) {
  if (result instanceof Found) return [Number(result.value.toString()), Boolean(result.expiresAt)];
  if (result instanceof Error) return result instanceof ConflictError ? 'conflict' : String(result);
  if ([result].flat().every((each) => each instanceof Stored)) return null;
  return Array.isArray(result) ? result.map(shown) : result;
}

const results = [];
for (const call of JSON.parse(readFileSync(0, 'utf8'))) {
  results.push(start(call).then(shown, shown));
  if (results.length % 25 === 0) await results.at(-10);
}
console.log(JSON.stringify(await Promise.all(results)));
await db.close();
