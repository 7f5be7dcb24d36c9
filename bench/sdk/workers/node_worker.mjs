// One Node client under load, in a process of its own. It reads commands as lines of JSON from standard input and
// answers each with one line.
//
// The loop is the same for every client: only the two functions that are called, and the length of an answer, differ.
// This file compares nothing and starts nothing; `bench/sdk/comparison` does.

import { createInterface } from 'node:readline';

// Latencies are counted in buckets whose width is at most a 128th of their value, so a percentile is right within 0.8
// %.
const BUCKET_BITS = 7;

// Loading keeps this many writes under way, as the Python worker does.
const LOAD_IN_FLIGHT = 64;

// YCSB workload B. Its operations are drawn during the warm-up, and then repeat.
const [ZIPF_EXPONENT, PUT_SHARE, DRAWS] = [0.99, 0.05, 2 ** 19];
let mix;

const NANOSECONDS_MAX = 2 ** 32 - 1;

function bucket(nanoseconds) {
  const bounded = Math.min(nanoseconds, NANOSECONDS_MAX);
  const shift = Math.max(0, 32 - Math.clz32(bounded) - BUCKET_BITS - 1);
  return (shift << BUCKET_BITS) + (bounded >>> shift);
}

// A small seeded generator, so that every client gets the same keys in the same order (Mulberry's constants).
function generator(seed) {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

function shuffledKeys(count, seed) {
  const random = generator(seed);
  const keys = Array.from({ length: count }, (_, number) => `key-${String(number).padStart(7, '0')}`);
  for (let last = keys.length - 1; last > 0; last -= 1) {
    const other = Math.floor(random() * (last + 1));
    [keys[last], keys[other]] = [keys[other], keys[last]];
  }
  return keys;
}

async function gets({ get, length }, value, keys, at, until, latencies) {
  for (;;) {
    const began = performance.now();
    if (began >= until) return;
    const key = keys[at];
    at = at + 1 === keys.length ? 0 : at + 1;
    const answer = await get(key);
    if (length(answer) !== value.length) throw new Error(`${key}: the answer is ${answer}, which is not what was written`);
    latencies.push(performance.now() - began);
  }
}

async function puts({ put }, value, keys, at, until, latencies) {
  for (;;) {
    const began = performance.now();
    if (began >= until) return;
    const key = keys[at];
    at = at + 1 === keys.length ? 0 : at + 1;
    await put(key, value);
    latencies.push(performance.now() - began);
  }
}

/** @param {string[]} keys @param {() => number} random */
function drawMix(keys, random) {
  let total = 0;
  const bounds = keys.map((_, rank) => (total += (rank + 1) ** -ZIPF_EXPONENT));
  const drawn = Array.from({ length: DRAWS }, () => {
    let [low, high, point] = [0, keys.length - 1, random() * total];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (bounds[middle] < point) low = middle + 1;
      else high = middle;
    }
    return keys[low];
  });
  return { keys: drawn, isPut: drawn.map(() => random() < PUT_SHARE), next: 0 };
}

/** @type {typeof gets & typeof puts} */
const mixed = async ({ get, put, length }, value, _keys, _at, until, latencies) => {
  for (let began = performance.now(); began < until; began = performance.now()) {
    const at = mix.next++ % DRAWS;
    const key = mix.keys[at];
    if (mix.isPut[at]) await put(key, value);
    else if (length(await get(key)) !== value.length) throw new Error(`${key}: the answer is not what was written`);
    latencies.push(performance.now() - began);
  }
};

async function load({ put }, value, keys) {
  const rest = keys.values();
  const task = async () => {
    for (const key of rest) await put(key, value);
  };
  await Promise.all(Array.from({ length: LOAD_IN_FLIGHT }, task));
}

async function run(client, { operation, in_flight: inFlight, seconds }, value, keys) {
  const loop = { get: gets, put: puts, 'ycsb-b': mixed }[operation];
  if (loop === mixed) mix ??= drawMix(keys, random);
  const latencies = [];
  const processor = process.cpuUsage();
  const began = performance.now();
  const until = began + seconds * 1000;
  const tasks = Array.from({ length: inFlight }, (_, task) =>
    loop(client, value, keys, Math.floor((keys.length * task) / inFlight), until, latencies),
  );
  await Promise.all(tasks);
  const elapsed = performance.now() - began;
  const used = process.cpuUsage(processor);
  const buckets = new Map();
  for (const latency of latencies) {
    const at = bucket(Math.round(latency * 1e6));
    buckets.set(at, (buckets.get(at) ?? 0) + 1);
  }
  return {
    operations: latencies.length,
    elapsed_ns: Math.round(elapsed * 1e6),
    processor_ns: (used.user + used.system) * 1000,
    buckets: [...buckets],
  };
}

// The clients. Every get resolves to a Buffer.

async function quorateClient(endpoint) {
  const { Client } = await import('quorate');
  const client = await Client.connect({ endpoints: endpoint.split(',') });
  return {
    get: (key) => client.get(key),
    put: (key, value) => client.put(key, value),
    length: (found) => found.value.length,
    close: () => client.close(),
  };
}

async function ioredisClient(endpoint, enableAutoPipelining) {
  const { Redis } = await import('ioredis');
  const [host, port] = endpoint.split(':');
  const client = new Redis({ host, port: Number(port), enableAutoPipelining });
  await client.ping();
  return {
    get: (key) => client.getBuffer(key),
    put: (key, value) => client.set(key, value),
    length: (buffer) => buffer.length,
    close: () => client.quit(),
  };
}

async function nodeRedisClient(endpoint) {
  const { createClient, RESP_TYPES } = await import('redis');
  const plain = await createClient({ url: `redis://${endpoint}` }).connect();
  const client = plain.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  return {
    get: (key) => client.get(key),
    put: (key, value) => client.set(key, value),
    length: (buffer) => buffer.length,
    close: () => plain.close(),
  };
}

/**
 * Waiting puts share one WAIT and WAITAOF, as in `bench/peers`. These block their connection, so gets have their own.
 * @param {typeof ioredisClient} connect @param {string} primary
 */
async function replicated(connect, primary) {
  const { Redis } = await import('ioredis');
  const [reader, writer] = [await connect(primary), new Redis(`redis://${primary}`)];
  let [batch, flushed] = [null, Promise.resolve()];
  const flush = async () => {
    const full = batch;
    batch = null;
    for (const [error] of await full.wait(1, 0).call('WAITAOF', 1, 1, 0).exec()) if (error) throw error;
  };
  const put = (key, value) => {
    if (!batch) [batch, flushed] = [writer.pipeline(), flushed.then(flush)];
    batch.set(key, value);
    return flushed;
  };
  return { ...reader, put, close: () => Promise.all([reader.close(), writer.quit()]) };
}

const CLIENTS = {
  quorate: (endpoint) => quorateClient(endpoint),
  ioredis: (endpoint) => ioredisClient(endpoint, false),
  'ioredis-pipelining': (endpoint) => ioredisClient(endpoint, true),
  'node-redis': (endpoint) => nodeRedisClient(endpoint),
};

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const answer = (message) => process.stdout.write(`${JSON.stringify(message)}\n`);
const opening = JSON.parse((await lines.next()).value);
const connect = CLIENTS[opening.client];
const [primary, replica] = opening.endpoint.split(',');
const client = await (replica && opening.client !== 'quorate' ? replicated(connect, primary) : connect(opening.endpoint));
const keys = shuffledKeys(opening.keys, opening.seed);
const random = generator(opening.seed);
const value = Buffer.from(Array.from({ length: opening.value_bytes }, () => Math.floor(random() * 256)));
answer({ ready: true });
for (let line = await lines.next(); !line.done; line = await lines.next()) {
  const command = JSON.parse(line.value);
  if (command.do === 'load') {
    await load(client, value, keys);
    answer({});
  } else {
    answer(await run(client, command, value, keys));
  }
}
await client.close();
