/**
 * The console's page: its tabs, what it asks the node and how often, sign in, and the keys. It keeps nothing but a token and its
 * user's name, and those only until the tab is closed.
 */

import { mayEdit } from './access.js';
import {
  Problem, base64Of, bytesOf, decodeKey, deleteKey, encodeKey, get, hexOf, isSameBytes, listKeys, listRanking,
  parseToken, putKey, readKey, request, session, textOf,
} from './api.js';
import { autopilot } from './autopilot.js';
import { backups } from './backups.js';
import { COUNTED_MAX, buckets, isGone } from './buckets.js';
import { action, bytes, clockTime, count, duration, el, entry, facts, patch, prose, several } from './charts.js';
import { disk } from './disk.js';
import { confirmDiscard, drawEditor, hasChanges, modeButtons, newEditor, reloaded } from './editor.js';
import { hotKeys } from './hot-keys.js';
import { drawIndexes, drawResults, openIndexes, refreshIndexes } from './indexes.js';
import { load as loadView } from './load.js';
import { isRanking, protectRanking } from './rankings.js';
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
    if (name === 'whoami' && data.user) {
      setUser(data.user);
    }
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

/** The user whose data the page holds. */
let lastUser = session.user;

function setUser(user) {
  lastUser = user;
  session.user = user;
  markEntry();
}

/** Records whose history entry this is. A page can't remove entries, so it cleans each one when another user arrives at it. */
function markEntry() {
  if (!history.state?.user) {
    history.replaceState({ user: lastUser }, '');
  }
}

const cleanEntry = () => history.replaceState(null, '', `#${place().view}`);

/** Makes the current history entry this user's, without the names that another user has left in it. */
function enterEntry() {
  if (history.state?.user && history.state.user !== lastUser) {
    cleanEntry();
  }
  markEntry();
}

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
    session.signIn(parseToken(token.value));
    let me;
    try {
      me = await get('/v1/whoami');
    } catch (problem) {
      session.signOut();
      throw problem;
    }
    isSignedOut = false;
    forgetAnswers();
    if (lastUser !== null && me.user !== lastUser) {
      forgetUser();
    } else if (keys.editor === null) {
      // What was refused before is asked for again, but not at the cost of a value that the user is writing.
      forgetKeys();
    }
    setUser(me.user);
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

/** Nothing that a user saw or typed may stay in the page for the next one, nor in its address. */
function forgetUser() {
  forgetKeys();
  document.querySelectorAll('dialog').forEach((dialog) => dialog.close());
  element('toasts').replaceChildren();
  cleanEntry();
}

function signOut() {
  confirmDiscard(keys.editor, () => {
    session.signOut();
    isSignedOut = true;
    forgetAnswers();
    setUser(null);
    forgetUser();
    location.reload();
  });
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

const keys = {};

function forgetKeys() {
  keys.stop?.abort();
  Object.assign(keys, {
    buckets: null, bucket: null, group: '', listing: null, prefix: '', list: null, key: '', found: null, editor: null, modes: {}, stop: null,
    indexes: null,
  });
}

/** The address of a view of keys on this page. */
const link = ({ bucket, group }, key) =>
  ['#keys', encodeURIComponent(bucket) + (group ? `:${group}` : ''), ...(key ? [encodeKey(key)] : [])].join('/');

/** Asks for something once. An answer that has been overtaken by another question goes to an object that nobody shows any more. */
async function load(slot, run, data, onanswer) {
  const feed = { data, problem: null, isBusy: true, again: () => load(slot, run, data, onanswer) };
  keys[slot] = feed;
  draw();
  try {
    feed.data = await run();
    if (keys[slot] === feed) {
      onanswer?.(feed.data);
    }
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

const loadBuckets = () => load('buckets', async () => (await get('/v1/buckets')).filter((one) => !isGone(one)), keys.buckets?.data);

function loadList(more) {
  keys.stop?.abort();
  keys.stop = new AbortController();
  const { bucket, group, listing, prefix, stop: { signal }, list } = keys;
  const before = more ? list.data : { keys: [], next: undefined };
  return load('list', async () => {
    const options = { prefix, after: before.next, limit: PAGE, groups: listing === 'all', signal };
    // Until the user chooses, a ranking is listed by score. If it can't be, its items can still be listed by key.
    if (listing === null && !prefix && !more && await isRanking({ bucket, group }).catch(() => false)) {
      const ranked = await listRanking({ bucket, group }, options).catch(() => null);
      if (ranked) {
        signal.throwIfAborted();
        keys.listing = 'ranking';
        return ranked;
      }
    }
    let page = await (listing === 'ranking' ? listRanking : listKeys)({ bucket, group }, options);
    // Likewise, a bucket without plain keys shows the items of its groups.
    if (listing === null && !group) {
      keys.listing = page.keys.length === 0 ? 'all' : 'keys';
      page = keys.listing === 'all' ? await listKeys({ bucket }, { ...options, groups: true }) : page;
    }
    return { keys: [...before.keys, ...page.keys], next: page.next };
  }, more ? before : undefined);
}

const loadKey = (data) => load('found', () => readKey(keys, decodeKey(keys.key)), data, ({ siblings }) => {
  keys.editor &&= reloaded(keys.editor, siblings);
});

/** Whether the address names the key that is open. */
function isAtOpenKey() {
  const { view, bucket, group, key } = place();
  return view === 'keys' && bucket === keys.bucket && group === keys.group && key === keys.key;
}

/** Reads what the address names, if it has changed. */
function openKeys() {
  const { view, bucket, group, key } = place();
  if (isSignedOut) {
    return;
  }
  // Other views create and drop buckets, so no list outlives a visit to them.
  if (view !== 'keys') {
    forgetKeys();
    return;
  }
  if (bucket !== keys.bucket || group !== keys.group) {
    // The results of a query lead into the bucket's groups, and stay there.
    const indexes = bucket === keys.bucket ? keys.indexes : bucket && openIndexes(app, bucket);
    forgetKeys();
    Object.assign(keys, { bucket, group, indexes });
    if (bucket) {
      loadList();
    }
  }
  if (key !== keys.key) {
    Object.assign(keys, { key, found: null, editor: null, modes: {} });
    if (bucket && key) {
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
    drawIndexes(app, keys.indexes, keys.group),
    el(`div.keys${keys.key ? '.has-key' : ''}`, { 'data-key': 'keys' },
      el('section.card.list', { 'aria-label': 'Keys' }, drawResults(app, keys.indexes, drawListed) ?? drawList()),
      el('section.key', { 'aria-label': 'Key' },
        keys.key ? answered(keys.found, drawKey) : el('p.loading', {}, mayEdit(app, keys.bucket) ? 'Select a key, or create a new one.' : 'Select a key.'))),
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
    el('header', {}, el('h2', {}, 'Buckets'), el('div.buttons', {}, form, keys.buckets && refreshButton(keys.buckets, loadBuckets))),
    keys.buckets === null
      ? offer()
      : answered(keys.buckets, (data) => (data.length === 0
        ? el('p.quiet', {}, 'There are no keys yet. Buckets are created on first use: open one by name and add a key.')
        : el('ul.buckets', {}, data.map(bucket)))));
}

const refreshButton = (feed, refresh) => action('', refresh, 'Refresh', { disabled: feed.isBusy });

function drawList() {
  const filter = (event) => {
    event.preventDefault();
    keys.prefix = event.target.elements.prefix.value;
    loadList();
  };
  const clear = (event) => {
    event.target.form.elements.prefix.value = keys.prefix = '';
    loadList();
  };
  const byScore = keys.listing === 'ranking';
  const choose = (listing) => {
    Object.assign(keys, { listing }, listing === 'ranking' && { prefix: '' });
    loadList();
  };
  const choices = Object.entries(keys.group ? GROUP_LISTINGS : BUCKET_LISTINGS).map(([listing, title]) =>
    action('.small', () => choose(listing), title, { 'aria-pressed': String(listing === (keys.listing ?? 'keys')) }));
  const empty = keys.group ? 'This group has no items.' : `This bucket has no ${keys.listing === 'all' ? '' : 'plain '}keys.`;
  const order = byScore ? 'highest score first' : `in ${keys.group ? 'key' : 'ring'} order`;
  const refresh = () => {
    loadList();
    refreshIndexes(app, keys.indexes);
  };
  return [
    el('header', {}, el('div.modes', { role: 'group', 'aria-label': 'Listing' }, choices), action('.small', openGroup, 'Open group…')),
    el('div.buttons', {}, mayEdit(app, keys.bucket) && action('.primary', newKey, 'New key…'), refreshButton(keys.list, refresh)),
    !byScore && el('form.inline', { onsubmit: filter, 'data-key': `filter ${link(keys)}` },
      entry({ name: 'prefix', 'aria-label': 'Prefix', placeholder: 'Prefix', value: keys.prefix }),
      el('button', { type: 'submit' }, 'Filter'),
      keys.prefix && action('', clear, 'Clear')),
    answered(keys.list, ({ keys: found, next }) => [
      el('ul', {}, found.map(drawListed)),
      found.length === 0 && el('p.quiet', {}, keys.prefix ? `No keys start with “${keys.prefix}”.` : empty),
      next && action('', () => loadList(true), keys.list.isBusy ? 'Loading…' : `Next ${PAGE}`, { disabled: keys.list.isBusy }),
      found.length > 0 && el('small.quiet', {}, `${several(found.length, byScore ? 'member' : 'key')}${next ? ' so far' : ''}`,
        keys.prefix && ` with the prefix “${keys.prefix}”`, `, ${order}`),
    ]),
  ];
}

/** An array can put a key into the results of a query more than once, so a row's identity includes its position. */
function drawListed({ group, key, siblings, bytes: size, score }, at) {
  const [href, isHere] = [link({ bucket: keys.bucket, group }, key), group === keys.group];
  return el('li', { 'data-key': `${at} ${href}` }, el('a', { href, 'aria-current': isHere && encodeKey(key) === keys.key && 'true' },
    score !== undefined && el('small', {}, `${count(at + 1)}.`),
    el('span.text', {}, group && (!isHere || keys.indexes.results) ? [groupName(group), ' / '] : null, nameOf(key)),
    siblings > 1 && badge('warning', `${siblings} siblings`), el('small', {}, score ?? bytes(size))));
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
  const isEditable = mayEdit(app, keys.bucket);
  if (siblings.length === 0 && isEditable) {
    keys.editor ??= newEditor();
  }
  const again = () => loadKey(keys.found.data);
  const common = linesOfAll(siblings);
  return [
    el('header', {}, el('h2.text', {}, nameOf(key)),
      action('', again, 'Reload', { disabled: keys.found.isBusy }),
      siblings.length > 0 && isEditable && action('.danger', () => remove(key, siblings, context), 'Delete…')),
    siblings.length === 0 && note('pending', 'This key has no value.'),
    siblings.length > 1 && note('warning', el('b', {}, `${siblings.length} siblings`),
      ' were written concurrently.', isEditable && ' Save a merged value to replace them all.',
      common !== null && ' Marked lines are not in every sibling.'),
    el('div.siblings', {}, siblings.map((sibling, number) => drawSibling(sibling, number, siblings.length, common))),
    keys.editor && drawEditor(keys.editor, siblings.length, { draw, save, close: closeEditor }),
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

function drawSibling({ bytes: value, type, written, expires, clock }, number, total, common) {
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
  const edit = () => replaceEditor({ bytes: value, expires });
  return el('article.card', { 'aria-label': title },
    el('header', {}, el('h3', {}, title, !type && el('small', {}, bytes(value.length))),
      !type && modeButtons(mode, (one) => one !== 'text' || text !== null, choose)),
    value.length === 0 ? el('p.quiet', {}, 'The value is empty.') : el(`pre.${mode}`, { tabindex: 0 }, shown[mode]()),
    value.length > SHOWN_BYTES && el('p.quiet', {}, `Showing the first ${bytes(SHOWN_BYTES)}.`),
    facts('dl.facts', [['Written', `${written} UTC`], ['Expires', expires ? `${expires} UTC` : 'never'], ['Clock', clock]]),
    el('footer', {}, action('.plain', () => saveFile(value), 'Save as file'),
      // Saving the text would replace a counter, set or map with a plain value.
      (!type || total > 1) && mayEdit(app, keys.bucket) && action('', edit, total > 1 ? 'Merge from this' : 'Edit')));
}

function saveFile(value) {
  const address = URL.createObjectURL(new Blob([value]));
  el('a', { href: address, download: textOf(decodeKey(keys.key)) ?? keys.key }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}

/** The key's values, or null if they can't be read. That does not fail the write that they are read for. */
const currentValues = (scope, key) => readKey(scope, key).then(({ siblings }) => siblings, () => null);

const isAmong = (siblings, { clock, written, bytes: value }) =>
  siblings.some((one) => one.clock === clock && one.written === written && isSameBytes(one.bytes, value));

/** What a delete of the values `shown` did, judged by the key's values just before and after it. */
function deleteOutcome(shown, before, after) {
  if (after === null) {
    return ['warning', 'The delete was accepted, but the key could not be read again to see what is left.'];
  }
  if (after.length === 0) {
    return before?.length === 0 ? ['warning', 'The key was already deleted or had expired.'] : ['ok', 'Deleted.'];
  }
  if (after.some((one) => isAmong(shown, one) && (!one.type || after.length === 1))) {
    return ['warning', 'The delete was accepted, but a read still returns a value that was shown. Press Reload to check again.'];
  }
  // A changed counter, set or map can still contain what was shown.
  const typed = after.find((one) => one.type);
  if (typed) {
    const now = typed.type === 'counter' ? `The counter is now ${textOf(typed.bytes)}` : `It still holds a ${typed.type}`;
    return ['warning', `The key was not deleted, because it has changed since you read it. ${now}.`];
  }
  const left = several(after.length, 'newer value');
  return before?.some((one) => isAmong(shown, one))
    ? ['warning', `Deleted the values shown. The key still has ${left}.`]
    : ['warning', `The key was not deleted, because it has changed since you read it. It has ${left}.`];
}

/** What a put of `value` did, judged by the number of siblings that it reported and by the key's values after it. */
function storeOutcome(value, total, after) {
  if (after === null) {
    return ['warning', 'Stored, but the key could not be read again.'];
  }
  if (!after.some((one) => isSameBytes(one.bytes, value))) {
    return ['warning', `Stored, but a read of the key now returns ${after.length === 0 ? 'no' : 'another'} value.`];
  }
  if (after.length > 1) {
    return ['warning', `Stored. The key now has ${after.length} siblings because of concurrent writes.`];
  }
  return total > 1 ? ['warning', 'Stored. This replaced a value that was written after you read the key.'] : ['ok', 'Stored.'];
}

const isConflict = (problem) => problem.code === 'conflict' && !problem.maybeApplied;

function remove(key, siblings, context) {
  const { bucket, group, found } = keys;
  const [{ type, bytes: value }] = siblings;
  const what = siblings.length > 1 ? `its ${siblings.length} siblings` : `its ${type ?? `value of ${bytes(value.length)}`}`;
  ask({
    title: 'Delete this key?',
    content: [
      el('p', {}, el('b.text', {}, nameOf(key)), ' in ', keys.group && [groupName(keys.group), ' of '], `${keys.bucket}, with ${what}.`),
      el('p.quiet', {}, type ? `If the ${type} has changed since you read it, all or part of it is kept.` : 'Values written since you read the key are kept.'),
    ],
    confirm: 'Delete',
    kind: 'danger',
    run: async () => {
      const before = await currentValues({ bucket, group }, key);
      try {
        await deleteKey({ bucket, group }, key, context);
      } catch (problem) {
        if (!isConflict(problem)) {
          throw problem;
        }
        // A strong bucket also refuses to delete a key that is already gone.
        if (before?.length !== 0) {
          throw new Problem({ detail: 'The key has changed since you read it, so nothing was deleted. Press Cancel, then Reload to see its value' });
        }
      }
      notify(...deleteOutcome(siblings, before, await currentValues({ bucket, group }, key)));
      // The browser's Back button works while a dialog is open.
      if (keys.found !== found) {
        return;
      }
      if (!hasChanges(keys.editor)) {
        keys.editor = null;
      }
      loadKey();
      loadList();
    },
  });
}

function replaceEditor(sibling) {
  confirmDiscard(keys.editor, () => {
    keys.editor = newEditor(sibling);
    drawNow();
    element('value')?.focus();
  });
}

function closeEditor() {
  keys.editor = null;
  draw();
}

/** Replaces the values that are on the screen, with the context of their read. */
async function save(value, expiry) {
  const { bucket, group, editor, found: { data: { siblings, context } } } = keys;
  const key = decodeKey(keys.key);
  if (siblings.length === 1 && siblings[0].type) {
    throw new Problem({ detail: `The key now holds a ${siblings[0].type}, so nothing was stored. Delete it first` });
  }
  try {
    await protectRanking({ bucket, group }, key, value);
    const total = await putKey({ bucket, group }, key, value, { context, expiry });
    notify(...storeOutcome(value, total, await currentValues({ bucket, group }, key)));
  } catch (problem) {
    askForToken(problem);
    throw isConflict(problem)
      ? new Problem({ detail: 'The key has changed since you read it, so nothing was stored. Press Reload to see its value, and store again' })
      : problem;
  }
  // The user may have gone on to another key.
  if (keys.editor === editor) {
    keys.editor = null;
    loadKey();
    loadList();
  }
}

// From here on the page lives.

// A link to the current address resets the entry's state without a change of the hash.
addEventListener('popstate', markEntry);
// The browser may restore a whole page that was left before another user signed in.
addEventListener('pageshow', ({ persisted }) => {
  if (persisted && lastUser !== session.user) {
    lastUser = session.user;
    forgetAnswers();
    forgetUser();
    drawNow();
    location.reload();
  }
});
addEventListener('hashchange', ({ oldURL }) => {
  enterEntry();
  const newURL = location.href;
  if (hasChanges(keys.editor) && !isAtOpenKey()) {
    // A change of the hash can't be canceled. Replacing its entry would break the Back button.
    history.pushState({ user: lastUser }, '', oldURL);
    confirmDiscard(keys.editor, () => {
      keys.editor = null;
      location.assign(newURL);
    });
    draw();
    return;
  }
  app.local = {};
  openKeys();
  tick();
  drawNow();
  scrollTo(0, 0);
});
addEventListener('beforeunload', (event) => {
  if (hasChanges(keys.editor)) {
    event.preventDefault();
  }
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
enterEntry();
forgetKeys();
openKeys();
tick();
setInterval(tick, 250);
