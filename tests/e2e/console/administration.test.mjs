/** Administration through the console, over TLS, as an operator, an owner and a reader. */

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';

import { Cluster, browserPath, openBrowser, openPage, openView } from './world.mjs';

const HOSTILE = '<img src=x onerror=globalThis.wasRun=1>';
const PICTURES = process.env.QUORATE_CONSOLE_PICTURES;

const skip = browserPath() ? false : 'no browser is installed (Debian: apt-get install chromium)';
const it = (name, body) => test(name, { skip }, body);

/** Only in the long tier. */
const long = (name, body) => Number(process.env.QUORATE_PROOF ?? 1) >= 1 && it(name, body);

const tokens = {};
let cluster;
let browser;
let page;
let seen;

const open = (view) => openView(page, view);
const button = (name) => page.getByRole('button', { name, exact: true });
const heading = (name) => page.getByRole('heading', { name }).waitFor();
const row = (name) => page.locator(`tr[data-key="${name}"]`);
const cell = (name, column, text) => row(name).locator(`[data-label="${column}"]`, { hasText: text }).waitFor();
const json = async (...args) => JSON.parse((await cluster.command(...args, '--output', 'json')).stdout);

async function write(method, bucket, key) {
  const url = `${cluster.url('n2')}/v1/buckets/${bucket}/keys/${encodeURIComponent(key)}?level=all&timeout=30s`;
  const headers = { Authorization: `Bearer ${tokens.root}` };
  const response = await page.request.fetch(url, { method, headers, data: method === 'PUT' ? 'milk' : undefined });
  assert.equal(response.status(), 204);
}

/** Fills in the open dialog by the labels of its fields. */
async function fill(fields) {
  for (const [label, value] of Object.entries(fields)) {
    const control = page.getByRole('dialog').getByLabel(new RegExp(`^${label}`));
    await (Array.isArray(value) ? control.selectOption(value) : control.fill(value));
  }
}

/** Submits the open dialog, and fails with its error if it has one. */
async function submit(fields = {}) {
  await fill(fields);
  const form = await page.locator('dialog[open] form').elementHandle();
  await page.locator('dialog[open] [type=submit]').click();
  await page.waitForFunction((form) => !form.isConnected || form.querySelector('[role=alert] *'), form);
  assert.equal(await form.$eval('[role=alert]', (alert) => alert.textContent), '');
}

async function takeToken() {
  const token = await page.locator('.token').textContent();
  await button('Done').click();
  return token;
}

async function signInAs(user) {
  await button('Sign out').click();
  await submit({ Token: tokens[user] });
  await page.locator('#user', { hasText: user }).waitFor();
}

/** Checks that the page fits a phone and a desktop, and that no name has become markup. */
async function inspect(name) {
  for (const width of [360, 1_280]) {
    await page.setViewportSize({ width, height: 640 });
    assert.ok(
      await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      `${name} fits ${width} px`,
    );
    if (PICTURES) {
      await page.evaluate(() => document.getElementById('toasts').replaceChildren());
      await page.screenshot({ path: join(PICTURES, `${name}-${width}.png`), fullPage: true });
    }
  }
  assert.equal(await page.locator('img[src=x]').count(), 0);
}

describe('administration in the console', { timeout: 600_000 }, () => {
  before(async () => {
    if (!skip) {
      cluster = await Cluster.start(['n1', 'n2', 'n3'], { tls: true });
      browser = await openBrowser();
      // The browser does not know the test's CA.
      ({ page, seen } = await openPage(browser, cluster.url('n1'), { ignoreHTTPSErrors: true }));
    }
  });

  after(() => Promise.all([browser?.close(), cluster?.close()]));

  it('finalizes an upgrade', async () => {
    await open('versions');
    await cell('n2', 'Can roll back', 'yes');
    await inspect('versions');
    await button('Finalize…').click();
    await submit();
    await heading('No upgrade in progress');
    assert.equal((await json('upgrade', 'status')).state, 'complete');
  });

  it('adds the first operator without locking the page out', async () => {
    await open('users');
    await button('Add an operator…').click();
    await submit({ Name: 'root' });
    cluster.token = tokens.root = await takeToken();
    await cell('root', 'Rights', 'operator');
    assert.ok(!(await page.content()).includes(tokens.root));
  });

  long('manages users, their tokens and their limits', async () => {
    for (const [name, role, buckets] of [
      ['shop', 'owner', 'shop-*'],
      ['ann', 'read', 'logs, reports-*'],
    ]) {
      await button('New user…').click();
      await submit({ Name: name, Role: [role], Buckets: buckets });
      tokens[name] = await takeToken();
    }
    await page.getByRole('button', { name: /^Remove token .* of ann/ }).click();
    await submit();
    await button('New token: ann').click();
    await submit({ 'Valid for': '90d' });
    tokens.ann = await takeToken();
    await button('Limits: shop').click();
    await submit({ 'Stored bytes': '1.5 gib' });
    await inspect('users');
    const [ann, , shop] = (await json('auth', 'list')).users;
    assert.deepEqual([ann.rights.length, ann.tokens.length, shop.limits.stored_bytes], [2, 1, 1.5 * 2 ** 30]);
    assert.ok(ann.tokens[0].expires_ms > Date.now());
  });

  it('creates a bucket, keeps the form after an error, and does not round limits', async () => {
    await open('buckets');
    await button('New bucket…').click();
    await assert.rejects(submit({ Name: 'logs', Concurrent: ['lww'], 'Stored bytes': HOSTILE }), /stored_bytes/);
    await inspect('new-bucket');
    await submit({ 'Stored bytes': '123456789' });
    await button('Limits: logs').click();
    await submit({ Operations: '5000' });
    const { conflict_rule: rule, limits } = await json('bucket', 'describe', 'logs');
    assert.deepEqual([rule, limits.stored_bytes, limits.operations_per_second], ['lww', 123_456_789, 5_000]);
    await button('Settings: logs').click();
    await submit({ 'When full': ['evict'] });
    await page.getByRole('cell', { name: 'evict' }).waitFor();
    await button('Settings: logs').click();
    await page.getByLabel('Concurrent').selectOption('siblings');
    await page.getByText('are discarded').waitFor();
    assert.equal(await page.getByLabel('I understand').evaluate((box) => box.checkValidity()), false);
    await page.keyboard.press('Escape');
  });

  it('finds a hot key and links to it', async () => {
    await open('hot-keys');
    const link = page.getByRole('link', { name: HOSTILE });
    while (!(await link.isVisible())) {
      await write('PUT', 'logs', HOSTILE);
      // On a busy machine, a measurement may end before the first write.
      if ((await button('Measure again').isVisible()) && !(await link.isVisible())) {
        await button('Measure again').click();
      }
    }
    await inspect('hot-keys');
    await link.click();
    await heading(HOSTILE);
  });

  it('shows the feed, the protection and the disk use of a bucket', async () => {
    const url = `${cluster.url('n2')}/v1/buckets/logs`;
    const configure = (data) => page.request.patch(url, { headers: { Authorization: `Bearer ${tokens.root}` }, data });
    assert.ok((await configure({ feed: '2h', when_full: 'reject', deletion_protection: true })).ok());
    await open('buckets');
    await cell('logs', 'Feed', /^2 h/);
    await cell('logs', 'Protected', 'yes');
    await open('disk');
    await cell('logs', 'Feed', /^2 h/);
    await cell('n3', 'Data', /[1-9]/);
    await inspect('disk');
    assert.ok((await configure({ deletion_protection: false })).ok());
  });

  it('shows the names of clients and slow requests as text', async () => {
    const headers = { Authorization: `Bearer ${tokens.root}`, 'User-Agent': HOSTILE };
    const named = page.getByRole('cell', { name: HOSTILE }).first();
    await open('load');
    while (!(await named.isVisible())) {
      await page.request.get(`${cluster.url('n3')}/v1/buckets/logs/groups/g/count`, { headers });
    }
    await inspect('clients');
    const timing = { queue_ms: 3, replicas: [{ node: 'n2', answered_ms: 880 }] };
    const names = { node: 'n1', bucket: 'logs', group: HOSTILE, user: 'root', client: HOSTILE, address: '[::1]:1' };
    const request = { ...names, at_ms: 1, took_ms: 900, operation: 'list', outcome: 'found', items: 9, timing };
    await page.route('**/v1/slow*', async (route) => {
      const report = await (await route.fetch()).json();
      await route.fulfill({ json: { ...report, requests: [{ ...request, says: 'disk of n2' }] } });
    });
    await open('slow');
    await cell('0', 'Cause', 'disk of n2');
    await cell('0', 'Key', HOSTILE);
    await inspect('slow');
    await page.unrouteAll({ behavior: 'wait' });
  });

  it('enables, pauses and resumes the autopilot', async () => {
    await open('autopilot');
    await button('Enable…').click();
    await inspect('autopilot-off');
    await submit({ 'Minimum nodes': '3', 'Remove dead': '1h30m' });
    await button('Pause').click();
    await heading('Paused');
    const report = await json('autopilot', 'status');
    assert.deepEqual([report.state, report.min_nodes, report.remove_dead_after_ms], ['paused', 3, 5_400_000]);
    await cluster.command('ring', 'stage', 'reweight', 'n2', '50');
    await button('Resume').click();
    await page.locator('.says', { hasText: 'staged' }).waitFor();
    await inspect('autopilot');
    await cluster.command('ring', 'clear');
  });

  it('lists backups', async () => {
    await open('backups');
    await heading('No backups');
    await cluster.command('backup', 'create', cluster.path(HOSTILE));
    await page.reload();
    await heading(/Last backup .* ago/);
    await page.getByRole('cell', { name: HOSTILE }).waitFor();
    await inspect('backups');
  });

  it('shows regions and their lag', async () => {
    await open('regions');
    await heading('No regions');
    const link = { up: true, round_trip_ms: 80, queued_bytes: 0, queue_age_ms: 0, dirty_partitions: 0, sync_age_ms: 1 };
    const region = { state: 'active', endpoints: [HOSTILE], nodes_up: 3, nodes_down: [], records: 9 };
    const eu = { ...region, name: 'eu', links: [{ ...link, region: 'us', queue_age_ms: 61_000, error: HOSTILE }] };
    const us = { ...region, name: 'us', links: [{ ...link, region: 'eu', sync_age_ms: 300_000 }] };
    const report = { this_region: 'eu', primary: 'eu', term: 3, regions: [eu, us] };
    await page.route('**/v1/regions', (route) => route.fulfill({ json: report }));
    await page.reload();
    await heading('Replication is behind');
    await cell('eu → us', 'Lag', '1 min 1 s');
    await cell('eu → us', 'Last sync', '5 min ago');
    Object.assign(us, { error: 'no response', links: [] });
    await page.reload();
    await heading('Some regions are disconnected');
    await cell('us', 'State', 'unreachable');
    await inspect('regions');
    await page.unroute('**/v1/regions');
  });

  long('does not scan a large cluster unasked, and finds a bucket beyond the rows shown', async () => {
    const change = (path, edit) =>
      page.route(`**${path}`, async (route) => route.fulfill({ json: edit(await (await route.fetch()).json()) }));
    await change('/v1/status', (status) => ({ ...status, nodes: [{ ...status.nodes[0], keys: 50_001 }] }));
    await change('/v1/bucket-settings', ([first]) =>
      Array.from({ length: 201 }, (_, at) => ({ ...first, bucket: `b${at}` })),
    );
    await open('buckets');
    await page.reload();
    await page.locator('#state .badge').waitFor();
    await page.getByText('Showing 200 of 201').waitFor();
    await page.getByRole('searchbox').fill('B200');
    await row('b200').waitFor();
    await button('Count keys').waitFor();
    assert.equal(await page.getByText('Counted at').count(), 0);
    await page.unrouteAll({ behavior: 'wait' });
  });

  long('lets an owner create, count, configure, drop and share only its own buckets', async () => {
    await Promise.all(['kept', 'deleted'].map((key) => write('PUT', 'shop-carts', key)));
    await write('DELETE', 'shop-carts', 'deleted');
    await open('buckets');
    await signInAs('shop');
    await cell('shop-carts', 'Dead records', /^1$/);
    await cell('shop-carts', 'Live bytes', /^[1-9]\d* B$/);
    assert.equal(await row('logs').or(button('Limits: shop-carts')).count(), 0);
    await button('Settings: shop-carts').click();
    await submit({ 'Consistency level': ['quorum'] });
    await cell('shop-carts', 'Level', 'quorum');
    await button('New bucket…').click();
    await fill({ Concurrent: ['strong'] });
    await page.getByRole('checkbox').check();
    await assert.rejects(submit({ Name: 'orders' }), /orders/);
    await inspect('strong');
    await submit({ Name: 'shop-orders' });
    await cell('shop-orders', 'Conflicts', 'Strong');
    await inspect('owner-buckets');
    await button('Drop: shop-carts').click();
    await submit({ Type: 'shop-carts' });
    assert.equal((await json('bucket', 'describe', 'shop-carts')).keys, 0);

    await open('users');
    await button('Grant: ann').click();
    await submit({ Role: ['read,write'], Buckets: 'shop-orders' });
    await button('Revoke write shop-orders from ann').click();
    await submit();
    await cell('ann', 'Rights', /^read shop-orders×$/);
    await inspect('owner-users');
  });

  long('offers a reader nothing that would be refused', async () => {
    await signInAs('ann');
    await page.getByText('You do not have the rights').waitFor();
    assert.deepEqual(await page.locator('#tabs a').allTextContents(), [
      'Overview',
      'Load',
      'Keys',
      'Buckets',
      'Ring',
      'Versions',
    ]);
    await open('buckets');
    await cell('logs', 'Keys', /^1$/);
    assert.deepEqual(await page.locator('main button').allTextContents(), ['Count keys']);
    await inspect('reader-buckets');
  });

  it('charts what another node did before the page was opened, and names a node that is down', async () => {
    await cluster.kill('n3');
    await open('load');
    await page.reload();
    await page.getByText('No history from n3').waitFor();
    await page.waitForFunction(() => document.querySelector('.chart path.line-1').getBBox().height > 0);
    await inspect('load');
    assert.deepEqual(seen.errors, []);
  });
});
