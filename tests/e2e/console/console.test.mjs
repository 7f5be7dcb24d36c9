/** The console as its users have it: served by a node of a real cluster, in a browser. */

import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';

import { Cluster, browserPath, openBrowser, openPage, openView } from './world.mjs';

const PHONE = { width: 360, height: 740 };
const VIEWS = ['overview', 'load', 'keys', 'ring', 'changes', 'repairs'];
const HOSTILE = '<img src=x onerror="globalThis.wasRun = 1">';

const skip = browserPath() ? false : 'no browser is installed (Debian: apt-get install chromium)';

/** Each test is skipped by itself, because the tests of a skipped suite are not reported. */
const it = (name, body) => test(name, { skip }, body);

let cluster;
let browser;
let page;
let seen;

const keyUrl = (bucket, key) => `${cluster.url('n1')}/v1/buckets/${bucket}/keys/${encodeURIComponent(key)}?timeout=30s`;

async function put(bucket, key, body, query = '') {
  const response = await fetch(keyUrl(bucket, key) + query, { method: 'PUT', body });
  assert.equal(response.status, 204);
}

const bytesOf = async (bucket, key) => Buffer.from(await (await fetch(keyUrl(bucket, key))).arrayBuffer());

const open = (hash) => openView(page, hash);

const button = (name) => page.getByRole('button', { name, exact: true });

/** Set this to docs/images and run only this file to retake the manual's screenshots. */
const PICTURES = process.env.QUORATE_CONSOLE_PICTURES;

async function picture(name) {
  if (PICTURES) {
    mkdirSync(PICTURES, { recursive: true });
    await page.screenshot({ path: join(PICTURES, `${name}.png`), fullPage: true });
  }
}

/** Shows the cluster at work in pictures, until the command's time is up. */
function work(duration, ...options) {
  if (PICTURES) {
    const load = ['--keys', '4000', '--value-bytes', '1000', '--rate', '200', '--seconds', duration];
    cluster.command('bench', '--no-limits', ...load, ...options).catch(() => {});
  }
}

describe('the console', { timeout: 600_000 }, () => {
  before(async () => {
    if (skip) {
      return;
    }
    // What has started must be known, even if the other has not, to be ended.
    const started = await Promise.allSettled([Cluster.start(['n1', 'n2', 'n3']), openBrowser()]);
    [cluster, browser] = started.map((one) => one.value);
    started.filter((one) => one.status === 'rejected').forEach((one) => {
      throw one.reason;
    });
    ({ page, seen } = await openPage(browser, cluster.url('n1')));
    work('140s');
  });

  after(async () => {
    await browser?.close();
    await cluster?.close();
  });

  it('shows a pending upgrade until it is finalized', async () => {
    const pending = page.getByText('Finalization is pending');
    await pending.waitFor();
    await cluster.command('upgrade', 'finalize');
    await pending.waitFor({ state: 'detached' });
  });

  it('says first whether data is at risk, and lists the nodes', async () => {
    await page.getByRole('heading', { name: 'OK' }).waitFor();
    await page.getByText('3 nodes, 256 partitions, all owners are up').waitFor();
    assert.equal(await page.getByRole('row').count(), 4);
  });

  it('counts the nodes that started during the latest interval', async () => {
    await page.route('**/v1/load?*', async (route) => {
      const load = await (await route.fetch()).json();
      const latest = { at_ms: load.to_ms, nodes: 0, gets: 987, puts: 0, deletes: 0, failed: 0, refused: 0 };
      await route.fulfill({ json: { ...load, points: [latest], nodes: load.nodes.map((one) => ({ ...one, latest })) } });
    });
    await page.reload();
    assert.match(await page.locator('.tile').first().filter({ hasText: '987' }).textContent(), /across all nodes/);
    await page.unrouteAll({ behavior: 'wait' });
  });

  it('shows names and values as text, whatever they are', async () => {
    await put('carts', HOSTILE, `<script>globalThis.wasRun = 2</script>${HOSTILE}`);
    await open('keys/carts');
    await page.getByRole('link', { name: HOSTILE }).click();
    await page.getByRole('heading', { name: HOSTILE }).waitFor();
    await page.locator('pre', { hasText: '<script>globalThis.wasRun = 2</script>' }).waitFor();
    assert.equal(await page.locator('main img, main script').count(), 0);
    assert.equal(await page.evaluate(() => globalThis.wasRun), undefined);
  });

  it('shows siblings side by side, and merges them', async () => {
    await put('carts', 'ann', 'apple\nmilk\nbread');
    await put('carts', 'ann', 'apple\nmilk\ncheese', '&as_sibling=true');
    await open('keys/carts/ann');
    const siblings = page.getByRole('article');
    await siblings.nth(1).waitFor();
    const [left, right] = [await siblings.nth(0).boundingBox(), await siblings.nth(1).boundingBox()];
    assert.ok(left.y === right.y && left.x + left.width <= right.x, 'they stand side by side');
    assert.deepEqual((await page.locator('mark').allTextContents()).sort(), ['bread', 'cheese']);
    await button('Merge from this').first().click();
    await page.getByRole('textbox', { name: 'Merged value' }).fill('apple\nmilk\nbread\ncheese');
    await button('Replace 2 siblings').click();
    await page.getByRole('article', { name: 'Value' }).waitFor();
    assert.equal(String(await bytesOf('carts', 'ann')), 'apple\nmilk\nbread\ncheese');
  });

  it('shows counters, sets and maps as text', async () => {
    const markup = '<img src=x onerror=globalThis.wasRun=true>';
    for (const [type, body, shown] of [
      ['Counter', '{"add":9007199254740993}', '9007199254740993'],
      ['Set', JSON.stringify({ add: [markup] }), markup],
      ['Map', JSON.stringify({ put: { [markup]: markup } }), `"${markup}": "${markup}"`],
    ]) {
      const path = `/v1/buckets/typed/${type.toLowerCase()}s/${type}?level=all`;
      await open('keys/typed');
      assert.equal(await page.evaluate(async ([path, body]) => (await fetch(path, { method: 'POST', body })).status, [path, body]), 204);
      await open(`keys/typed/${type}`);
      await page.getByRole('article', { name: type }).locator('pre', { hasText: shown }).waitFor();
      assert.equal(await button('Edit').count(), 0);
    }
    assert.equal(await page.evaluate(() => globalThis.wasRun), undefined);
  });

  it('browses a bucket that has only a group, and shows the group as a ranking', async () => {
    for (const [member, body] of [['jam', '{"add":3}'], ['tea', '{"add":9007199254740993}']]) {
      const url = `${cluster.url('n1')}/v1/buckets/sales/groups/a%2Fb/counters/${member}?level=all&timeout=30s`;
      assert.equal((await fetch(url, { method: 'POST', body })).status, 204);
    }
    await open('keys/sales');
    await page.getByRole('link', { name: 'group a/b / jam' }).click();
    await page.getByRole('article', { name: 'Counter' }).waitFor();
    await page.getByText('2 members, highest score first').waitFor();
    assert.deepEqual(await page.locator('.list li').allTextContents(), ['1.tea9007199254740993', '2.jam3']);
    await button('By key').click();
    await page.getByText('2 keys, in key order').waitFor();
  });

  it('puts bytes back as they were, but for what was changed', async () => {
    const value = Buffer.from([0, 0xff, 0x80, 0x0d, 0x0a, 0xc3]);
    await put('files', 'binary', value);
    await open('keys/files/binary');
    await button('Edit').click();
    const field = page.getByRole('textbox', { name: 'New value' });
    assert.equal(await field.inputValue(), '00 ff 80 0d 0a c3');
    await field.fill('00 ff 80 0d 0a c3 2');
    await page.getByText('This is not valid hex.').waitFor();
    assert.ok(await button('Store').isDisabled(), 'half a byte is none');
    await field.fill('00 ff 80 0d 0a c3 28');
    await button('Store').click();
    await field.waitFor({ state: 'detached' });
    await page.getByText('7 B').first().waitFor();
    assert.deepEqual(await bytesOf('files', 'binary'), Buffer.concat([value, Buffer.from('(')]));

    await put('files', 'windows', '\ufeffone\r\ntwo\r\n');
    await open('keys/files/windows');
    await button('Edit').click();
    await field.press('Control+End');
    await field.pressSequentially('three');
    await button('Store').click();
    await page.locator('pre', { hasText: 'three' }).waitFor();
    assert.equal(String(await bytesOf('files', 'windows')), '\ufeffone\r\ntwo\r\nthree');
  });

  it('writes new keys and deletes them after a question', async () => {
    await open('keys/carts');
    await button('New key…').click();
    await page.getByRole('textbox', { name: 'Key' }).fill('..');
    await page.keyboard.press('Enter');
    await page.getByRole('textbox', { name: 'Value' }).fill('even this is a key');
    await button('Store').click();
    await page.getByRole('article', { name: 'Value' }).getByText('even this is a key').waitFor();
    await button('Delete…').click();
    await button('Delete').click();
    await page.getByText('This key has no value.').waitFor();
  });

  it('stages a change of the ring, shows its plan, and discards it', async () => {
    await open('changes');
    await page.getByRole('combobox', { name: 'Change' }).selectOption('reweight');
    // The fields change with the next frame.
    await page.getByRole('spinbutton', { name: 'Weight' }).fill('50');
    await page.getByRole('combobox', { name: 'Node' }).selectOption('n2');
    await button('Stage').click();
    await page.getByText('n2 gets weight 50').waitFor();
    await page.getByRole('heading', { name: 'Plan for epoch 3' }).waitFor();
    await button('Commit epoch 3…').click();
    const { plan } = await (await fetch(`${cluster.url('n1')}/v1/ring/plan`)).json();
    await page.getByRole('dialog').getByText(plan.hash).waitFor();
    await page.keyboard.press('Escape');
    await button('Discard all').click();
    await page.getByText('Nothing is staged.').waitFor();
  });

  it('can be used with the keyboard alone', async () => {
    await open('overview');
    await page.reload();
    await page.getByRole('heading', { name: 'OK' }).waitFor();
    await page.keyboard.press('Tab');
    assert.equal(await page.evaluate(() => document.activeElement.textContent), 'Skip to content');
    for (const view of VIEWS) {
      const tab = page.getByRole('navigation', { name: 'Views' }).locator(`a[href="#${view}"]`);
      for (let presses = 0; !(await tab.evaluate((link) => link === document.activeElement)); presses += 1) {
        assert.ok(presses < 10, `Tab leads to ${view}`);
        await page.keyboard.press('Tab');
      }
      await page.keyboard.press('Enter');
      await page.locator(`nav a[href="#${view}"][aria-current="page"]`).waitFor();
    }
    await open('changes');
    await button('Drain n2').focus();
    await page.keyboard.press('Enter');
    await page.getByRole('dialog', { name: 'Drain n2?' }).waitFor();
    await page.keyboard.press('Escape');
    await button('Drain n2').and(page.locator(':focus')).waitFor();
  });

  it('fits a phone, and follows the dark scheme', async () => {
    await page.setViewportSize(PHONE);
    await page.emulateMedia({ colorScheme: 'dark' });
    for (const view of [...VIEWS, 'keys/carts', `keys/carts/${encodeURIComponent(HOSTILE)}`]) {
      await open(view);
      await page.locator(':is(.card, .chart, .state):visible').first().waitFor();
      const { beyond, background } = await page.evaluate(() => ({
        beyond: document.documentElement.scrollWidth - innerWidth,
        background: getComputedStyle(document.body).backgroundColor,
      }));
      assert.ok(beyond <= 0, `${view} is ${beyond} px too wide`);
      assert.ok(background.match(/\d+/g).every((colour) => Number(colour) < 40), `${background} is dark`);
    }
    await open('overview');
    await page.getByRole('heading', { name: 'OK' }).waitFor();
    if (PICTURES) {
      // Disk usage lags until the first checkpoint. The sparkline fills meanwhile.
      await page.locator('.tile', { hasText: 'MiB' }).waitFor({ timeout: 150_000 });
    }
    await picture('console-phone');
    // Pictures are as high as what they show, but not lower than this.
    await page.setViewportSize({ width: 1_280, height: 560 });
    await page.emulateMedia({ colorScheme: 'light' });
    await picture('console');
    await open('buckets');
    await page.getByText('Counted at').waitFor();
    await picture('console-buckets');
    assert.equal(await page.locator('.table').evaluate((table) => table.scrollWidth - table.clientWidth), 0);
  });

  it('commits a plan, and shows who joined', async () => {
    // Something to move; for a picture, enough to take a while.
    const line = (number) => JSON.stringify({ op: 'put', bucket: 'photos', key: `${number}`, value: 'x'.repeat(1_000) });
    const body = Array.from({ length: PICTURES ? 3_000 : 300 }, (_, number) => line(number)).join('\n');
    await (await fetch(`${cluster.url('n1')}/v1/batch?timeout=30s`, { method: 'POST', body })).text();
    await cluster.serve('n4');
    await open('changes');
    await page.getByText('n4 joins').waitFor();
    await button('Commit epoch 3…').click();
    await button('Commit').click();
    await open('ring');
    await page.getByText('n4 joined').waitFor();
    if (PICTURES) {
      // Each part of the page is fetched at a time of its own.
      do {
        await page.reload();
        await page.getByText('of replicas are in place').waitFor();
      } while (await page.getByRole('heading', { name: 'Ring at epoch 2' }).count());
      await page.locator('.toast button').evaluateAll((buttons) => buttons.forEach((dismiss) => dismiss.click()));
      await picture('console-moving');
    }
  });

  it('shows within 15 seconds that a node is gone', async () => {
    await open('overview');
    if (PICTURES) {
      work('30s', '--no-preload');
      await page.getByText('View transfers').waitFor({ state: 'detached', timeout: 30_000 });
    }
    await cluster.kill('n3');
    await page.getByRole('heading', { name: 'At risk' }).waitFor({ timeout: 15_000 });
    await page.getByRole('row', { name: 'n3' }).getByText('unreachable').waitFor();
    await picture('console-node-down');
    // The table is at its widest now. It must still fit a laptop's screen.
    assert.equal(await page.locator('.table').evaluate((table) => table.scrollWidth - table.clientWidth), 0);
  });

  it('says since when its own node is silent, and goes on by itself', async () => {
    await cluster.kill('n1');
    await page.getByText('n1 has not answered since').waitFor();
    await page.getByRole('heading', { name: 'Unknown' }).waitFor();
    await cluster.serve('n1');
    await page.getByText('n1 has not answered since').waitFor({ state: 'detached' });
    await page.getByRole('heading', { name: 'At risk' }).waitFor();
  });

  it('asked nobody else, and no script failed', () => {
    assert.deepEqual([...seen.hosts], [new URL(cluster.url('n1')).host]);
    assert.deepEqual(seen.errors, []);
  });
});
