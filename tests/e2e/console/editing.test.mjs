/** The Keys view while other clients write, tokens expire and users change: it loses nothing, and shows nothing stale. */

import assert from 'node:assert/strict';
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
const shown = (text) => page.locator('pre', { hasText: text }).waitFor();
const draft = () => page.locator('textarea');
const expiry = () => page.getByLabel('TTL');

async function api(method, path, body) {
  const headers = { Accept: 'application/json', ...(cluster.token && { Authorization: `Bearer ${cluster.token}` }) };
  const response = await fetch(`${cluster.url('n1')}/v1/${path}`, { method, body, headers });
  const text = await response.text();
  assert.ok(response.status <= 300 || response.status === 404, text);
  return text && JSON.parse(text);
}

const put = (path, value) => api('PUT', `buckets/${path}`, value);
const siblings = async (path) => (await api('GET', `buckets/${path}`)).siblings ?? [];
const values = async (path) => (await siblings(path)).map((sibling) => sibling.value);

async function edit(view, text) {
  await open(`keys/${view}`);
  await button('Edit').click();
  await draft().fill(text);
}

async function store(name = 'Store') {
  await button(name).click();
  await draft().waitFor({ state: 'detached' });
}

/** Checks the message about the last action, and dismisses all messages. */
async function reported(text) {
  await page.locator('.toast').last().filter({ hasText: text }).waitFor();
  await page.locator('#toasts').evaluate((toasts) => toasts.replaceChildren());
}

async function remove() {
  await button('Delete…').click();
  await button('Delete').click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

async function discard() {
  await open('overview');
  await button('Discard').click();
  await page.getByRole('heading', { name: 'Nodes' }).waitFor();
}

async function signIn(token) {
  await page.getByLabel('Token', { exact: true }).fill(token);
  await page.getByRole('dialog').getByRole('button', { name: 'Sign in' }).click();
}

const signedIn = (user) => page.locator('#user', { hasText: user }).waitFor();

async function addUser(name, ...rights) {
  return (await api('POST', 'users', JSON.stringify({ name, rights }))).token;
}

describe('editing in the console', { timeout: 600_000 }, () => {
  before(async () => {
    if (!skip) {
      cluster = await Cluster.start(['n1']);
      await cluster.command('upgrade', 'finalize');
      await cluster.command('bucket', 'create', 'latest', '--conflict-rule', 'lww');
      await cluster.command('bucket', 'create', 'strong', '--conflict-rule', 'strong');
      browser = await openBrowser();
      ({ page, seen } = await openPage(browser, cluster.url('n1')));
    }
  });

  afterEach(() => assert.deepEqual(seen?.errors ?? [], []));

  after(() => Promise.all([browser?.close(), cluster?.close()]));

  it('deletes only the value that it shows, under every conflict rule', async () => {
    for (const bucket of ['latest', 'plain', 'strong']) {
      await put(`${bucket}/keys/doomed`, 'old');
      await open(`keys/${bucket}/doomed`);
      await shown('old');
      await put(`${bucket}/keys/doomed`, 'newer');
      await button('Delete…').click();
      await button('Delete').click();
      if (bucket === 'strong') {
        await page.getByRole('alert').locator('.note').waitFor();
        await button('Cancel').click();
        await button('Reload').click();
      }
      await shown('newer');
      assert.deepEqual(await values(`${bucket}/keys/doomed`), ['newer']);
      await button('Delete…').click();
      await button('Delete').click();
      await page.getByText('This key has no value.').waitFor();
    }
  });

  it('keeps the expiry time of a value, even if the browser has a wrong clock', async () => {
    await page.evaluate(() => {
      const now = Date.now;
      Date.now = () => now() + 3 * 3_600_000;
    });
    for (const [bucket, key] of [
      ['plain', 'brief'],
      ['latest', 'brief'],
      ['strong', 'brief'],
      // A browser can reach this key only through a batch.
      ['plain', '..'],
    ]) {
      const batch = (line) => api('POST', 'batch', JSON.stringify({ bucket, key, ...line }));
      await batch({ op: 'put', value: 'old', ttl: '1h' });
      const [{ expires }] = (await batch({ op: 'get' })).siblings;
      await edit(`${bucket}/${key}`, 'new');
      await store();
      const [saved] = (await batch({ op: 'get' })).siblings;
      assert.deepEqual([saved.value, saved.expires], ['new', expires], bucket);
    }
    await page.reload();
  });

  it('changes or removes an expiry on request, and refuses one that has passed', async () => {
    await edit('plain/brief', 'newer');
    for (const [text, refusal] of [
      ['2001-01-01 00:00:00.000 UTC', 'The expiry time has passed'],
      ['2999-01-01 12:00', 'a time with its zone'],
    ]) {
      await expiry().fill(text);
      await button('Store').click();
      await page.getByText(refusal).waitFor();
    }
    assert.deepEqual(await values('plain/keys/brief'), ['new']);
    await expiry().fill('2999-01-01 12:00+02:00');
    await store();
    assert.equal((await siblings('plain/keys/brief'))[0].expires, '2999-01-01 10:00:00.000');
    for (const [text, isExpiring] of [
      ['90m', true],
      ['', false],
    ]) {
      await button('Edit').click();
      await expiry().fill(text);
      await store();
      assert.equal((await siblings('plain/keys/brief'))[0].expires !== null, isExpiring);
    }
  });

  it('saves a draft after a conflict or a new sibling, once the key is reloaded', async () => {
    await put('strong/keys/raced', 'first');
    await edit('strong/raced', 'mine');
    await put('strong/keys/raced', 'theirs');
    await button('Store').click();
    await page.getByText('Press Reload').waitFor();
    await button('Reload').click();
    await shown('theirs');
    await store();
    assert.deepEqual(await values('strong/keys/raced'), ['mine']);

    await put('plain/keys/raced', 'first');
    await edit('plain/raced', 'merged');
    await put('plain/keys/raced?as_sibling=true', 'second');
    await button('Reload').click();
    await store('Replace 2 siblings');
    assert.deepEqual(await values('plain/keys/raced'), ['merged']);
  });

  it('keeps only what the user has changed when it reloads', async () => {
    await put('strong/keys/lease', 'v1');
    // Text that is typed and taken back is no change.
    await edit('strong/lease', 'v1 and more');
    await draft().fill('v1');
    await expiry().fill('1h');
    await put('strong/keys/lease', 'v2');
    await button('Store').click();
    await page.getByText('Press Reload').waitFor();
    await button('Reload').click();
    await shown('v2');
    await store();
    const [saved] = await siblings('strong/keys/lease');
    assert.deepEqual([saved.value, saved.expires !== null], ['v2', true]);

    await edit('strong/lease', 'mine');
    await expiry().fill('5m');
    await expiry().fill(`${saved.expires} UTC`);
    await put('strong/keys/lease', 'v3');
    await button('Reload').click();
    await shown('v3');
    assert.deepEqual([await draft().inputValue(), await expiry().inputValue()], ['mine', '']);
    await store();
  });

  it('does not bring back a value that was deleted or replaced by siblings', async () => {
    for (const [key, others] of [
      ['deleted', []],
      ['split', ['v2', 'v3']],
    ]) {
      await put(`plain/keys/${key}`, 'v1');
      await edit(`plain/${key}`, 'v1');
      await expiry().fill('1h');
      await api('DELETE', `buckets/plain/keys/${key}`);
      for (const value of others) {
        await put(`plain/keys/${key}?as_sibling=true`, value);
      }
      await button('Reload').click();
      await page.getByText('no longer has the value').waitFor();
      assert.deepEqual([await draft().inputValue(), await expiry().inputValue()], ['', '1h']);
      assert.ok(await page.locator('.editor [type=submit]').isDisabled());
      await draft().fill('mine');
      await store(/^(Store|Replace)/);
      assert.deepEqual(await values(`plain/keys/${key}`), ['mine']);
    }
  });

  it('says what a store did after a concurrent write', async () => {
    for (const [bucket, message, left] of [
      ['latest', 'This replaced a value that was written after', ['mine']],
      ['plain', 'The key now has 2 siblings', ['mine', 'theirs']],
    ]) {
      await put(`${bucket}/keys/told`, 'first');
      await edit(`${bucket}/told`, 'mine');
      await put(`${bucket}/keys/told`, 'theirs');
      await store();
      await reported(message);
      assert.deepEqual((await values(`${bucket}/keys/told`)).sort(), left);
    }
    await edit('latest/told', 'unraced');
    await store();
    await reported(/^Stored\.×$/);
  });

  it('says what a delete did', async () => {
    for (const [type, first, second, message] of [
      ['counter', { add: 5 }, { add: 2 }, 'The counter is now 7'],
      ['set', { add: ['5'] }, { add: ['2'] }, 'It still holds a set'],
      ['map', { put: { a: 5 } }, { put: { b: 2 } }, 'It still holds a map'],
    ]) {
      await api('POST', `buckets/plain/${type}s/${type}`, JSON.stringify(first));
      await open(`keys/plain/${type}`);
      await shown('5');
      await api('POST', `buckets/plain/${type}s/${type}`, JSON.stringify(second));
      await remove();
      await reported(new RegExp(`^The key was not deleted.*${message}`));
      await remove();
      await reported(/^Deleted\.×$/);
    }
    const overwrite = (path) => put(path, 'newer');
    const erase = (path) => api('DELETE', `buckets/${path}`);
    for (const [bucket, key, change, message] of [
      ['plain', 'added', (path) => overwrite(`${path}?as_sibling=true`), /^Deleted the values shown.*1 newer value/],
      ['latest', 'replaced', overwrite, /^The key was not deleted.*1 newer value/],
      ...['plain', 'latest', 'strong'].map((name) => [name, 'erased', erase, 'was already deleted']),
    ]) {
      await put(`${bucket}/keys/${key}`, 'old');
      await open(`keys/${bucket}/${key}`);
      await shown('old');
      await change(`${bucket}/keys/${key}`);
      await remove();
      await reported(message);
    }
  });

  it('asks before a file replaces unsaved text', async () => {
    const upload = (text) =>
      page.getByLabel('Or upload').setInputFiles({ name: 'a.txt', mimeType: 'text/plain', buffer: Buffer.from(text) });
    const question = page.getByRole('dialog', { name: 'Discard your edits?' });
    await put('plain/keys/file', 'old');
    await edit('plain/file', 'old');
    // A file leaves the expiry as it is, so there is nothing to ask.
    await expiry().fill('1h');
    await upload('first');
    await until('the file is shown', async () => (await draft().inputValue()) === 'first');
    await draft().fill('unsaved');
    await upload('second');
    await question.getByRole('button', { name: 'Cancel' }).click();
    assert.deepEqual([await draft().inputValue(), await page.getByLabel('Or upload').inputValue()], ['unsaved', '']);
    await upload('second');
    await button('Discard').click();
    await store();
    const [saved] = await siblings('plain/keys/file');
    assert.deepEqual([saved.value, saved.expires !== null], ['second', true]);
  });

  it('opens a ranking by score, and stores nothing but scores in it', async () => {
    await api('POST', 'buckets/games/groups/top/counters/ann', '{"add":3}');
    await put('games/groups/top/keys/bob', '{"score":7}');
    await open('keys/games:top');
    await page.getByText('2 members, highest score first').waitFor();
    await button('New key…').click();
    await page.getByRole('textbox', { name: 'Key' }).fill('eve');
    await button('Continue').click();
    for (const text of ['hello', '9', '{"score":1.5}', '{"score":9223372036854775808}']) {
      await draft().fill(text);
      await button('Store').click();
      await page.getByText('This group is a ranking').waitFor();
      await button('Reload').click();
      await page.getByText('This group is a ranking').waitFor({ state: 'detached' });
    }
    await draft().fill('{ "score": 9 }\n');
    await store();
    await edit('games:top/bob', 'seven');
    await button('Store').click();
    await page.getByText('This group is a ranking').waitFor();
    await discard();
    const { top } = await api('GET', 'buckets/games/groups/top/ranking/top');
    assert.deepEqual(top.flat(), ['eve', 9, 'bob', 7, 'ann', 3]);
  });

  it('opens any other group by key, and stores any value in it', async () => {
    await api('POST', 'buckets/games/groups/mixed/counters/a', '{"add":3}');
    await put('games/groups/mixed/keys/b', 'text');
    await edit('games:mixed/b', 'more text');
    await page.getByText('2 keys, in key order').waitFor();
    await store();
  });

  it('asks before it discards unsaved text', async () => {
    await put('plain/keys/other', 'other');
    await open('keys/plain');
    await edit('plain/raced', 'unsaved');
    for (const leave of [
      () => page.getByRole('link', { name: 'Overview' }).click(),
      () => page.getByRole('link', { name: /^other/ }).click(),
      () => page.evaluate(() => history.back()),
      () => page.locator('.editor').getByRole('button', { name: 'Cancel' }).click(),
      () => button('Edit').click(),
    ]) {
      await leave();
      await page.getByRole('dialog', { name: 'Discard your edits?' }).getByRole('button', { name: 'Cancel' }).click();
      assert.equal(await draft().inputValue(), 'unsaved');
      assert.equal(new URL(page.url()).hash, '#keys/plain/raced');
    }
    const asked = page.waitForEvent('dialog');
    await page.evaluate(() => void setTimeout(() => location.reload()));
    assert.equal((await asked).type(), 'beforeunload');
    await (await asked).dismiss();
    await discard();
  });

  it('lists the buckets and keys of the present, and shows its filter', async () => {
    const bucket = (name) => page.locator(`.buckets li[data-key="${name}"]`);
    await open('keys');
    await bucket('plain').waitFor();
    await put('fresh/keys/apple', 'x');
    await button('Refresh').click();
    await bucket('fresh').click();
    await page.getByText('1 key, in ring order').waitFor();
    await put('fresh/keys/pear', 'x');
    await button('Refresh').click();
    await page.getByText('2 keys, in ring order').waitFor();

    const prefix = page.getByRole('textbox', { name: 'Prefix' });
    const filter = async () => {
      await prefix.fill('ap');
      await button('Filter').click();
      await page.getByText('1 key with the prefix “ap”').waitFor();
    };
    for (const leave of [() => button('Clear').click(), () => open('keys/plain'), () => open('buckets')]) {
      await filter();
      await leave();
      await open('keys/fresh');
      await page.getByText('2 keys, in ring order').waitFor();
      assert.equal(await prefix.inputValue(), '');
    }

    await open('buckets');
    await button('Drop: fresh').click();
    await page.getByLabel('Type fresh').fill('fresh');
    await button('Drop').click();
    await page.getByText('of dead records remain').waitFor();
    assert.equal(await button('Drop: fresh').count(), 0);
    await open('keys');
    await bucket('plain').waitFor();
    assert.equal(await bucket('fresh').count(), 0);
  });

  it('takes a token in quotes, and names a character that no token has', async () => {
    cluster.token = await addUser('root', { role: 'operator', buckets: '*' });
    await signIn(`${cluster.token.slice(0, 9)}…`);
    await page.getByText('This is not a token: it contains “…” (U+2026)').waitFor();
    await signIn(` “${cluster.token}”\u200b`);
    await signedIn('root');
  });

  it('offers a reader no way to write', async () => {
    const token = await addUser('reader', { role: 'read', buckets: '*' }, { role: 'write', buckets: 'ga*' });
    await put('plain/keys/other?as_sibling=true', 'sibling');
    await button('Sign out').click();
    await signIn(token);
    await signedIn('reader');
    const writing = page.getByRole('button', { name: /^(New key|Edit|Merge|Delete|Store)/ });
    for (const [key, text] of [
      ['raced', 'merged'],
      ['other', 'were written concurrently'],
      ['absent', 'This key has no value.'],
    ]) {
      await open(`keys/plain/${key}`);
      await page.getByText(text).waitFor();
      assert.equal(await writing.or(draft()).count(), 0, key);
    }
    await open('keys/games:mixed/b');
    await shown('more text');
    assert.deepEqual(await writing.allTextContents(), ['New key…', 'Delete…', 'Edit']);
  });

  it('keeps a draft for the user whose token has expired, and shows nothing of it to another', async () => {
    const bob = await addUser('bob', { role: 'read', buckets: 'games' });
    await addUser('ann', { role: 'owner', buckets: 'payroll' });
    await put('payroll/keys/salaries', 'confidential');
    /** Signs in with a new token, and returns a function that makes it invalid. */
    const signInAsAnn = async () => {
      const { token } = await api('POST', 'users/ann/tokens', '{}');
      await signIn(token);
      await signedIn('ann');
      return async () => {
        const { users } = await api('GET', 'users');
        for (const { name } of users.find((user) => user.name === 'ann').tokens) {
          await api('DELETE', `users/ann/tokens/${name}`);
        }
        await page.getByRole('dialog', { name: 'Sign in' }).waitFor();
      };
    };
    await button('Sign out').click();
    let expire = await signInAsAnn();
    await open('keys');
    await page.getByRole('link', { name: 'payroll' }).waitFor();
    await edit('payroll/salaries', 'a raise');
    await expiry().fill('3d');
    await expire();
    expire = await signInAsAnn();
    assert.deepEqual([await draft().inputValue(), await expiry().inputValue()], ['a raise', '3d']);

    await button('Delete…').click();
    await expire();
    await signIn(bob);
    await signedIn('bob');
    await page.getByRole('link', { name: 'games' }).waitFor();
    await until('the dialogs are gone', async () => (await page.locator('dialog').count()) === 0);
    assert.doesNotMatch(page.url() + (await page.content()), /payroll|salaries|confidential|a raise/);
  });

  it('leads the history entries of another user to a clean page', async () => {
    const go = (step) =>
      page.evaluate(
        (delta) =>
          new Promise((resolve) => {
            addEventListener('hashchange', () => requestAnimationFrame(resolve), { once: true });
            history.go(delta);
          }),
        step,
      );
    const assertClean = async () => assert.doesNotMatch(page.url() + (await page.content()), /payroll|secret/);
    const newToken = async (user) => (await api('POST', `users/${user}/tokens`, '{}')).token;
    const expire = async () => {
      const { users } = await api('GET', 'users');
      for (const { name } of users.find((user) => user.name === 'ann').tokens) {
        await api('DELETE', `users/ann/tokens/${name}`);
      }
    };
    const reload = () => expire().then(() => page.reload());
    for (const leave of [expire, reload, () => button('Sign out').click()]) {
      await button('Sign out').click();
      await signIn(await newToken('ann'));
      await signedIn('ann');
      for (const key of ['secret1', 'secret2', 'secret3']) {
        await open(`keys/payroll/${key}`);
      }
      await go(-1);
      assert.match(page.url(), /secret2$/, 'her own entries work');
      await leave();
      await signIn(await newToken('bob'));
      await signedIn('bob');
      await assertClean();
      await go(1);
      await assertClean();
      await open('keys/games');
      await go(-3);
      await assertClean();
    }
  });
});
