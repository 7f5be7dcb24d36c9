/**
 * The console's page: its tabs, what it asks the node and how often, sign in, and the keys. It keeps nothing but a token, and that only
 * until the tab is closed.
 */

import {
  base64Of, bytesOf, decodeKey, deleteKey, encodeKey, fromBase64, fromHex, get, hexOf, listKeys, listRanking, putKey,
  readKey, request, session, textOf,
} from './api.js';
import { autopilot } from './autopilot.js';
import { backups } from './backups.js';
import { COUNTED_MAX, buckets } from './buckets.js';
import { action, bytes, clockTime, count, duration, el, entry, facts, patch, prose, several } from './charts.js';
import { disk } from './disk.js';
import { hotKeys } from './hot-keys.js';
import { load as loadView } from './load.js';
import { regions } from './regions.js';
import { slow } from './slow.js';
import { users } from './users.js';
import { versions } from './versions.js';
import { STATES, VIEWS, ask, badge, note, notify, part } from './views.js';

// What the page knows of the cluster.

/** Where each answer comes from, and how many milliseconds later it is asked for again. */
const FEEDS = {
  status: ['/v1/status', 2_000],
  whoami: ['/v1/whoami', 2_000],
  load: ['/v1/load?window=5m', 5_000],
  loadQuarter: ['/v1/load?window=15m', 15_000],
  loadHour: ['/v1/load?window=1h', 30_000],
  ring: ['/v1/ring', 4_000],
  transfers: ['/v1/ring/transfers', 1_500],
  plan: ['/v1/ring/plan', 3_000],
  history: ['/v1/ring/history', 10_000],
  repair: ['/v1/repair', 2_000],
  clients: ['/v1/clients', 5_000],
  slow: ['/v1/slow?limit=100', 5_000],
  disk: ['/v1/disk', 10_000],
  bucketSettings: ['/v1/bucket-settings', 5_000],
  users: ['/v1/users', 5_000],
  upgrade: ['/v1/upgrade', 3_000],
  regions: ['/v1/regions', 3_000],
  backups: ['/v1/backups', 5_000],
  autopilot: ['/v1/autopilot', 2_000],
};

/** The state is above every view, and the user's rights decide which views there are. */
const ALWAYS = ['status', 'whoami'];

/** A node that can't even identify the user in this time counts as silent. */
const SILENT_MS = 8_000;

/** Who may not see something is told so at once, and hardly ever gets the right a moment later. */
const REFUSED_EVERY = 30_000;

/** A tab that nobody looks at asks less often by this factor. */
const HIDDEN_FACTOR = 5;

const { overview, ring, changes, repairs } = VIEWS;

const views = {
  overview, load: loadView, 'hot-keys': hotKeys, slow, disk, keys: { title: 'Keys', needs: [], draw: drawKeys }, buckets,
  users, ring, regions, changes, autopilot, repairs, backups, versions,
};

const isAllowed = (view) => view.isAllowed?.(app) ?? true;

const unasked = () => ({ data: undefined, problem: null, at: 0, due: 0, turn: 0 });

const app = {
  feeds: Object.fromEntries(Object.keys(FEEDS).map((name) => [name, unasked()])),
  /** What belongs to the view that is open, and is forgotten with it. */
  local: {},
  /** The answer without which the node counts as silent, or null. It is the one that depends least on other nodes. */
  get silence() {
    return ['whoami', 'status'].map((name) => this.feeds[name]).find((feed) => feed.problem?.isSilence) ?? null;
  },
  draw,
  refresh: (...names) => Promise.all(names.map(poll)),
  act,
  signInWith,
};

async function poll(name) {
  const feed = app.feeds[name];
  const [path, every] = FEEDS[name];
  feed.turn += 1;
  const [turn, begun] = [feed.turn, Date.now()];
  feed.due = Infinity;
  try {
    const data = name === 'whoami' ? JSON.parse((await request('GET', path, { timeout: SILENT_MS })).text) : await get(path);
    // An action may have brought something newer in the meantime.
    if (turn !== feed.turn) {
      return;
    }
    Object.assign(feed, { data, problem: null, at: Date.now() });
  } catch (problem) {
    if (turn !== feed.turn) {
      return;
    }
    feed.problem = problem;
    askForToken(problem);
  }
  const pause = feed.problem?.status === 403 ? REFUSED_EVERY : every;
  // Large clusters and slow nodes are asked less often.
  feed.due = Date.now() + Math.max(pause, Date.now() - begun) * (document.hidden ? HIDDEN_FACTOR : 1);
  draw();
}

/** Does something to the cluster, whose answer takes the place of what was known, and says how it ended. */
async function act(name, run, done) {
  try {
    const data = await run();
    if (data === undefined) {
      poll(name);
    } else {
      const feed = app.feeds[name];
      Object.assign(feed, { data, problem: null, at: Date.now(), due: Date.now() + FEEDS[name][1], turn: feed.turn + 1 });
    }
    notify('ok', done);
  } catch (problem) {
    askForToken(problem);
    notify('danger', problem.sentence ?? String(problem));
  }
  draw();
}

function tick() {
  const view = views[place().view];
  const needs = typeof view.needs === 'function' ? view.needs(app) : view.needs;
  const needed = isSignedOut ? [] : new Set([...ALWAYS, ...(isAllowed(view) ? needs : [])]);
  for (const name of needed) {
    if (app.feeds[name].due <= Date.now()) {
      poll(name);
    }
  }
  if (app.silence) {
    draw();
  }
}

// Sign in.

let isSignedOut = false;
let isSigningIn = false;

/** Continues with the token that `obtain` returns. Requests that are refused meanwhile don't open the sign-in dialog. */
async function signInWith(obtain) {
  isSigningIn = true;
  try {
    session.signIn(await obtain());
    forgetAnswers();
  } finally {
    isSigningIn = false;
  }
}

function forgetAnswers() {
  Object.values(app.feeds).forEach((feed) => Object.assign(feed, unasked(), { turn: feed.turn + 1 }));
  app.local = {};
}

function askForToken(problem) {
  if (problem.status !== 401 || isSignedOut || isSigningIn) {
    return;
  }
  isSignedOut = true;
  signIn(session.hasToken ? problem.sentence : '');
}

function signIn(why) {
  const run = async ({ elements: { token } }) => {
    session.signIn(token.value.trim());
    try {
      await get('/v1/whoami');
    } catch (problem) {
      session.signOut();
      throw problem;
    }
    isSignedOut = false;
    forgetAnswers();
    // What was refused before is asked for again, but not at the cost of a value that somebody is writing.
    if (keys.editor === null) {
      Object.assign(keys, { buckets: null, bucket: null, key: '' });
    }
    openKeys();
    tick();
  };
  ask({
    title: 'Sign in',
    content: [
      why && note('warning', why),
      el('p', {}, 'This cluster requires authentication. ', el('code', {}, 'quorate auth token NAME'), ' creates a token.'),
      el('label.field', {}, 'Token', entry({ name: 'token', type: 'password', required: true })),
      el('p.quiet', {}, 'The token is kept only until you close this tab.'),
    ],
    confirm: 'Sign in',
    run,
  });
}

function signOut() {
  session.signOut();
  // Nothing of what this user saw may stay in the page.
  location.reload();
}

// The frame.

/** The view, bucket, group and key that the address names: `#keys/BUCKET:GROUP/KEY`. */
function place() {
  const [view, scope = '', ...key] = location.hash.slice(1).split('/');
  const [bucket, ...group] = scope.split(':');
  return {
    view: Object.hasOwn(views, view) ? view : 'overview',
    bucket: bucket && textOf(decodeKey(bucket)),
    // Typed by hand, it may be written in more than one way.
    key: encodeKey(decodeKey(key.join('/'))),
    group: encodeKey(decodeKey(group.join(':'))),
  };
}

let isDrawing = false;

function draw() {
  if (!isDrawing) {
    isDrawing = true;
    requestAnimationFrame(drawNow);
  }
}

const element = (id) => document.getElementById(id);

function drawNow() {
  isDrawing = false;
  const { view } = place();
  const { data: status } = app.feeds.status;
  const { word, kind } = app.silence ? { word: 'No answer', kind: 'pending' } : STATES[status?.summary.state] ?? { word: '' };
  const staged = status?.summary.staged?.length ?? 0;
  const tab = ([name, { title }]) =>
    el('a', { href: `#${name}`, 'data-key': name, 'aria-current': name === view && 'page' }, title,
      name === 'changes' && staged > 0 && el('span.count', { title: `${several(staged, 'change')} staged` }, count(staged)));
  patch(element('tabs'), el('nav', { id: 'tabs', 'aria-label': 'Views' }, Object.entries(views).filter(([, one]) => isAllowed(one)).map(tab)));
  patch(element('state'), el('div', { id: 'state', role: 'status' }, word && badge(kind, word)));
  patch(element('silence'), el('div', { id: 'silence', role: 'status' }, app.silence && silence(app.silence.at)));
  const sign = element('sign');
  const me = app.feeds.whoami.data;
  const canSignIn = isSignedOut || (me?.open === false && me.user === null);
  element('user').textContent = isSignedOut ? '' : me?.user ?? '';
  sign.hidden = !canSignIn && !session.hasToken;
  sign.textContent = canSignIn ? 'Sign in' : 'Sign out';
  sign.onclick = () => (canSignIn ? signIn('') : signOut());
  const { title, draw: drawView } = views[view];
  const drawAllowed = () => (isAllowed(views[view]) ? drawView(app) : el('p.loading', {}, 'You do not have the rights for this view.'));
  const content = isSignedOut ? el('p.loading', {}, 'Sign in to see this cluster.') : part(app.feeds.whoami, drawAllowed);
  // In the overview, the cluster's state is the title.
  const heading = view !== 'overview' && el('h1.unseen', {}, title);
  patch(element('main'), el('main', { id: 'main', tabindex: -1 }, el('div.view', { 'data-key': view }, heading, content)));
  document.title = [kind === 'ok' ? '' : word, title, 'Quorate'].filter(Boolean).join(' · ');
}

function silence(at) {
  const who = app.feeds.whoami.data?.node || 'This node';
  // What changes every second would be read aloud every second.
  const age = el('span', { 'aria-hidden': 'true' }, `, ${duration((Date.now() - at) / 1_000)} ago`);
  const since = at > 0 && [` since ${clockTime(at)}. The data shown is from that time`, age];
  return note('warning', el('b', {}, `${who} has not answered`), since, '. The page will update automatically when it responds.');
}

// Keys. Values are bytes: what is shown as text, hex or base64 is put back as the same bytes.

const PAGE = 100;

/** More of a value than this is not shown, but can be saved as a file. */
const SHOWN_BYTES = 64 << 10;

/** What the list can show of a bucket, and of a group. */
const BUCKET_LISTINGS = { keys: 'Plain keys', all: 'With groups' };
const GROUP_LISTINGS = { keys: 'By key', ranking: 'By score' };

const keys = {
  buckets: null, bucket: null, group: '', listing: null, prefix: '', list: null, key: '', found: null, editor: null, modes: {}, stop: null,
};

/** The address of a view of keys on this page. */
const link = ({ bucket, group }, key) =>
  ['#keys', encodeURIComponent(bucket) + (group ? `:${group}` : ''), ...(key ? [encodeKey(key)] : [])].join('/');

/** Asks for something once. An answer that has been overtaken by another question goes to an object that nobody shows any more. */
async function load(slot, run, data) {
  const feed = { data, problem: null, isBusy: true, again: () => load(slot, run, data) };
  keys[slot] = feed;
  draw();
  try {
    feed.data = await run();
  } catch (problem) {
    feed.problem = problem;
    askForToken(problem);
  }
  feed.isBusy = false;
  draw();
}

function answered(feed, show) {
  const { data, problem, isBusy, again } = feed;
  return [
    problem && note('warning', el('p', {}, prose(problem.sentence ?? String(problem))),
      problem.status !== 403 && action('.small', again, 'Try again')),
    data === undefined ? isBusy && el('p.loading', {}, 'Loading…') : show(data),
  ];
}

const loadBuckets = () => load('buckets', () => get('/v1/buckets'));

function loadList(more) {
  keys.stop?.abort();
  keys.stop = new AbortController();
  const { bucket, group, listing, prefix, stop: { signal }, list } = keys;
  const before = more ? list.data : { keys: [], next: undefined };
  return load('list', async () => {
    const options = { prefix, after: before.next, limit: PAGE, groups: listing === 'all', signal };
    let page = await (listing === 'ranking' ? listRanking : listKeys)({ bucket, group }, options);
    // Until the user chooses, a bucket without plain keys shows the items of its groups.
    if (listing === null && !group && !more && page.keys.length === 0) {
      keys.listing = 'all';
      page = await listKeys({ bucket }, { ...options, groups: true });
    }
    return { keys: [...before.keys, ...page.keys], next: page.next };
  }, more ? before : undefined);
}

const loadKey = (data) => load('found', () => readKey(keys, decodeKey(keys.key)), data);

/** Reads what the address names, if it has changed. */
function openKeys() {
  const { view, bucket, group, key } = place();
  if (view !== 'keys' || isSignedOut) {
    return;
  }
  if (bucket !== keys.bucket || group !== keys.group) {
    Object.assign(keys, { bucket, group, listing: null, prefix: '', list: null, key: '', found: null, editor: null });
    if (bucket) {
      loadList();
    }
  }
  if (key !== keys.key) {
    Object.assign(keys, { key, found: null, editor: null, modes: {} });
    if (key) {
      loadKey();
      // The list is from an earlier time.
      const { data } = keys.list;
      if (data?.next === null && !data.keys.some((one) => encodeKey(one.key) === key)) {
        loadList();
      }
    }
  }
}

function drawKeys() {
  if (!keys.bucket) {
    return drawBuckets();
  }
  const steps = [
    [keys.bucket, link({ bucket: keys.bucket })],
    keys.group && [groupName(keys.group), link(keys)],
    keys.key && [nameOf(decodeKey(keys.key))],
  ].filter(Boolean);
  const here = steps.map(([name, href], at) => (at < steps.length - 1 ? [el('a', { href }, name), ' / '] : el('span', {}, name)));
  return [
    el('nav.path', { 'aria-label': 'Breadcrumb' }, el('a', { href: '#keys' }, 'Buckets'), ' / ', here),
    el(`div.keys${keys.key ? '.has-key' : ''}`, {},
      el('section.card.list', { 'aria-label': 'Keys' }, drawList()),
      el('section.key', { 'aria-label': 'Key' },
        keys.key ? answered(keys.found, drawKey) : el('p.loading', {}, 'Select a key, or create a new one.'))),
  ];
}

/** A key as people read it. */
function nameOf(key) {
  const text = textOf(key);
  return text === null || text.trim() === '' ? [el('small', {}, 'hex '), hexOf(key)] : text;
}

/** @param {string} group */
const groupName = (group) => ['group ', nameOf(decodeKey(group))];

function drawBuckets() {
  const { data: status } = app.feeds.status;
  const records = status?.nodes.reduce((sum, node) => sum + (node.keys ?? 0), 0);
  if (keys.buckets === null && records <= COUNTED_MAX) {
    loadBuckets();
  }
  const open = (event) => {
    event.preventDefault();
    location.hash = link({ bucket: event.target.elements.bucket.value });
  };
  const form = el('form.inline', { onsubmit: open },
    entry({ name: 'bucket', 'aria-label': 'Bucket', placeholder: 'Bucket', required: true, pattern: '[A-Za-z0-9._\\-]{1,64}' }),
    el('button', { type: 'submit' }, 'Open'));
  const bucket = ({ bucket: name, keys: number, value_bytes: size, dead_records: dead, dead_bytes: deadSize, level, r, w, conflict_rule: rule }) => {
    const properties = [level, r > 0 && `r=${r}`, w > 0 && `w=${w}`, { lww: 'last writer wins', siblings: 'siblings are kept' }[rule] ?? rule];
    return el('li', { 'data-key': name }, el('a', { href: link({ bucket: name }) }, el('b', {}, name),
      el('span', {}, `${several(number, 'key')}, ${bytes(size)}`),
      ...(dead > 0 ? [el('small', {}, `${several(dead, 'dead record')}, ${bytes(deadSize)}`)] : []),
      el('small', {}, properties.filter(Boolean).join(', '))));
  };
  const offer = () => records > COUNTED_MAX && el('p.quiet', {},
    `Listing buckets scans all ${count(records)} records. `, action('.small', loadBuckets, 'List buckets'));
  return el('section.card', {},
    el('header', {}, el('h2', {}, 'Buckets'), form),
    keys.buckets === null
      ? offer()
      : answered(keys.buckets, (data) => (data.length === 0
        ? el('p.quiet', {}, 'There are no keys yet. Buckets are created on first use: open one by name and add a key.')
        : el('ul.buckets', {}, data.map(bucket)))));
}

function drawList() {
  const filter = (event) => {
    event.preventDefault();
    keys.prefix = event.target.elements.prefix.value;
    loadList();
  };
  const isRanking = keys.listing === 'ranking';
  const choose = (listing) => {
    Object.assign(keys, { listing }, listing === 'ranking' && { prefix: '' });
    loadList();
  };
  const choices = Object.entries(keys.group ? GROUP_LISTINGS : BUCKET_LISTINGS).map(([listing, title]) =>
    action('.small', () => choose(listing), title, { 'aria-pressed': String(listing === (keys.listing ?? 'keys')) }));
  const empty = keys.group ? 'This group has no items.' : `This bucket has no ${keys.listing === 'all' ? '' : 'plain '}keys.`;
  const order = isRanking ? 'highest score first' : `in ${keys.group ? 'key' : 'ring'} order`;
  const item = ({ group, key, siblings, bytes: size, score }, at) => {
    const [href, isHere] = [link({ bucket: keys.bucket, group }, key), group === keys.group];
    return el('li', { 'data-key': href }, el('a', { href, 'aria-current': isHere && encodeKey(key) === keys.key && 'true' },
      isRanking && el('small', {}, `${count(at + 1)}.`),
      el('span.text', {}, !isHere && [groupName(group), ' / '], nameOf(key)),
      siblings > 1 && badge('warning', `${siblings} siblings`), el('small', {}, score ?? bytes(size))));
  };
  return [
    el('header', {}, el('div.modes', { role: 'group', 'aria-label': 'Listing' }, choices), action('.small', openGroup, 'Open group…')),
    !isRanking && el('form.inline', { onsubmit: filter, 'data-key': `filter ${link(keys)}` },
      entry({ name: 'prefix', 'aria-label': 'Prefix', placeholder: 'Prefix' }),
      el('button', { type: 'submit' }, 'Filter'),
      action('.primary', newKey, 'New key…')),
    answered(keys.list, ({ keys: found, next }) => [
      el('ul', {}, found.map(item)),
      found.length === 0 && el('p.quiet', {}, keys.prefix ? `No keys start with “${keys.prefix}”.` : empty),
      next && action('', () => loadList(true), keys.list.isBusy ? 'Loading…' : `Next ${PAGE}`, { disabled: keys.list.isBusy }),
      found.length > 0 && el('small.quiet', {}, `${several(found.length, isRanking ? 'member' : 'key')}${next ? ' so far' : ''}, ${order}`),
    ]),
  ];
}

function openGroup() {
  ask({
    title: `Open a group or ranking in ${keys.bucket}`,
    content: el('label.field', {}, 'Name', entry({ name: 'group', required: true, maxlength: 1_022 })),
    confirm: 'Open',
    run: async ({ elements: { group } }) => {
      location.hash = link({ bucket: keys.bucket, group: encodeKey(bytesOf(group.value)) });
    },
  });
}

/** A key that has a value already is shown with it, so that nothing is replaced unseen. */
function newKey() {
  ask({
    title: `New key in ${keys.group ? 'this group' : keys.bucket}`,
    content: el('label.field', {}, 'Key', entry({ name: 'key', required: true, maxlength: 1_024 })),
    confirm: 'Continue',
    run: async ({ elements: { key } }) => {
      location.hash = link(keys, bytesOf(key.value));
    },
  });
}

function drawKey({ siblings, context, answered: nodes }) {
  const key = decodeKey(keys.key);
  if (siblings.length === 0 && keys.editor === null) {
    startEditor({ bytes: new Uint8Array(), expires: null }, context);
  }
  const again = () => loadKey(keys.found.data);
  const common = linesOfAll(siblings);
  return [
    el('header', {}, el('h2.text', {}, nameOf(key)),
      action('', again, 'Reload', { disabled: keys.found.isBusy }),
      siblings.length > 0 && action('.danger', () => remove(key, siblings, context), 'Delete…')),
    siblings.length === 0 && note('pending', 'This key has no value.'),
    siblings.length > 1 && note('warning', el('b', {}, `${siblings.length} siblings`),
      ' were written concurrently. Save a merged value to replace them all.',
      common !== null && ' Marked lines are not in every sibling.'),
    el('div.siblings', {}, siblings.map((sibling, number) => drawSibling(sibling, number, siblings.length, common, context))),
    keys.editor && drawEditor(siblings.length),
    nodes && el('small.quiet', {}, `Read from ${nodes.join(', ')}`),
  ];
}

/** The lines that all siblings have which are text; null if that shows nothing, because they have none in common. */
function linesOfAll(siblings) {
  const texts = siblings.map((sibling) => textOf(sibling.bytes)).filter((text) => text !== null);
  if (texts.length < 2) {
    return null;
  }
  const [first, ...others] = texts.map((text) => new Set(text.split('\n')));
  const common = new Set([...first].filter((line) => others.every((lines) => lines.has(line))));
  return common.size > 0 ? common : null;
}

const TYPES = { counter: 'Counter', set: 'Set', map: 'Map' };

const MODES = { text: 'Text', hex: 'Hex', base64: 'Base64' };

function modeButtons(chosen, isPossible, choose) {
  return el('div.modes', { role: 'group', 'aria-label': 'Show as' }, Object.entries(MODES).map(([mode, title]) =>
    action('.small', () => choose(mode), title, { 'aria-pressed': String(mode === chosen), disabled: !isPossible(mode) })));
}

/** Eight bytes on a line, with the characters that they would be. */
function hexDump(value) {
  const lines = [];
  for (let at = 0; at < value.length; at += 8) {
    const part = value.subarray(at, at + 8);
    const characters = Array.from(part, (byte) => (byte > 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '·')).join('');
    lines.push(`${at.toString(16).padStart(4, '0')}  ${hexOf(part).padEnd(23)}  ${characters}`);
  }
  return lines.join('\n');
}

function drawSibling({ bytes: value, type, written, expires, clock }, number, total, common, context) {
  const text = textOf(value);
  const mode = keys.modes[number] ?? (text === null ? 'hex' : 'text');
  const part = value.subarray(0, SHOWN_BYTES);
  const marked = (line, at) => [at > 0 && '\n', common.has(line) ? line : el('mark', {}, line || ' ')];
  const shown = {
    text: () => (common === null ? text.slice(0, SHOWN_BYTES) : text.slice(0, SHOWN_BYTES).split('\n').map(marked)),
    hex: () => hexDump(part),
    base64: () => base64Of(part),
  };
  const choose = (next) => {
    keys.modes[number] = next;
    draw();
  };
  const title = total > 1 ? `Sibling ${number + 1}` : TYPES[type] ?? 'Value';
  const edit = () => replaceEditor({ bytes: value, expires }, context);
  return el('article.card', { 'aria-label': title },
    el('header', {}, el('h3', {}, title, !type && el('small', {}, bytes(value.length))),
      !type && modeButtons(mode, (one) => one !== 'text' || text !== null, choose)),
    value.length === 0 ? el('p.quiet', {}, 'The value is empty.') : el(`pre.${mode}`, { tabindex: 0 }, shown[mode]()),
    value.length > SHOWN_BYTES && el('p.quiet', {}, `Showing the first ${bytes(SHOWN_BYTES)}.`),
    facts('dl.facts', [['Written', `${written} UTC`], ['Expires', expires ? `${expires} UTC` : 'never'], ['Clock', clock]]),
    el('footer', {}, action('.plain', () => saveFile(value), 'Save as file'),
      // Saving the text would replace a counter, set or map with a plain value.
      (!type || total > 1) && action('', edit, total > 1 ? 'Merge from this' : 'Edit')));
}

function saveFile(value) {
  const address = URL.createObjectURL(new Blob([value]));
  el('a', { href: address, download: textOf(decodeKey(keys.key)) ?? keys.key }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}

function remove(key, siblings, context) {
  const what = siblings.length > 1 ? `its ${siblings.length} siblings` : `its value of ${bytes(siblings[0].bytes.length)}`;
  ask({
    title: 'Delete this key?',
    content: [
      el('p', {}, el('b.text', {}, nameOf(key)), ' in ', keys.group && [groupName(keys.group), ' of '], `${keys.bucket}, with ${what}.`),
      el('p.quiet', {}, 'Values written since you read the key are kept.'),
    ],
    confirm: 'Delete',
    kind: 'danger',
    run: async () => {
      const left = await deleteKey(keys, key, context);
      notify(left > 0 ? 'warning' : 'ok', left > 0 ? 'Deleted the values shown. Another value was written concurrently.' : 'Deleted.');
      keys.editor = null;
      loadKey();
      loadList();
    },
  });
}

// The editor. Its bytes are the truth; the field shows them in one of several ways.

/** The text with its line ends, if a field gives exactly these bytes back: fields know only one kind of line end. */
function editable(value) {
  const text = textOf(value);
  if (text === null || /\r(?!\n)/.test(text) || (text.includes('\r') && /(^|[^\r])\n/.test(text))) {
    return null;
  }
  return { text: text.replaceAll('\r\n', '\n'), end: text.includes('\r') ? '\r\n' : '\n' };
}

/** How long a value still lives, for the one that replaces it. */
function timeLeft(expires) {
  const seconds = expires ? Math.ceil((Date.parse(`${expires.replace(' ', 'T')}Z`) - Date.now()) / 1_000) : 0;
  return seconds > 0 ? `${seconds}s` : '';
}

/** The context is that of the read whose values are on the screen now: what is written later stays a sibling. */
function startEditor({ bytes: value, expires }, context) {
  const turn = (keys.editor?.turn ?? 0) + 1;
  keys.editor = { value, context, turn, ttl: timeLeft(expires), mode: editable(value) ? 'text' : 'hex', wrong: '', isTouched: false };
}

function replaceEditor(sibling, context) {
  const start = () => {
    startEditor(sibling, context);
    drawNow();
    element('value')?.focus();
  };
  if (!keys.editor?.isTouched) {
    start();
    return;
  }
  ask({
    title: 'Replace your edits?',
    content: el('p', {}, 'The editor has unsaved changes.'),
    confirm: 'Replace',
    run: async () => start(),
  });
}

const WRITTEN = { text: (value) => editable(value).text, hex: hexOf, base64: base64Of };

function drawEditor(total) {
  const { editor } = keys;
  const { end = '\n' } = editable(editor.value) ?? {};
  const read = { text: (text) => bytesOf(text.replaceAll('\n', editor.end ?? end)), hex: fromHex, base64: fromBase64 };
  const update = (changed) => {
    Object.assign(editor, changed);
    draw();
  };
  const oninput = (event) => {
    // The first change decides: a text that loses its last line end keeps its kind.
    editor.end ??= end;
    const value = read[editor.mode](event.target.value);
    update(value === null ? { wrong: `This is not valid ${editor.mode}.`, isTouched: true } : { value, wrong: '', isTouched: true });
  };
  const onfile = async (event) => {
    const [file] = event.target.files;
    if (file) {
      const value = new Uint8Array(await file.arrayBuffer());
      update({ value, end: undefined, mode: editable(value) ? 'text' : 'hex', turn: editor.turn + 1, wrong: '', isTouched: true });
    }
  };
  const choose = (mode) => update({ mode, turn: editor.turn + 1 });
  const onsubmit = async (event) => {
    event.preventDefault();
    if (editor.wrong !== '') {
      return;
    }
    const ttl = event.target.elements.ttl.value.trim();
    update({ isBusy: true, problem: '' });
    try {
      const siblings = await putKey(keys, decodeKey(keys.key), editor.value, { context: editor.context, ttl });
      if (siblings > 1) {
        notify('warning', `Stored. The key now has ${siblings} siblings because of concurrent writes.`);
      } else {
        notify('ok', 'Stored.');
      }
      keys.editor = null;
      loadKey();
      loadList();
    } catch (problem) {
      askForToken(problem);
      update({ isBusy: false, problem: problem.sentence ?? String(problem) });
    }
  };
  const cancel = () => {
    keys.editor = null;
    draw();
  };
  // The field that is on the page has what was typed. Only another one needs its text.
  const isOpen = element('value')?.dataset.key === String(editor.turn);
  const title = total > 1 ? 'Merged value' : total === 1 ? 'New value' : 'Value';
  const field = { id: 'value', 'data-key': editor.turn, 'aria-label': title, rows: 8, spellcheck: 'false', oninput };
  return el('form.card.editor', { onsubmit, 'aria-label': title },
    el('header', {}, el('h3', {}, title, el('small', {}, bytes(editor.value.length))),
      modeButtons(editor.mode, (mode) => editor.wrong === '' && (mode !== 'text' || editable(editor.value) !== null), choose)),
    el('textarea', field, isOpen ? '' : WRITTEN[editor.mode](editor.value)),
    editor.wrong && note('danger', editor.wrong),
    editor.problem && note('danger', prose(editor.problem)),
    el('div.fields', {},
      el('label.field', {}, 'Or upload a file', el('input', { type: 'file', onchange: onfile })),
      el('label.field', { 'data-key': `ttl ${editor.turn}` }, 'TTL (empty for no expiry)',
        entry({ name: 'ttl', value: editor.ttl, placeholder: '12h' }))),
    el('footer', {},
      total > 0 && action('', cancel, 'Cancel'),
      el('button.primary', { type: 'submit', disabled: editor.wrong !== '' || editor.isBusy },
        total > 1 ? `Replace ${total} siblings` : 'Store')));
}

// From here on the page lives.

addEventListener('hashchange', () => {
  app.local = {};
  openKeys();
  tick();
  drawNow();
  scrollTo(0, 0);
});
document.addEventListener('visibilitychange', () => {
  if (!document.hidden) {
    ALWAYS.forEach(poll);
  }
});
element('skip').onclick = (event) => {
  event.preventDefault();
  element('main').focus();
};
openKeys();
tick();
setInterval(tick, 250);
