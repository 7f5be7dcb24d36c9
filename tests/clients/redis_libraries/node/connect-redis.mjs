import assert from 'node:assert/strict';
import { RedisStore } from 'connect-redis';
import { createClient } from 'redis';

const client = await createClient({ url: process.argv[2] }).connect();
const store = new RedisStore({ client, ttl: 600 });
const session = (user) => ({ cookie: {}, user });

for (const user of ['ada', 'bob', 'cy']) await store.set(user, session(user));
assert.deepEqual(await store.get('ada'), session('ada'));
const first = await client.ttl('sess:ada');
assert(first > 0 && first <= 600);
await store.touch('ada', { cookie: { expires: new Date(Date.now() + 3_600_000) } });
assert((await client.ttl('sess:ada')) > 600);

await store.destroy('cy');
assert.equal(await store.get('cy'), null);
assert.deepEqual((await store.ids()).sort(), ['ada', 'bob']);
assert.deepEqual((await store.all()).map(({ user }) => user).sort(), ['ada', 'bob']);

await client.set('other', 'kept');
await store.clear();
assert.equal(await store.length(), 0);
assert.deepEqual(await client.keys('*'), ['other']);
await client.close();
