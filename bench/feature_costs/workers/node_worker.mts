/** Runs jobs with the Node client or ioredis, as its argument says. `stores.py` has the protocol. */

import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

import { type BucketOptions, Client, Context, codecs, Session } from 'quorate';

type Job = Record<
  'url' | 'operation' | 'handle' | 'bucket' | 'name' | 'prefix' | 'value' | 'changed' | 'token',
  string
> &
  Record<'number' | 'in_flight', number> &
  Record<'keys' | 'items', string[]> & { pipelines: string[][][] };
type Run = () => Promise<unknown[]>;
type Method = (key: string) => Promise<unknown>;

/** What is used of ioredis, whose own types are not installed for the linters. */
interface Redis {
  callBuffer(name: string | undefined, args: string[]): Promise<unknown>;
  pipeline(commands: unknown[][]): { exec(): Promise<[Error | null, unknown][]> };
}

const clients = new Map<string, Client>();
const redisClients = new Map<string, Redis>();

function methods(db: Client, job: Job): Record<string, Method> {
  const { name, number, items, changed } = job;
  const handles: Record<string, BucketOptions> = {
    session: { session: new Session(), level: 'one' },
    stale: { maxStalenessMs: 60_000 },
  };
  const [bucket, value] = [db.bucket(job.bucket, handles[job.handle]), Buffer.from(job.value)];
  const [counter, members, fields] = [bucket.counter(name), bucket.set(name), bucket.map(name)];
  const [group, ranking, entries] = [bucket.group(name), bucket.ranking(name), new Map(items.map((it) => [it, value]))];
  if (job.handle === 'json') {
    const [orders, order] = [db.bucket(job.bucket, { codec: codecs.json() }), JSON.parse(job.value)];
    return { get: (key) => orders.getValue(key), put: (key) => orders.put(key, order) };
  }
  return {
    get: (key) => bucket.getValue(key),
    exists: (key) => bucket.exists(key),
    put: (key) => bucket.put(key, value),
    put_with_ttl: (key) => bucket.put(key, value, { ttlMs: 3_600_000 }),
    put_in_bucket: (key) => db.bucket(key).put(name, value),
    put_then_get: (key) => bucket.put(key, value).then(() => bucket.getValue(key)),
    delete: (key) => bucket.delete(key),
    touch: (key) => bucket.touch(key, 7_200_000),
    expire: (key) => bucket.expire(key, 600_000),
    get_and_renew: (key) => bucket.getValue(key, { renewMs: 86_400_000 }),
    update: (key) => bucket.update(key, () => changed),
    put_if_absent: (key) => bucket.put(key, value, { context: Context.ABSENT }),
    compare_and_set: (key) => bucket.compareAndSet(key, value, changed),
    increment: (key) => bucket.increment(key, number),
    lock: async (key) => {
      await using lock = await bucket.lock(key, { ttlMs: 30_000 });
      return lock.isHeld;
    },
    get_many: async () => (await bucket.getMany(items)).map((found) => found?.value),
    put_many: async () => (await bucket.putMany(entries)).length,
    delete_many: async () => (await bucket.deleteMany(items)).length,
    scan: () => collect(bucket.scan({ prefix: job.prefix }), (item) => item.key),
    scan_values: () => collect(bucket.scan({ values: true }), (item) => item.found.value),
    empty_bucket: () => db.emptyBucket(job.bucket),
    counter_add: () => counter.add(number),
    counter_add_once: (key) => counter.add(number, { idempotencyKey: key }),
    counter_get: () => counter.get(),
    set_add: () => members.add(items),
    set_add_and_remove: (key) => members.add(key).then(() => members.remove(key)),
    set_get: () => members.get(),
    map_put: (key) => fields.put(key, changed),
    map_increment: (key) => fields.increment(key, number),
    map_get: () => fields.get(),
    group_put: (key) => group.put(key, value),
    group_page: async () => (await group.list({ values: true })).items.map((item) => item.found.value),
    group_read: async () => {
      const pages = [await group.list({ values: true, limit: 1000 })];
      for (let after = pages[0]?.next; after; after = pages.at(-1)?.next) {
        pages.push(await group.list({ values: true, limit: 1000, after }));
      }
      return pages.map((page) => page.items.map((item) => item.found.value));
    },
    group_count: () => group.count(),
    group_trim: () => group.trim({ keepLast: 10 }),
    ranking_add: (key) => ranking.add(key, number),
    ranking_score: (key) => ranking.score(key),
    ranking_rank: (key) => ranking.rank(key),
    ranking_top: () => ranking.top(10),
    ranking_around: (key) => ranking.around(key),
    watch: () => collect(bucket.watch({ since: job.token }), (change) => change.value, number),
    feed: () => collect(bucket.changes({ since: job.token }), (event) => (event.kind === 'put' ? event.value : null)),
  };
}

/** Stops after `limit` items, or at the first that is converted to null. */
async function collect<T>(stream: AsyncIterable<T>, convert: (item: T) => unknown, limit = Infinity) {
  const found: unknown[] = [];
  for await (const item of stream) {
    const converted = convert(item);
    if (converted === null || found.push(converted) === limit) break;
  }
  return found;
}

async function withQuorate(job: Job): Promise<Run> {
  const db = clients.get(job.url) ?? (await Client.connect(job.url));
  clients.set(job.url, db);
  const method = methods(db, job)[job.operation];
  if (!method) throw new Error(`no method is called ${job.operation}`);
  const keys = job.keys.values();
  const replies: unknown[] = [];
  const task = async () => {
    for (const key of keys) replies.push(await method(key));
  };
  return () => Promise.all(Array.from({ length: job.in_flight }, task)).then(() => replies);
}

async function withRedis(job: Job): Promise<Run> {
  const server: Redis = redisClients.get(job.url) ?? new (createRequire(import.meta.url)('ioredis'))(job.url);
  redisClients.set(job.url, server);
  await server.callBuffer('PING', []);
  const order = job.handle === 'json' && JSON.parse(job.value);
  const pipelines = job.pipelines.map((lines) => lines.map(([name, ...args]) => ['callBuffer', name, args] as const));
  return async () => {
    const replies: unknown[] = [];
    for (const commands of pipelines) {
      const [, name, args = []] = commands[0] ?? [];
      if (order && name === 'SET') args[1] = JSON.stringify(order);
      if (commands.length === 1) {
        const reply = await server.callBuffer(name, args);
        replies.push(order && name === 'GET' ? JSON.parse(String(reply)) : reply);
        continue;
      }
      for (const [error, reply] of await server.pipeline(commands.map((command) => [...command])).exec()) {
        if (error) throw error;
        replies.push(reply);
      }
    }
    return replies;
  };
}

function asText(reply: unknown): string {
  if (Array.isArray(reply) || reply instanceof Set || reply instanceof Map) return [...reply].map(asText).join();
  return reply?.constructor === Object ? JSON.stringify(reply) : String(reply);
}

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const answer = (message: unknown) => {
  process.stdout.write(`${JSON.stringify(message)}\n`);
  return lines.next();
};
for (let line = await lines.next(); !line.done;) {
  const run = await (process.argv[2] === 'redis' ? withRedis : withQuorate)(JSON.parse(line.value));
  await answer(null);
  const began = performance.now();
  const replies = await run();
  await answer((performance.now() - began) / 1000);
  line = await answer({ replies: replies.map(asText) });
}
