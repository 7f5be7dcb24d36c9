/** Dialogs, fields and other controls that the views share. */

/** @import { App, Feed, Values } from './types.js' */

import { Problem } from './api.js';
import { action, count, el, entry, icon, prose } from './charts.js';
import { ask, sentence } from './views.js';

/** The attributes of a field for the name of a bucket or user. */
export const NAME = {
  required: true,
  pattern: '\\s*[A-Za-z0-9._\\-]{1,64}\\s*',
  title: '1 to 64 characters from A-Z a-z 0-9 . _ -',
};

/** Views are redrawn with every answer, which is slow with thousands of rows. */
const ROWS_MAX = 200;

/**
 * Opens a dialog that stays open with the error if `run` fails. With `typed`, that text must be entered first.
 * @param {{ title: string, content: unknown, confirm: string, kind?: string, typed?: string | undefined }} options
 * @param {(values: Values) => Promise<unknown>} run
 */
export function dialog(options, run) {
  /** @param {HTMLFormElement} form */
  const submit = (form) => {
    const data = new FormData(form);
    return run((name) => String(data.get(name) ?? '').trim());
  };
  ask({ typed: undefined, ...options, run: submit });
}

/**
 * @param {string} label
 * @param {Record<string, unknown>} attributes
 * @param {string} [help]
 * @returns {HTMLElement}
 */
export const field = (label, attributes, help) =>
  el('label.field', {}, label, entry(attributes), help && el('small', {}, help));

/**
 * @param {string} label
 * @param {{ name: string, value: string, onchange?: (event: { target: HTMLSelectElement }) => void }} attributes
 * @param {Record<string, string>} options Titles by value.
 * @returns {HTMLElement}
 */
export function choice(label, { value: chosen, ...attributes }, options) {
  const items = Object.entries(options).map(([value, title]) =>
    el('option', { value, selected: value === chosen }, title),
  );
  return el('label.field', {}, label, el('select', attributes, items));
}

/**
 * A button in a table row. Screen readers also hear which row it belongs to.
 * @param {string} title
 * @param {string} row
 * @param {() => void} onclick
 */
export const rowAction = (title, row, onclick) =>
  action('.small', onclick, `${title}…`, { 'aria-label': `${title}: ${row}` });

/**
 * The state of a view's subject, at its top.
 * @param {readonly [kind: string, title: string]} state
 * @param {string} message
 * @param {unknown[]} buttons
 */
export function banner([kind, title], message, ...buttons) {
  return el(
    `section.state.${kind}`,
    {},
    el('div.sign', {}, icon(kind)),
    el('div', {}, el('h2', {}, title), el('p.says', {}, prose(sentence(message)))),
    buttons.some(Boolean) && el('div.buttons', {}, buttons),
  );
}

/**
 * The rows whose names contain the filter's text, the filter's field, and a note if rows are left out.
 * @template {{ name: string }} Row
 * @param {App} app
 * @param {Row[]} all
 */
export function filtered(app, all) {
  /** @param {{ target: HTMLInputElement }} event */
  const oninput = ({ target }) => {
    app.local.filter = target.value.trim().toLowerCase();
    app.draw();
  };
  const rows = all.filter(({ name }) => name.toLowerCase().includes(app.local.filter ?? '')).slice(0, ROWS_MAX);
  return {
    rows,
    filter: entry({
      type: 'search',
      'aria-label': 'Filter',
      placeholder: 'Filter by name',
      value: app.local.filter,
      oninput,
    }),
    omitted:
      rows.length < all.length &&
      el('p.quiet', {}, `Showing ${count(rows.length)} of ${count(all.length)}. Change the filter to see others.`),
  };
}

/**
 * Makes a request that is too expensive to poll. The previous answer stays visible meanwhile.
 * @template T
 * @param {App} app
 * @param {Feed<T> | undefined} previous
 * @param {() => Promise<T>} run
 * @returns {Feed<T>}
 */
export function fetchOnce(app, previous, run) {
  const feed = { data: undefined, at: 0, ...previous, problem: null, isBusy: true };
  run()
    .then((data) => ({ data, at: Date.now() }))
    // With a code, a timeout is shown in the view. Only polled feeds are reported at the top of the page.
    .catch((error) => ({ problem: new Problem({ detail: error.message, code: error.code || 'unavailable' }) }))
    .then((result) => {
      Object.assign(feed, result, { isBusy: false });
      app.draw();
    });
  app.draw();
  return feed;
}

/**
 * A name as a segment of a URL path.
 * @param {string} name
 */
export function segment(name) {
  if (name === '.' || name === '..') {
    throw new Problem({ detail: `Browsers can't put the name “${name}” in a URL. Use the command line` });
  }
  return encodeURIComponent(name);
}

/**
 * A quantity in the largest unit that divides it, so that saving a form unchanged rounds nothing.
 * @param {number} value
 * @param {Record<string, number>} units Largest first.
 */
export function exact(value, units) {
  const [unit, size] = Object.entries(units).find(([, size]) => value % size === 0) ?? ['', 1];
  return `${value / size}${unit}`;
}
