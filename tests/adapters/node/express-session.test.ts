/** Tests the session store behind real Express applications. Two of them, with a client each, serve the same users. */

import { EventEmitter, once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { promisify } from 'node:util';
import express from 'express';
import session, { type SessionOptions } from 'express-session';
import { Client, Context } from 'quorate';
import { SessionStore, type SessionStoreOptions } from 'quorate/express-session';
import { describe, expect, inject, it, onTestFinished } from 'vitest';

declare module 'express-session' {
  interface SessionData {
    user?: string;
    note?: string;
  }
}

const HOUR_MS = 3_600_000;
const BUCKET = 'express-sessions';

async function serve(options: Partial<SessionOptions> = {}, storeOptions: Partial<SessionStoreOptions> = {}) {
  const client = Client.lazy(`quorate://${inject('endpoints')}?timeout=30s`);
  const store = new SessionStore({ client, ...storeOptions });
  const gate = new EventEmitter();
  const app = express();
  app.use(session({ store, secret: 'test', resave: false, saveUninitialized: false, ...options }));
  app.get('/', async (request, response) => {
    const { login, forget, logout, regenerate, reload, save, wait, note, replace, maxAge } = request.query;
    const call = (method: 'destroy' | 'regenerate' | 'reload' | 'save') =>
      promisify(request.session[method]).call(request.session);
    if (regenerate) await call('regenerate');
    if (reload) await call('reload');
    if (login) request.session.user = String(login);
    if (forget) delete request.session.user;
    if (save) await call('save');
    if (wait) {
      gate.emit('waiting', request.sessionID);
      await once(gate, 'proceed');
    }
    if (note) request.session.note = String(note);
    if (replace) {
      for (const name of Object.keys(request.session)) {
        if (name !== 'cookie') Reflect.deleteProperty(request.session, name);
      }
      Object.assign(request.session, JSON.parse(String(replace)));
    }
    if (maxAge) request.session.cookie.maxAge = Number(maxAge);
    if (logout) await call('destroy');
    response.json({ id: request.sessionID, user: request.session?.user, note: request.session?.note });
  });
  const server = app.listen(0, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(async () => {
    server.close().closeAllConnections();
    await client.close();
  });

  async function visit(query: string, cookie = '') {
    const { port } = server.address() as AddressInfo;
    const response = await fetch(`http://127.0.0.1:${port}/?${query}`, { headers: { cookie } });
    const text = await response.text();
    if (!response.ok) throw new Error(`${response.status}: ${text}`);
    const body: { id: string; user?: string; note?: string } = JSON.parse(text);
    return { ...body, cookie: response.headers.get('set-cookie')?.split(';')[0] ?? cookie };
  }

  /** Starts a request, and holds it after it has loaded its session. */
  async function hold(query: string, cookie = '') {
    const waiting = once(gate, 'waiting');
    const response = visit(`${query}&wait=1`, cookie);
    const [id] = await waiting;
    return { id, finish: () => gate.emit('proceed') && response };
  }

  async function expiry(id: string): Promise<number> {
    return Number((await client.bucket(BUCKET).get(`session/${id}`))?.expiresAt);
  }

  const calls = {
    get: promisify(store.get).bind(store),
    destroy: promisify(store.destroy).bind(store),
    all: promisify(store.all).bind(store),
    length: promisify(store.length).bind(store),
    clear: promisify(store.clear).bind(store),
  };
  return { client, visit, hold, expiry, ...calls };
}

it('shares a session between servers until the user logs out', async () => {
  const [one, other] = [await serve(), await serve()];
  const { cookie } = await one.visit('login=Zoë');
  await other.visit('note=tea', cookie);
  expect(await one.visit('', cookie)).toMatchObject({ user: 'Zoë', note: 'tea' });
  await other.visit('logout=1', cookie);
  expect((await one.visit('', cookie)).user).toBeUndefined();
});

it('keeps a session that a handler saves after touches have outlived the date in its JSON', async () => {
  const { client, visit, expiry } = await serve({ rolling: true, cookie: { maxAge: HOUR_MS } });
  const { id, cookie } = await visit('login=ann');
  const stored = { user: 'ann', cookie: { originalMaxAge: HOUR_MS, expires: new Date(Date.now() - HOUR_MS) } };
  await client.bucket(BUCKET).put(`session/${id}`, JSON.stringify(stored), { ttlMs: HOUR_MS / 2 });
  await visit('save=1', cookie);
  expect(await expiry(id)).toBeGreaterThan(Date.now());
});

describe.each([
  ['changes it', 'note=late', {}],
  ['reloads and changes it', 'reload=1&note=late', {}],
  ['saves it twice', 'save=1&note=late', {}],
  ['saves it unchanged', '', { resave: true }],
  ['touches it', '', {}],
  ["changes its cookie's lifetime", `maxAge=${HOUR_MS}`, {}],
])('a concurrent request that %s', (_, query, options) => {
  it.each(['logout', 'regenerate', 'clear'])('does not revive a session after %s', async (end) => {
    const [slow, fast] = [await serve(options), await serve(options)];
    const { id, cookie } = await fast.visit('login=ann');
    const request = await slow.hold(query, cookie);
    await (end === 'clear' ? fast.clear() : fast.visit(`${end}=1`, cookie));
    expect(await request.finish()).toMatchObject({ user: 'ann' });
    expect(await fast.get(id)).toBeNull();
  });
});

it.each([
  ['a logout that removes a field', 'forget=1', undefined],
  ['a change of user', 'login=bob', 'bob'],
])('keeps %s whole, whichever request saves first', async (_, query, user) => {
  const app = await serve();
  for (const [slow, fast] of [
    ['note=passed', query],
    [query, 'note=passed'],
  ]) {
    const { cookie } = await app.visit('login=ann');
    const request = await app.hold(slow, cookie);
    await app.visit(fast, cookie);
    await request.finish();
    const after = await app.visit('', cookie);
    expect([after.user, after.note]).toEqual([user, undefined]);
  }
});

it.each([
  ['a nested logout', { auth: { user: 1 }, views: 1 }, { auth: {}, views: 1 }, { auth: { user: 1 }, views: 2 }],
  ['a passed second factor', { user: 1, pending: ['totp'] }, { user: 1 }, { user: 2, pending: ['totp'] }],
])('keeps %s whole against a concurrent change', async (_, loaded, kept, lost) => {
  const app = await serve();
  const replace = (fields: object) => `replace=${encodeURIComponent(JSON.stringify(fields))}`;
  for (const [slow, fast] of [
    [kept, lost],
    [lost, kept],
  ]) {
    const { id, cookie } = await app.visit(replace(loaded));
    const request = await app.hold(replace(slow), cookie);
    await app.visit(replace(fast), cookie);
    await request.finish();
    expect(await app.get(id)).toEqual({ cookie: expect.anything(), ...kept });
  }
});

it('does not let the request that created a session revive it', async () => {
  const app = await serve();
  const request = await app.hold('login=ann&save=1&note=late');
  expect(await app.get(request.id)).toMatchObject({ user: 'ann' });
  await app.destroy(request.id);
  await request.finish();
  expect(await app.get(request.id)).toBeNull();
});

it('serves many concurrent writes, and a logout among them wins', async () => {
  const apps = [await serve(), await serve()];
  for (let round = 0; round < 5; round++) {
    const { id, cookie } = await apps[0].visit('login=ann');
    const query = (at: number) => (at === 5 * round ? 'logout=1' : `note=${at}`);
    await Promise.all(Array.from({ length: 30 }, (_, at) => apps[at % 2].visit(query(at), cookie)));
    expect(await apps[0].get(id)).toBeNull();
  }
});

it('extends a session on each request without overwriting concurrent changes', async () => {
  const app = await serve({ cookie: { maxAge: HOUR_MS } });
  const { id, cookie } = await app.visit('login=ann');
  const request = await app.hold('', cookie);
  await app.visit('note=tea', cookie);
  const before = await app.expiry(id);
  await new Promise((resolve) => setTimeout(resolve, 200));
  await request.finish();
  expect(await app.expiry(id)).toBeGreaterThan(before);
  expect(await app.get(id)).toMatchObject({ note: 'tea' });
});

it('keeps a shorter cookie lifetime for later requests', async () => {
  const app = await serve({ cookie: { maxAge: 10 * HOUR_MS } });
  const { id, cookie } = await app.visit('login=ann');
  await app.visit(`maxAge=${HOUR_MS}`, cookie);
  expect((await app.visit('', cookie)).user).toBe('ann');
  expect(await app.expiry(id)).toBeLessThan(Date.now() + 2 * HOUR_MS);
  await app.visit('maxAge=-1', cookie);
  expect(await app.get(id)).toBeNull();
});

it.each([
  ['its cookie expires', { cookie: { maxAge: 300 } }, {}],
  ['the TTL for cookies without an expiry is over', {}, { ttlMs: 300 }],
])('forgets a session when %s', async (_, options, storeOptions) => {
  const app = await serve(options, storeOptions);
  const { id } = await app.visit('login=ann');
  await expect.poll(() => app.get(id), { timeout: 60_000 }).toBeNull();
});

it('lists, counts and clears sessions, including those with long IDs, and leaves other keys', async () => {
  const ids = ['short', '__proto__', `${'x'.repeat(1500)}1`, `${'x'.repeat(1500)}2`];
  const unused = [...ids];
  const app = await serve({ genid: () => unused.shift() ?? 'later' }, { bucket: 'listed' });
  for (const at of ids.keys()) {
    const { cookie } = await app.visit(`login=user${at}`);
    expect(await app.visit('note=tea', cookie)).toMatchObject({ user: `user${at}` });
  }
  await app.client.bucket('listed').put('other', 'value');
  const listed = Object.entries((await app.all()) ?? {}).map(([id, { user, note }]) => [id, user, note]);
  expect(listed.sort()).toEqual(ids.map((id, at) => [id, `user${at}`, 'tea']).sort());
  expect(await app.length()).toBe(4);
  await app.clear();
  expect(await app.length()).toBe(0);
  expect(await app.client.bucket('listed').exists('other')).toBe(true);
});

it('fails a request instead of logging the user out when the store fails', async () => {
  const app = await serve();
  const { cookie } = await app.visit('login=ann');
  await app.client.close();
  await expect(app.visit('', cookie)).rejects.toThrow(/^500: .*ClientClosedError/s);
});

it('keeps applications apart whose URLs name different buckets', async () => {
  const client = Client.lazy(`quorate://${inject('endpoints')}/admin-sessions?timeout=30s`);
  onTestFinished(() => client.close());
  const [admin, shop] = [await serve({}, { client }), await serve()];
  const { id, cookie } = await admin.visit('login=ann');
  expect(await client.exists(`session/${id}`)).toBe(true);
  expect((await shop.visit('', cookie)).user).toBeUndefined();
});

it.each(['destroy', 'clear'])('keeps a session in an ordinary bucket ended after %s', async (end) => {
  const bucket = `ordinary-${end}`;
  const server = await serve({}, { bucket, conflictRule: 'siblings' });
  const { id, cookie } = await server.visit('login=ann');
  const saved = JSON.stringify(await server.get(id));
  const saveInAnotherRegion = () =>
    server.client.bucket(bucket).put(`session/${id}`, `${saved} `, { context: Context.EMPTY, level: 'quorum' });
  await saveInAnotherRegion();
  expect(await server.visit('note=tea', cookie)).toMatchObject({ user: 'ann' });
  const slow = await server.hold('note=late', cookie);
  await (end === 'clear' ? server.clear() : server.destroy(id));
  await saveInAnotherRegion();
  await slow.finish();
  expect([await server.get(id), await server.length(), await server.all()]).toEqual([null, 0, {}]);
});
