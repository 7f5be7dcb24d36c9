/** A bucket's indexes in the Keys view: their list, and the form that queries them. */

import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';

import { Cluster, browserPath, openBrowser, openPage, openView } from './world.mjs';

const skip = browserPath() ? false : 'no browser is installed (Debian: apt-get install chromium)';

/** More than one page of results. */
const ORDERS = 105;
const MARKUP = '<img src=x> a&b+c';

/** @type {Cluster} */
let cluster;
/** @type {Awaited<ReturnType<typeof openBrowser>>} */
let browser;
/** @type {Awaited<ReturnType<typeof openPage>>['page']} */
let page;
/** @type {{ errors: string[] }} */
let seen;

/** @param {string} name */
const button = (name) => page.getByRole('button', { name, exact: true });
/** @param {string} text */
const shown = (text) => page.getByText(text, { exact: true }).waitFor();
const results = () => page.locator('.list li .text').allTextContents();

/** @type {(path: string, value: unknown) => Promise<void>} */
async function put(path, value) {
  const request = { method: 'PUT', body: JSON.stringify(value) };
  const response = await fetch(`${cluster.url('n1')}/v1/buckets/orders/${path}`, request);
  assert.ok(response.ok, await response.text());
}

/** @type {(index: string, values: Record<string, string>) => Promise<void>} */
async function fill(index, values) {
  await openView(page, 'overview');
  await openView(page, 'keys/orders');
  await button(`Query: ${index}`).click();
  for (const [label, value] of Object.entries(values)) {
    await page.getByLabel(label, { exact: true }).fill(value);
  }
}

describe('indexes in the console', { skip, timeout: 600_000 }, () => {
  before(async () => {
    cluster = await Cluster.start(['n1']);
    await cluster.command('upgrade', 'finalize');
    await Promise.all(Array.from({ length: ORDERS }, (_, at) => put(`keys/order-${at}`, { user: 'ann', at })));
    await put('groups/shop%207/keys/tea', { user: 'bob', at: 1, total: 4 });
    await put('groups/shop%207/keys/pot', { user: 'bob', at: 2, total: 30 });
    await put(`keys/${encodeURIComponent(MARKUP)}`, { '<b>tags</b>': [MARKUP, 10, '10'] });
    for (const index of ['mine user at', 'price total --grouped', 'tags <b>tags</b>']) {
      await cluster.command('index', 'add', ...index.split(' '), '--bucket', 'orders', '--wait');
    }
    browser = await openBrowser();
    ({ page, seen } = await openPage(browser, cluster.url('n1')));
  });

  afterEach(() => assert.deepEqual(seen.errors, []));

  after(() => Promise.all([browser?.close(), cluster?.close()]));

  test('shows the progress of a build until the index is ready', async () => {
    // A real build of so few values ends before a page could show it.
    const indexes = [{ name: 'mine', fields: ['user', 'at'], grouped: false, ready: false, progress: 0.4 }];
    await page.route('**/orders/indexes', (/** @type {{ fulfill(answer: object): void }} */ route) =>
      route.fulfill({ json: { indexes } }),
    );
    await openView(page, 'keys/orders');
    await page.getByRole('row', { name: /mine user, at The bucket Building, 40\.0/ }).waitFor();
    assert.equal(await button('Query: mine').count(), 0);
    await page.unroute('**/orders/indexes');
    await page.getByRole('row', { name: 'mine user, at The bucket Ready' }).waitFor();
    await page.getByRole('row', { name: 'price total Each group Ready' }).waitFor();
  });

  test('pages through a range in either direction, and counts it', async () => {
    await fill('mine', { 'user equals': 'ann', From: '2' });
    await page.getByLabel('Order').selectOption('reverse');
    await button('Find').click();
    await shown('100 results so far');
    await button('Count').click();
    await shown('103 matches');
    // The next page continues the query that was sent, whatever the form has by now.
    await page.getByLabel('Below').fill('4');
    await button('Next 100').click();
    await shown('103 results');
    assert.deepEqual(
      await results(),
      Array.from({ length: 103 }, (_, at) => `order-${ORDERS - 1 - at}`),
    );

    await page.getByLabel('Order').selectOption('forward');
    await button('Find').click();
    await shown('2 results');
    assert.deepEqual(await results(), ['order-2', 'order-3']);
  });

  test('queries a group, and keeps the results while their keys are opened', async () => {
    await fill('price', { Group: 'shop 7', Below: '10' });
    await button('Find').click();
    await page.getByRole('link', { name: 'group shop 7 / tea' }).click();
    await page.locator('pre', { hasText: '"total":4' }).waitFor();
    assert.deepEqual(await results(), ['group shop 7 / tea']);

    await page.getByLabel('Group', { exact: true }).fill('');
    await button('Count').click();
    await shown('1 match');
    await button('Close').click();
    await shown('2 keys, in key order');
  });

  test('shows names as text, and lists a key once for each entry', async () => {
    await fill('tags', { '<b>tags</b> equals': MARKUP });
    await button('Find').click();
    await shown('1 result');
    await page.getByLabel('<b>tags</b> equals').fill('');
    await button('Find').click();
    await shown('3 results');
    assert.deepEqual(await results(), [MARKUP, MARKUP, MARKUP]);
    assert.equal(await page.locator('main img, .indexes .text b, .query b').count(), 0);
  });

  test('refuses a value after an empty field, and shows the errors of the node', async () => {
    await fill('mine', { 'at equals': '1' });
    assert.equal(await page.locator('input:invalid').count(), 1);
    await fill('mine', { From: '1', Below: 'z' });
    await button('Find').click();
    await page.locator('.list .note', { hasText: 'type' }).waitFor();
    assert.deepEqual(await results(), []);
  });
});
