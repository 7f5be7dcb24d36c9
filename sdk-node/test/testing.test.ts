/**
 * `quorate/testing` as an application's test uses it: the nodes of a real cluster are killed, restarted, paused and partitioned, and the
 * client sees what it would see in production.
 */

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, QuorateError } from 'quorate';
import type { Level } from 'quorate';
import { LocalCluster, LocalClusterError, binary } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

/** How long an operation on the wrong side of a partition tries: long enough for a first attempt to fail. */
const TIMEOUT_MS = 800;

/** How long a change may take to be noticed, on a machine that may be busy. */
const TEST_TIMEOUT_MS = 300_000;

async function until(what: string, isSo: () => Promise<boolean> | boolean): Promise<void> {
  const began = performance.now();
  while (!(await isSo())) {
    assert.ok(performance.now() - began < TEST_TIMEOUT_MS, `waited in vain until ${what}`);
    await sleep(50);
  }
}

/** Puts until it succeeds: the client needs a while to notice that a node is back. */
async function putUntilItSucceeds(db: Client, level: Level): Promise<void> {
  await until(`a put at ${level} succeeds`, () => db.put('key', 'value', { level }).then(() => true, () => false));
}

function isMissing(error: unknown): boolean {
  return error instanceof QuorateError && ['timeout', 'unavailable', 'quorum_timeout'].includes(error.code);
}

it('nodes are killed, paused and partitioned, and come back', async () => {
  await using cluster = await LocalCluster.start({ nodes: 3, settings: NODE_SETTINGS });
  await using db = await cluster.client({ timeoutMs: 60_000 });
  await putUntilItSucceeds(db, 'all');
  // The log is written by a thread of its own.
  await until('the start is logged', async () => (await cluster.log(1)).includes('serving'));
  await cluster.kill(1);
  const killed = (await cluster.status()).nodes[1];
  assert.equal(killed?.state, 'ended');
  assert.match(killed.ended ?? '', /SIGKILL/);
  await db.put('key', 'value', { level: 'quorum' });
  await assert.rejects(db.put('key', 'value', { level: 'all', timeoutMs: TIMEOUT_MS }), isMissing);
  await cluster.restart(1);
  await putUntilItSucceeds(db, 'all');
  await until('the restart is logged', async () => (await cluster.log(1)).split('serving').length > 2);

  await cluster.pause(0, 2);
  await assert.rejects(db.put('key', 'value', { level: 'quorum', timeoutMs: TIMEOUT_MS }), isMissing);
  await cluster.resume(0, 2);
  await putUntilItSucceeds(db, 'all');

  await cluster.partition([[0], [1, 2]]);
  await assert.rejects(db.put('key', 'value', { level: 'quorum', timeoutMs: TIMEOUT_MS }), isMissing);
  await cluster.partition([[0], [1, 2]], { clients: 1 });
  const { groups, clients } = await cluster.status();
  assert.deepEqual({ groups, clients }, { groups: [[0], [1, 2]], clients: 1 });
  await putUntilItSucceeds(db, 'quorum');
  await cluster.heal();
  assert.equal((await cluster.status()).groups, null);
  await putUntilItSucceeds(db, 'all');
});

it('nodes join, leave and are replaced', async () => {
  await using cluster = await LocalCluster.start({ nodes: 3, settings: NODE_SETTINGS });
  await using db = await cluster.client({ level: 'quorum', timeoutMs: 60_000 });
  await db.put('key', 'value');
  assert.equal(await cluster.addNode(), 3);
  await cluster.removeNode(0);
  assert.equal(await cluster.replaceNode(1), 4);
  const states = (await cluster.status()).nodes.map((node) => node.state);
  assert.deepEqual(states, ['ended', 'ended', 'running', 'running', 'running']);
  assert.equal(String((await db.get('key', { level: 'all' }))?.value), 'value');
  // The cluster still works.
  await cluster.kill(3);
  await putUntilItSucceeds(db, 'quorum');
  await cluster.restart(3);
  await putUntilItSucceeds(db, 'all');
  await assert.rejects(cluster.removeNode(9), { message: /no node 9/ });
});

it('what is asked in vain is an error that says why', async () => {
  const cluster = await LocalCluster.start({ nodes: 1, settings: { 'deadlines.default_ms': 500 } });
  try {
    await assert.rejects(cluster.kill(1), { name: 'LocalClusterError', message: /no node 1/ });
    await assert.rejects(cluster.partition([[0], [0]]), { message: /more than once/ });
    await cluster.stop(0);
    await assert.rejects(cluster.pause(0), { message: /is not running/ });
  } finally {
    await cluster.close();
  }
  await assert.rejects(cluster.heal(), LocalClusterError);
  await assert.rejects(LocalCluster.start({ settings: { 'no.such.setting': 1 } }), { message: /no\.such\.setting/ });
  await assert.rejects(LocalCluster.start({ executable: '/nowhere/quorate' }), { message: /\/nowhere\/quorate/ });
});

it('a cluster that is not closed keeps no process alive and leaves nothing behind', async () => {
  const program = `
    import('quorate/testing').then(async ({ LocalCluster }) => {
      const cluster = await LocalCluster.start({ nodes: 2 });
      console.log(JSON.stringify(await cluster.status()));
    })`;
  const environment = { ...process.env, QUORATE_BINARY: binary() };
  const written = execFileSync(process.execPath, ['-e', program], { cwd: __dirname, env: environment, timeout: TEST_TIMEOUT_MS });
  const { nodes } = JSON.parse(String(written)) as { nodes: Array<{ process: number; data: string }> };
  assert.equal(nodes.length, 2);
  for (const { process, data } of nodes) {
    await until('nothing is left', () => !existsSync(`/proc/${process}`) && !existsSync(dirname(data)));
  }
});

/** For clients of the example that set no timeouts: the defaults are too short for a busy machine. */
const PATIENT_DEFAULTS = `
  import { LocalCluster } from 'quorate/testing';
  const { client } = LocalCluster.prototype;
  LocalCluster.prototype.client = function (options) {
    return client.call(this, { timeoutMs: 120_000, connectTimeoutMs: 10_000, ...options });
  };`;

it('the example of the page works as it stands there', () => {
  const page = readFileSync(join(__dirname, '..', '..', 'docs', 'guides', 'testing.md'), 'utf8');
  const folder = mkdtempSync(join(__dirname, 'page-'));
  try {
    const file = join(folder, 'page.test.mjs');
    writeFileSync(join(folder, 'patient.mjs'), PATIENT_DEFAULTS);
    writeFileSync(file, `import './patient.mjs';\n${page.split('```js\n')[1]?.split('```')[0] ?? ''}`);
    const { NODE_TEST_CONTEXT: _, ...environment } = process.env;
    const options = { env: { ...environment, QUORATE_BINARY: binary() }, timeout: 4 * TEST_TIMEOUT_MS, encoding: 'utf8' } as const;
    const ended = spawnSync(process.execPath, ['--test', '--test-reporter=tap', file], options);
    assert.equal(ended.status, 0, ended.stdout + ended.stderr);
    assert.match(ended.stdout, /^# pass 2$/m);
  } finally {
    rmSync(folder, { recursive: true });
  }
});

it('a region that is cut off catches up after healing', async () => {
  await using cluster = await LocalCluster.start({ nodes: 1, regions: 2, settings: NODE_SETTINGS });
  assert.deepEqual(cluster.regionNodes('us'), [1]);
  assert.throws(() => cluster.regionEndpoints('ap'), LocalClusterError);
  await cluster.cutOff('us');
  await using eu = await cluster.client(PATIENT);
  await eu.put('cart', 'milk');
  await using us = await Client.connect({ ...PATIENT, endpoints: cluster.regionEndpoints('us') });
  await sleep(100);
  assert.ok(!(await us.get('cart')));
  await cluster.heal();
  await until('the write arrives', async () => Boolean(await us.get('cart')));
});
