/**
 * The client and its process: it keeps the process alive exactly while a call is under way, works in worker threads, and lets them, the
 * process and unused clients end at any moment.
 */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync } from 'node:fs';
import { after, before, describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';

import { Client } from 'quorate';
import { LocalCluster } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

/** The longest that a child process may take: starting one under load is slow. */
const CHILD_MS = 300_000;

let cluster: LocalCluster;

before(async () => {
  cluster = await LocalCluster.start({ nodes: 3, settings: NODE_SETTINGS });
});

after(() => cluster.close());

/** Runs a script in a process of its own, as `node` in a user's shell would. */
async function run(script: string, nodeOptions: string[] = []): Promise<{ code: number | null; signal: string | null; output: string }> {
  const head = `const { Client } = require(${JSON.stringify(require.resolve('quorate'))}); const settings = ${JSON.stringify({ endpoints: cluster.endpoints, ...PATIENT })};`;
  const child = spawn(process.execPath, [...nodeOptions, '-e', `${head}\n${script}`], { timeout: CHILD_MS });
  let output = '';
  child.stdout.on('data', (data) => (output += data));
  child.stderr.on('data', (data) => (output += data));
  const [code, signal] = (await once(child, 'close')) as [number | null, string | null];
  return { code, signal, output: output.trim() };
}

/** The client's threads in this process. */
function ioThreads(): number {
  return readdirSync('/proc/self/task').filter((task) => {
    try {
      return readFileSync(`/proc/self/task/${task}/comm`, 'utf8').startsWith('quorate');
    } catch {
      return false;
    }
  }).length;
}

describe('a process', () => {
  it('ends while an idle client is open', async () => {
    const { code, output } = await run(`Client.connect(settings).then(async (db) => {
      await db.put('idle', 'yes');
      console.log(String((await db.get('idle')).value));
    });`);
    assert.deepEqual({ code, output }, { code: 0, output: 'yes' });
  });

  it('waits for a call that nothing else waits for', async () => {
    const { code, output } = await run(`Client.connect(settings).then((db) => {
      db.put('pending', 'a').then((stored) => console.log(stored.siblings));
    });`);
    assert.deepEqual({ code, output }, { code: 0, output: '1' });
  });

  it('ends, like its workers, in the middle of reads that it drives itself', async () => {
    const reads = `Client.connect(settings).then(async (db) => {
      for (let turn = 0; turn < 500; turn += 1) await db.get('driven', { level: 'one' });
      db.get('driven');
      await null;
      process.exit(7);
    });`;
    const worker = `const { Client } = require(${JSON.stringify(require.resolve('quorate'))});
      const settings = require('node:worker_threads').workerData; ${reads}`;
    const { code, output } = await run(`const { Worker } = require('node:worker_threads');
      new Worker(${JSON.stringify(worker)}, { eval: true, workerData: settings }).on('exit', (code) => { console.log(code); ${reads} });`);
    assert.deepEqual({ code, output }, { code: 7, output: '7' });
  });

  it('waits for a connection that is being made', async () => {
    const { code, output } = await run(`Client.connect('127.0.0.1:1').catch((error) => console.log(error.name));`);
    assert.deepEqual({ code, output }, { code: 0, output: 'ConnectionError' });
  });

  it('waits for calls after a collection of garbage has found nothing that refers to their client', async () => {
    const { code, output } = await run(
      `(async () => {
        const made = (async () => { const db = await Client.connect(settings); return db.put('collected', 'a'); })();
        for (let round = 0; round < 5; round += 1) { gc(); await new Promise(setImmediate); }
        console.log((await made).siblings);
      })();`,
      ['--expose-gc'],
    );
    assert.deepEqual({ code, output }, { code: 0, output: '1' });
  });

  it('may exit with calls in flight', async () => {
    const { code, signal, output } = await run(`Client.connect(settings).then((db) => {
      for (let at = 0; at < 1000; at += 1) db.put('exit' + at, 'x').catch(() => {});
      setTimeout(() => process.exit(7), 2);
    });`);
    assert.deepEqual({ code, signal, output }, { code: 7, signal: null, output: '' });
  });

  it('ends the threads of a client that was forgotten', async () => {
    const { code, output } = await run(
      `const { readdirSync, readFileSync } = require('node:fs');
      // A thread may end between the listing and the read.
      const name = (task) => { try { return readFileSync('/proc/self/task/' + task + '/comm', 'utf8'); } catch { return ''; } };
      const threads = () => readdirSync('/proc/self/task').filter((task) => name(task).startsWith('quorate')).length;
      (async () => {
        // They are kept until they are counted: garbage may be collected at any time.
        const clients = [];
        await (async () => { for (let round = 0; round < 3; round += 1) await (clients[round] = await Client.connect(settings)).get('a'); })();
        console.log(threads());
        clients.length = 0;
        for (const deadline = Date.now() + 120_000; threads() > 0 && Date.now() < deadline; ) { gc(); await new Promise((done) => setTimeout(done, 20)); }
        console.log(threads());
      })();`,
      ['--expose-gc'],
    );
    assert.deepEqual({ code, output: output.split('\n') }, { code: 0, output: ['3', '0'] });
  });
});

describe('worker threads', () => {
  const script = `
    const { workerData, parentPort } = require('node:worker_threads');
    const { Client } = require(workerData.quorate);
    (async () => {
      const db = await Client.connect(workerData.settings);
      parentPort.postMessage('connected');
      for (let at = 0; at < workerData.rounds; at += 1) await db.put(workerData.name + at, String(at));
      const values = await db.getMany(Array.from({ length: workerData.rounds }, (_, at) => workerData.name + at));
      parentPort.postMessage(values.reduce((sum, found) => sum + Number(found.value), 0));
    })();`;

  function start(name: string, rounds: number): Worker {
    const workerData = { quorate: require.resolve('quorate'), settings: { endpoints: cluster.endpoints, ...PATIENT }, name, rounds };
    return new Worker(script, { eval: true, workerData });
  }

  it('each have a client of their own at the same time', async () => {
    const sums = ['a', 'b', 'c'].map(async (name) => {
      const worker = start(name, 20);
      const messages: unknown[] = [];
      worker.on('message', (message) => messages.push(message));
      const [code] = (await once(worker, 'exit')) as [number];
      return { code, messages };
    });
    const expected = { code: 0, messages: ['connected', 190] };
    assert.deepEqual(await Promise.all(sums), [expected, expected, expected]);
  });
});

describe('closing', () => {
  it('lets calls in flight end first', async () => {
    const db = await Client.connect({ endpoints: cluster.endpoints, ...PATIENT });
    const calls = Array.from({ length: 200 }, (_, at) => db.put(`close${at}`, 'x'));
    await db.close();
    const settled = await Promise.race([Promise.all(calls), sleep(0).then(() => undefined)]);
    assert.equal(settled?.length, 200);
    for (const deadline = Date.now() + 120_000; ioThreads() > 0; await sleep(10)) {
      assert.ok(Date.now() < deadline, 'its threads do not end');
    }
  });
});
