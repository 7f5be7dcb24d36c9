/** The console's figures, compared with what the test has done to the cluster. */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, statSync } from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { after, afterEach, before, describe, test } from 'node:test';

import { Cluster, browserPath, openBrowser, openPage, openView, until } from './world.mjs';

const skip = browserPath() ? false : 'no browser is installed (Debian: apt-get install chromium)';
const it = (name, body) => test(name, { skip }, body);

let cluster;
let browser;
let page;
let seen;

const open = (view) => openView(page, view);
const button = (name) => page.getByRole('button', { name, exact: true });
const cell = (row, column) => page.getByRole('row', { name: row }).locator(`[data-label="${column}"]`);

async function api(path, options) {
  const response = await fetch(`${cluster.url('n1')}/v1/${path}`, options);
  const text = await response.text();
  assert.ok(response.ok, text);
  return text;
}

function occupiedBytes(folder) {
  const files = readdirSync(folder, { recursive: true }).map((name) => statSync(join(folder, name)));
  return files.reduce((sum, file) => sum + (file.isFile() ? file.blocks * 512 : 0), 0);
}

async function unusedPort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  await once(server.close(), 'close');
  return String(port);
}

/** Runs `quorate dev` while `use` has the address of its console. */
async function withDev(options, use) {
  const args = ['dev', '--dir', cluster.path('dev'), ...options];
  const dev = spawn(process.env.QUORATE_BINARY, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  const ended = once(dev, 'exit');
  try {
    const lines = [];
    for (const input of [dev.stdout, dev.stderr]) {
      createInterface({ input }).on('line', (line) => lines.push(line));
    }
    const address = () => lines.find((line) => line.startsWith('http://'));
    await until('dev serves or ends', async () => address() || dev.exitCode !== null);
    assert.ok(address(), lines.join('\n'));
    await use(address());
  } finally {
    dev.kill('SIGTERM');
    await ended;
  }
}

describe('the reports of the console', { timeout: 600_000 }, () => {
  before(async () => {
    if (!skip) {
      cluster = await Cluster.start(['n1', 'n2', 'n3']);
      await cluster.command('upgrade', 'finalize');
      browser = await openBrowser();
      ({ page, seen } = await openPage(browser, cluster.url('n1')));
    }
  });

  afterEach(() => assert.deepEqual(seen?.errors ?? [], []));

  after(() => Promise.all([browser?.close(), cluster?.close()]));

  it('counts a page of a ranking as one operation of its real caller', async () => {
    const line = (at) => JSON.stringify({ op: 'put', bucket: 'b', group: 'g', key: `${at}`, value: `{"score":${at}}` });
    const body = Array.from({ length: 100 }, (_, at) => line(at)).join('\n');
    await fetch(`${cluster.url('n2')}/v1/batch?level=all&timeout=30s`, { method: 'POST', body }).then((it) =>
      it.text(),
    );
    await open('load');
    const headers = { 'User-Agent': 'board/1.0' };
    const url = `${cluster.url('n3')}/v1/buckets/b/groups/g/ranking/top?limit=100`;
    let calls = 0;
    await until('the caller is listed', async () => {
      assert.equal((await (await page.request.get(url, { headers })).json()).top.length, 100);
      calls += 1;
      return calls > 5 && (await cell('HTTP (board/1.0)', 'Rate').filter({ hasText: /[1-9]/ }).isVisible());
    });
    const operations = Number(await cell('HTTP (board/1.0)', 'Operations').textContent());
    assert.ok(operations <= calls, `${operations} operations for ${calls} calls`);
    assert.equal(await page.getByText('quorate-http').count(), 0);
  });

  it('shows the seconds of a slow request', async () => {
    const at = await page.evaluate(() => new Date(2030, 0, 2, 3, 4, 5).getTime());
    const request = { node: 'n1', bucket: 'b', at_ms: at, took_ms: 900, operation: 'get', outcome: 'found', items: 1 };
    const requests = [{ ...request, says: 'queued on n1', timing: { queue_ms: 890, replicas: [] } }];
    await page.route('**/v1/slow*', (route) => route.fulfill({ json: { requests, omitted: 0, nodes: [] } }));
    await open('slow');
    assert.match(await cell('queued on n1', 'Ended').textContent(), /03:04:05/);
    await page.unrouteAll({ behavior: 'wait' });
  });

  it('offers the weight and the zone that the chosen node has', async () => {
    await cluster.command('ring', 'stage', 'reweight', 'n2', '250');
    const { plan } = JSON.parse(await api('ring/plan'));
    await cluster.command('ring', 'commit', '--epoch', String(plan.epoch), '--plan', plan.hash, '--wait');
    await open('changes');
    for (const [change, label, node, value] of [
      ['reweight', 'Weight', 'n2', '250'],
      ['reweight', 'Weight', 'n3', '100'],
      ['zone', 'Zone', 'n2', 'zone-n2'],
    ]) {
      await page.getByRole('combobox', { name: 'Change' }).selectOption(change);
      await page.getByRole('combobox', { name: 'Node' }).selectOption(node);
      const field = page.locator(`input[name=${label.toLowerCase()}]`);
      await until(`${label} is ${value}`, async () => (await field.inputValue()) === value);
    }
  });

  it('keeps all tabs apart and on the screen of a phone', async () => {
    for (const width of [280, 320, 360, 412]) {
      await page.setViewportSize({ width, height: 740 });
      const misfits = await page.locator('#tabs a').evaluateAll((tabs) => {
        const isCramped = (tab) => {
          const text = document.createRange();
          text.selectNodeContents(tab);
          const [inner, outer] = [text.getBoundingClientRect(), tab.getBoundingClientRect()];
          return outer.right > innerWidth || inner.left < outer.left + 4 || inner.right > outer.right - 4;
        };
        return tabs.filter(isCramped).map((tab) => tab.textContent);
      });
      assert.deepEqual(misfits, [], `${width} px`);
    }
    await page.setViewportSize({ width: 1_280, height: 860 });
  });

  it('shows a total that matches the files of a node', async () => {
    await open('disk');
    await until('the total is that of the files', async () => {
      const mebibytes = Number((await cell('n2', 'Total').textContent()).replace(' MiB', ''));
      return Math.abs(mebibytes - occupiedBytes(cluster.path('n2')) / 2 ** 20) < 0.2;
    });
    assert.match(await cell('n2', 'Ballast').textContent(), /MiB/);
    await page.getByText('with all replicas').waitFor();
  });

  it('shows the failures of the latest repair run', async () => {
    const failures = async () =>
      JSON.parse(await api('repair'))
        .flatMap((node) => node.tasks ?? [])
        .some((task) => task.failed > 0);
    const shown = page
      .locator('table')
      .getByText(/\d+ failed/)
      .first();
    await open('repairs');
    // Syncs fail only if their peer dies while they run. A node that is known to be down is not asked.
    for (let hasFailed = false; !hasFailed;) {
      await api('repair', { method: 'POST', body: '{"exchange":true}' });
      await cluster.kill('n3');
      hasFailed = await failures();
      if (hasFailed) {
        await shown.waitFor();
      }
      await cluster.serve('n3');
      await until('n3 is back', async () => JSON.parse(await api('status')).summary.state === 'ok');
    }
    await cluster.command('repair', 'run', '--wait');
    await shown.waitFor({ state: 'detached' });
    assert.equal(await failures(), false);
  });

  it('names the node that its totals lack', async () => {
    await cluster.kill('n3');
    await open('disk');
    await page.getByText('without the replicas on n3').waitFor();
    await open('overview');
    await page.locator('.tile', { hasText: 'Stored' }).getByText('on 2 of 3 nodes').waitFor();
  });

  it('adds a user to a development cluster, which then starts again', async () => {
    let token;
    await withDev(['--nodes', '1', '--port', await unusedPort()], async (address) => {
      await page.goto(`${address}/#users`);
      await button('Add an operator…').click();
      await page.getByLabel('Name').last().fill('root');
      await page.keyboard.press('Enter');
      token = await page.locator('.token').textContent();
      await page.evaluate(() => sessionStorage.clear());
      await page.goto('about:blank');
    });
    await withDev([], async (address) => {
      await page.goto(`${address}/#keys/quorate-dev/greeting`);
      await page.getByLabel('Token', { exact: true }).fill(token);
      await page.keyboard.press('Enter');
      await page.locator('pre', { hasText: 'hello' }).waitFor();
    });
  });
});
