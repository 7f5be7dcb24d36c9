/**
 * The node's HTTP interface: requests and their errors, and keys and values as bytes. Nothing here touches the page.
 */

/** The token is forgotten with the tab, and no other site can read it. */
const TOKEN = 'quorate-token';
const USER = 'quorate-user';

/** A healthy node answers in milliseconds. One that asks others for their state waits for each of them. */
const TIMEOUT_MS = 15_000;

export const session = {
  get hasToken() {
    return sessionStorage.getItem(TOKEN) !== null;
  },
  signIn(token) {
    sessionStorage.setItem(TOKEN, token);
  },
  signOut() {
    sessionStorage.removeItem(TOKEN);
  },
  /** Who last used this tab and has not signed out, or null. It outlives an expired token and a reload. */
  get user() {
    return sessionStorage.getItem(USER) || null;
  },
  set user(name) {
    sessionStorage.setItem(USER, name ?? '');
  },
};

/** The token in what was pasted, without the quotes that editors and chats put around it. */
export function parseToken(pasted) {
  const token = pasted.replace(/^[\s"'`\p{Pi}\p{Pf}„‚\p{Cf}]+|[\s"'`\p{Pi}\p{Pf}\p{Cf}]+$/gu, '');
  // A browser can't send other characters in a header.
  const [stray] = token.match(/[^!-~]/u) ?? [];
  if (token === '' || stray) {
    const what = stray ? `contains “${stray}” (U+${stray.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')})` : 'is empty';
    throw new Problem({ detail: `This is not a token: it ${what}. Copy the token again, without the text around it` });
  }
  return token;
}

let nodeAheadMs = 0;

/** The time on the node, to about a second. The browser's own clock may be wrong. */
export const nodeTime = () => Date.now() + nodeAheadMs;

/** An error as the node explains it, or that it does not answer. */
export class Problem extends Error {
  constructor({ detail, code = '', status = 0, maybe_applied: maybeApplied = false, context = null }) {
    super(detail);
    this.code = code;
    Object.assign(this, { status, maybeApplied, context });
  }

  /** Whether the node itself said nothing, or a proxy answered in its place. */
  get isSilence() {
    return this.code === '' && (this.status === 0 || this.status >= 502);
  }

  /** What a person needs to know: what happened, and whether it happened nevertheless. */
  get sentence() {
    const text = /[.!?]$/.test(this.message) ? this.message : `${this.message}.`;
    return this.maybeApplied ? `${text} The request may still have been applied; check before retrying.` : text;
  }
}

function silence(method, why) {
  return new Problem({ detail: `this node ${why}`, maybe_applied: method !== 'GET' });
}

// The console has its own sign-in form. With this header a 401 does not open the browser's.
const SCRIPTED = { 'X-Requested-With': 'console' };

export async function request(method, path, { body, headers = {}, timeout = TIMEOUT_MS, signal } = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const authorization = token === null ? {} : { Authorization: `Bearer ${token}` };
  const signals = [AbortSignal.timeout(timeout), ...(signal ? [signal] : [])];
  let response;
  try {
    const options = { method, body, headers: { ...SCRIPTED, ...headers, ...authorization }, cache: 'no-store', signal: AbortSignal.any(signals) };
    response = await fetch(path, options);
    nodeAheadMs = Date.parse(response.headers.get('date')) - Date.now() || nodeAheadMs;
    // The body belongs to the request: a node can go away in the middle of it.
    const text = await response.text();
    // 300 is how siblings come.
    if (response.ok || response.status === 300) {
      return { text, headers: response.headers };
    }
    throw problemOf(response, text);
  } catch (error) {
    if (error instanceof Problem || signal?.aborted) {
      throw error;
    }
    throw silence(method, error.name === 'TimeoutError' ? 'did not answer in time' : 'does not answer');
  }
}

function problemOf(response, text) {
  const context = response.headers.get('quorate-context');
  try {
    return new Problem({ ...JSON.parse(text), status: response.status, context });
  } catch {
    return new Problem({ detail: `the server returned ${response.status} ${response.statusText}`, status: response.status });
  }
}

export async function get(path) {
  return JSON.parse((await request('GET', path)).text);
}

export async function send(method, path, value) {
  const body = value === undefined ? undefined : JSON.stringify(value);
  // Changes of the ring and of nodes are only answered when other nodes have answered.
  const { text } = await request(method, path, { body, headers: { 'Content-Type': 'application/json' }, timeout: 60_000 });
  return JSON.parse(text);
}

// Keys and values are bytes. They become text only to be shown.

const UNREADABLE = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/;

/** The text that these bytes are, or null if they are none that a person could read and edit. */
export function textOf(bytes) {
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
    return UNREADABLE.test(text) ? null : text;
  } catch {
    return null;
  }
}

export const bytesOf = (text) => new TextEncoder().encode(text);

/** @type {(one: Uint8Array, other: Uint8Array) => boolean} */
export const isSameBytes = (one, other) => one.length === other.length && one.every((byte, at) => byte === other[at]);

export function base64Of(bytes) {
  let text = '';
  // More arguments than this overflow the stack.
  for (let at = 0; at < bytes.length; at += 0x8000) {
    text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  }
  return btoa(text);
}

/** The bytes, or null if this is no base64. */
export function fromBase64(text) {
  try {
    return Uint8Array.from(atob(text.replace(/\s/g, '')), (character) => character.charCodeAt(0));
  } catch {
    return null;
  }
}

export const hexOf = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');

/** The bytes, or null if this is no hex. */
export function fromHex(text) {
  const digits = text.replace(/\s/g, '');
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) {
    return null;
  }
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

const bytesIn = (object, field) => (field in object ? bytesOf(object[field]) : fromBase64(object[`${field}_base64`]));

// Keys.

/** Percent-encodes any bytes for a path. */
export const encodeKey = (bytes) =>
  Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    return /[A-Za-z0-9._~-]/.test(character) ? character : `%${byte.toString(16).padStart(2, '0').toUpperCase()}`;
  }).join('');

export function decodeKey(text) {
  const bytes = [];
  for (const [part, hex] of text.matchAll(/%([0-9a-f]{2})|[^%]+|%/gi)) {
    bytes.push(...(hex ? [Number.parseInt(hex, 16)] : bytesOf(part)));
  }
  return Uint8Array.from(bytes);
}

/** Browsers take these for steps in a path, however they are encoded. */
const isStep = (name) => name === '.' || name === '..';

/** @import { Index, IndexQuery, KeyPage, Scope } from './types.js' */

/** @param {Scope} scope */
function pathOf({ bucket, group }) {
  if (isStep(bucket) || isStep(group)) {
    throw new Problem({ detail: 'a browser cannot list a bucket or group with this name; use the `quorate` command' });
  }
  return `/v1/buckets/${encodeURIComponent(bucket)}${group ? `/groups/${group}` : ''}`;
}

/** The address of a key, or null if no browser can ask for it. */
function addressOf(scope, key) {
  const name = encodeKey(key);
  return [scope.bucket, scope.group, name].some(isStep) ? null : `${pathOf(scope)}/keys/${name}`;
}

/** Does the same for keys without an address, as a batch of one. */
async function operate(op, { bucket, group }, key, rest = {}) {
  const line = { op, bucket, ...(group && { group_base64: base64Of(decodeKey(group)) }), key_base64: base64Of(key), ...rest };
  const result = JSON.parse((await request('POST', '/v1/batch', { body: JSON.stringify(line) })).text);
  if (result.error) {
    throw new Problem(result.error);
  }
  return result;
}

/**
 * A page of a bucket's keys in ring order, or of a group's items in key order, and where the next one starts.
 * @param {Scope} scope
 * @param {{ prefix?: string, after?: string, limit: number, groups?: boolean, signal?: AbortSignal }} options
 */
export async function listKeys(scope, { prefix, after, limit, groups, signal }) {
  const query = new URLSearchParams({ limit, ...(prefix && { prefix }), ...(after && { after }), ...(groups && { groups }) });
  // A prefix that few keys have takes a look at all of them.
  const { text } = await request('GET', `${pathOf(scope)}/keys?${query}`, { timeout: 300_000, signal });
  return pageOf(text);
}

/** @type {(text: string) => KeyPage} */
function pageOf(text) {
  const lines = text.split('\n').filter(Boolean).map((line) => JSON.parse(line));
  const last = lines.pop();
  if (last?.error) {
    throw new Problem(last.error);
  }
  if (last?.next === undefined) {
    throw new Problem({ detail: 'the list was truncated' });
  }
  const keys = lines.map((line) => ({
    group: 'group' in line || 'group_base64' in line ? encodeKey(bytesIn(line, 'group')) : '',
    key: bytesIn(line, 'key'),
    siblings: line.siblings,
    bytes: line.value_bytes,
  }));
  return { keys, next: last.next };
}

/**
 * A page of a ranking in the same form, with the scores as text: a script's numbers would round the largest.
 * @param {Scope} scope
 * @param {{ after?: string, limit: number, signal: AbortSignal }} options
 */
export async function listRanking(scope, { after, limit, signal }) {
  // The first read of a large ranking waits until a node has built it.
  const query = new URLSearchParams({ limit, timeout: '30s', ...(after && { after }) });
  const { text } = await request('GET', `${pathOf(scope)}/ranking/top?${query}`, { timeout: 60_000, signal });
  const { top, next } = JSON.parse(text, (_, value, parsed) => (typeof value === 'number' ? parsed?.source ?? String(value) : value));
  return { keys: top.map(([member, score]) => ({ group: scope.group, key: bytesOf(member), score })), next };
}

/** The number of a ranking's members. Fails if the group is not a ranking. */
export async function countRanking(scope) {
  return JSON.parse((await request('GET', `${pathOf(scope)}/ranking/count?timeout=30s`, { timeout: 60_000 })).text).count;
}

/** @type {(scope: Scope) => Promise<Index[]>} */
export const listIndexes = async (scope) => (await get(`${pathOf(scope)}/indexes`)).indexes;

/** @param {IndexQuery} query */
function pathOfIndex({ scope, index }) {
  if (isStep(index)) {
    throw new Problem({ detail: 'a browser cannot query an index with this name; use the `quorate` command' });
  }
  return `${pathOf(scope)}/indexes/${encodeURIComponent(index)}`;
}

/**
 * A page of a query's results, in the form of `listKeys`.
 * @param {IndexQuery} query
 * @param {{ after: string | null, limit: number }} options
 */
export async function queryIndex(query, { after, limit }) {
  const paging = Object.entries({ limit, ...(after && { after }), ...(query.reverse && { reverse: true }) });
  const parameters = new URLSearchParams([...query.range, ...paging]);
  return pageOf((await request('GET', `${pathOfIndex(query)}/keys?${parameters}`, { timeout: 60_000 })).text);
}

/** @type {(query: IndexQuery) => Promise<number>} */
export async function countIndex(query) {
  // Counting takes time in proportion to its result.
  const { text } = await request('GET', `${pathOfIndex(query)}/count?${new URLSearchParams(query.range)}`, { timeout: 300_000 });
  return JSON.parse(text).count;
}

/** All siblings of a key, with the context that a write needs to replace them. */
export async function readKey(scope, key) {
  const address = addressOf(scope, key);
  let found;
  try {
    found = address === null
      ? await operate('get', scope, key)
      : JSON.parse((await request('GET', address, { headers: { Accept: 'application/json' } })).text);
  } catch (error) {
    if (error.code === 'not_found') {
      return { siblings: [], context: error.context };
    }
    throw error;
  }
  const siblings = found.siblings.map((sibling) => ({
    ...contentOf(sibling),
    written: sibling.written,
    expires: sibling.expires,
    // The number itself is larger than a script's numbers are exact.
    clock: sibling.as_text?.clock ?? String(sibling.clock),
  }));
  return { siblings, context: found.context, answered: found.receipt.answered };
}

/** Replaces exactly what was read with this context. Returns how many siblings are stored, including those that `lww` hides. */
export async function putKey(scope, key, bytes, { context, expiry }) {
  const address = addressOf(scope, key);
  if (address === null) {
    return (await operate('put', scope, key, { value_base64: base64Of(bytes), context, ...expiry })).siblings;
  }
  const headers = { 'Content-Type': 'application/octet-stream', 'Quorate-Context': context };
  const stored = await request('PUT', `${address}?${new URLSearchParams(expiry)}`, { body: bytes, headers, timeout: 60_000 });
  return Number(stored.headers.get('quorate-siblings'));
}

export async function deleteKey(scope, key, context) {
  const address = addressOf(scope, key);
  await (address === null ? operate('delete', scope, key, { context }) : request('DELETE', address, { headers: { 'Quorate-Context': context } }));
}

/**
 * The bytes of a value. For a counter, set or map they are its content as JSON text, and `type` says which it is.
 * @param {Record<string, any>} sibling
 * @returns {{ bytes: Uint8Array, type?: string }}
 */
function contentOf(sibling) {
  const type = ['counter', 'set', 'map'].find((name) => name in sibling);
  if (type === undefined) {
    return { bytes: bytesIn(sibling, 'value') };
  }
  const text = sibling.as_text?.[type] ?? JSON.stringify(sibling[type], null, 2);
  return { bytes: new TextEncoder().encode(text), type };
}
