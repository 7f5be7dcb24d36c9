// The second argument names the client: ioredis or redis.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { RateLimiterRedis } from 'rate-limiter-flexible';
import { createClient } from 'redis';

const [url, client] = process.argv.slice(2);
const useRedisPackage = client === 'redis';
const storeClient = useRedisPackage ? await createClient({ url }).connect() : new Redis(url);
const limiter = new RateLimiterRedis({ storeClient, useRedisPackage, points: 5, duration: 600 });

const attempts = await Promise.allSettled(Array.from({ length: 20 }, () => limiter.consume('ada')));
assert.equal(attempts.filter(({ status }) => status === 'fulfilled').length, 5);
const { consumedPoints, msBeforeNext } = await limiter.get('ada');
assert.equal(consumedPoints, 20);
assert(msBeforeNext > 0 && msBeforeNext <= 600_000);
assert.equal((await limiter.reward('ada', 18)).remainingPoints, 3);
assert.equal((await limiter.penalty('ada', 1)).remainingPoints, 2);
assert(await limiter.delete('ada'));
assert.equal(await limiter.get('ada'), null);

await limiter.block('bob', 600);
await assert.rejects(limiter.consume('bob'), { remainingPoints: 0 });
await limiter.block('bob', 1);
await sleep(1500);
assert.equal((await limiter.consume('bob')).remainingPoints, 4);
await storeClient.quit();
