/** A bucket's secondary indexes in the Keys view, and their queries. The node parses the values that are typed. */

/** @import { App, Column, Feed, Index, IndexPanel, IndexQuery, KeyPage, Listed } from './types.js' */

import { Problem, bytesOf, countIndex, encodeKey, listIndexes, queryIndex } from './api.js';
import { action, el, percent, several } from './charts.js';
import { choice, fetchOnce, field, rowAction } from './forms.js';
import { badge, card, part, table } from './views.js';

/** As many as in a list of keys. */
const PAGE = 100;

/** Listing indexes asks every node, so it is repeated only during a build or after a failure. */
const POLL_MS = 1_500;

/** Rights that are missing, or a cluster version without indexes. Asking again changes neither. */
const REFUSALS = ['unauthenticated', 'forbidden', 'unsupported', 'invalid_request'];

const DIRECTIONS = { forward: 'Lowest first', reverse: 'Highest first' };

/**
 * @param {App} app
 * @param {string} bucket
 * @returns {IndexPanel}
 */
export function openIndexes(app, bucket) {
  return { bucket, list: fetchOnce(app, undefined, () => listIndexes({ bucket })), listedAt: Date.now() };
}

/**
 * @param {App} app
 * @param {IndexPanel} panel
 */
export function refreshIndexes(app, panel) {
  panel.list = fetchOnce(app, panel.list, () => listIndexes({ bucket: panel.bucket }));
  panel.listedAt = Date.now();
}

/**
 * Draws nothing for a bucket without indexes.
 * @param {App} app
 * @param {IndexPanel} panel
 * @param {string} group The open group's percent-encoded name, or empty.
 */
export function drawIndexes(app, panel, group) {
  const { data: indexes = [], problem, isBusy } = panel.list;
  const hasFailed = problem instanceof Problem && !REFUSALS.includes(problem.code);
  const isUnsettled = problem ? hasFailed : indexes.some((index) => !index.ready);
  if (isUnsettled && !isBusy && Date.now() - panel.listedAt > POLL_MS) {
    refreshIndexes(app, panel);
  }
  const chosen = indexes.find((index) => index.name === panel.chosen);
  return (
    (indexes.length > 0 || hasFailed) &&
    card(
      'Indexes',
      { class: 'card indexes', 'data-key': `indexes ${panel.bucket}` },
      hasFailed && el('p.quiet', {}, 'The indexes could not be listed. Trying again…'),
      indexes.length > 0 && table('Indexes', columns(app, panel), indexes),
      chosen && drawForm(app, panel, chosen, group),
    )
  );
}

/**
 * The results of the last query, which take the place of the list of keys.
 * @param {App} app
 * @param {IndexPanel} panel
 * @param {(key: Listed) => unknown} drawKey
 */
export function drawResults(app, panel, drawKey) {
  if (!panel.results) {
    return null;
  }
  const { query, pages } = panel.results;
  return [
    el(
      'header',
      {},
      el('h2', {}, `Results of ${query.index}`),
      action('.small', () => choose(app, panel, undefined), 'Close'),
    ),
    part(pages, (/** @type {KeyPage} */ { keys, next }) => [
      el('ul', {}, keys.map(drawKey)),
      next &&
        action('', () => list(app, panel, query, pages), pages.isBusy ? 'Loading…' : `Next ${PAGE}`, {
          disabled: pages.isBusy,
        }),
      el('small.quiet', {}, `${several(keys.length, 'result')}${next ? ' so far' : ''}`),
    ]),
  ];
}

/** @type {(app: App, panel: IndexPanel) => Column<Index>[]} */
const columns = (app, panel) => [
  ['Index', ({ name }) => el('b', {}, name), 'name'],
  ['Fields', ({ fields }) => el('span.text', {}, fields.join(', '))],
  ['Covers', ({ grouped }) => (grouped ? 'Each group' : 'The bucket')],
  ['State', (one) => (one.ready ? badge('ok', 'Ready') : badge('moving', `Building, ${percent(one.progress)}`))],
  [
    'Actions',
    ({ name, ready }) =>
      ready
        ? el(
            'div.buttons',
            {},
            rowAction('Query', name, () => choose(app, panel, name)),
          )
        : '–',
    'actions',
  ],
];

/** @type {(app: App, panel: IndexPanel, chosen: string | undefined) => void} */
function choose(app, panel, chosen) {
  Object.assign(panel, { chosen, results: undefined, count: undefined });
  app.draw();
}

/** @param {number} count */
const matches = (count) => several(count, 'match', 'matches');

/** @type {(app: App, panel: IndexPanel, index: Index, group: string) => HTMLElement} */
function drawForm(app, panel, index, group) {
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const data = new FormData(event.target, event.submitter);
    const query = queryOf(data, panel.bucket, index, group);
    if (data.has('count')) {
      panel.count = fetchOnce(app, undefined, () => countIndex(query));
    } else {
      list(app, panel, query, undefined);
    }
  };
  /** @param {{ currentTarget: HTMLFormElement }} event */
  const oninput = ({ currentTarget: form }) => {
    requireLeadingValues(form);
    panel.count = undefined;
    app.draw();
  };
  return el(
    'form.query',
    { onsubmit, oninput, 'aria-label': `Query of ${index.name}`, 'data-key': index.name },
    el('h3', {}, `Query of ${index.name}`),
    el(
      'fieldset',
      {},
      index.grouped && field('Group', { name: 'group', required: !group, placeholder: group ? 'the open group' : '' }),
      index.fields.map((name) => field(`${name} equals`, { name: 'equal', placeholder: 'any' })),
      field('From', { name: 'start', placeholder: 'included' }),
      field('Below', { name: 'end', placeholder: 'not included' }),
      choice('Order', { name: 'direction', value: 'forward' }, DIRECTIONS),
    ),
    el(
      'p.quiet',
      {},
      'From and Below bound the first field without a value. 10, true and null are read as JSON; write "10" for text.',
    ),
    el(
      'div.buttons',
      {},
      el('button.primary', { type: 'submit' }, 'Find'),
      el('button', { type: 'submit', name: 'count', disabled: panel.count?.isBusy }, 'Count'),
      el('div', { role: 'status' }, panel.count && part(panel.count, matches)),
    ),
  );
}

/**
 * Only leading fields can be fixed, so an empty one before a filled one keeps the form from being sent.
 * @param {HTMLFormElement} form
 */
function requireLeadingValues(form) {
  const inputs = [...form.querySelectorAll('input')].filter(({ name }) => name === 'equal');
  const last = inputs.findLastIndex(({ value }) => value !== '');
  for (const [at, input] of inputs.entries()) {
    input.setCustomValidity(at < last && input.value === '' ? 'Enter a value here, or clear the later fields.' : '');
  }
}

/** @type {(data: FormData, bucket: string, index: Index, openGroup: string) => IndexQuery} */
function queryOf(data, bucket, index, openGroup) {
  /** @param {string} name */
  const filled = (name) => data.getAll(name).map(String).filter(Boolean);
  const [group] = filled('group');
  const within = group ? encodeKey(bytesOf(group)) : openGroup;
  return {
    scope: index.grouped ? { bucket, group: within } : { bucket },
    index: index.name,
    range: ['equal', 'start', 'end'].flatMap((name) => filled(name).map((value) => [name, value])),
    reverse: data.get('direction') === 'reverse',
  };
}

/**
 * Reads the first page of a query, or the one after `earlier`.
 * @param {App} app
 * @param {IndexPanel} panel
 * @param {IndexQuery} query
 * @param {Feed<KeyPage> | undefined} earlier
 */
function list(app, panel, query, earlier) {
  const { keys = [], next: after = null } = earlier?.data ?? {};
  const read = async () => {
    const page = await queryIndex(query, { after, limit: PAGE });
    return { keys: [...keys, ...page.keys], next: page.next };
  };
  panel.results = { query, pages: fetchOnce(app, earlier, read) };
}
