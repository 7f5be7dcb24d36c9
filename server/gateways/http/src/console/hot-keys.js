/** The Hot keys view. Nodes count operations per key only on request, so it shows one measurement at a time. */

/** @import { App, Column, HotKey, HotKeys, View } from './types.js' */

import { isOperator } from './access.js';
import { send } from './api.js';
import { bar, clockTime, el, perSecond } from './charts.js';
import { fetchOnce } from './forms.js';
import { nameCell } from './names.js';
import { card, note, part, table } from './views.js';

const SECONDS = /** @type {const} */ ([2, 10, 30]);

/** @type {View} */
export const hotKeys = { title: 'Hot keys', needs: [], isAllowed: isOperator, draw };

/** @param {App} app */
function draw(app) {
  /** @param {unknown} seconds */
  const measure = (seconds) => {
    app.local.hotKeys = fetchOnce(app, app.local.hotKeys, () =>
      send('POST', '/v1/hot-keys', { duration: `${seconds}s` }),
    );
    return app.local.hotKeys;
  };
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const onsubmit = (event) => {
    event.preventDefault();
    measure(new FormData(event.target).get('seconds'));
  };
  const feed = app.local.hotKeys ?? measure(SECONDS[0]);
  const options = SECONDS.map((value) => el('option', { value }, `${value} seconds`));
  return [
    el(
      'div.toolbar',
      {},
      el(
        'p.quiet',
        {},
        feed.data
          ? `Measured across the cluster at ${clockTime(feed.at)}.`
          : 'The nodes count operations per key on request.',
      ),
      el(
        'form.inline',
        { onsubmit },
        el('select', { name: 'seconds', 'aria-label': 'Duration' }, options),
        el('button.primary', { type: 'submit', disabled: feed.isBusy }, feed.isBusy ? 'Measuring…' : 'Measure again'),
      ),
    ),
    part(feed, report),
  ];
}

/** @param {HotKeys} data */
function report({ seconds, keys, groups, buckets, missing }) {
  /** @type {(title: string, first: Column<HotKey>, rows: HotKey[]) => HTMLElement} */
  const ranking = (title, first, rows) => {
    const most = Math.max(...rows.map(({ reads, writes }) => reads + writes));
    /** @type {Column<HotKey>[]} */
    const columns = [
      first,
      ['Reads', ({ reads }) => perSecond(reads / seconds), 'number'],
      ['Writes', ({ writes }) => perSecond(writes / seconds), 'number'],
      ['Total', ({ reads, writes }) => [bar((reads + writes) / most), perSecond((reads + writes) / seconds)]],
    ];
    return card(
      title,
      {},
      rows.length > 0 ? table(title, columns, rows) : el('p.quiet', {}, 'There were no operations.'),
    );
  };
  return [
    missing.length > 0 && note('warning', `No counts from ${missing.join(', ')}.`),
    el(
      'div.charts.rankings',
      {},
      ranking('Busiest keys', ['Key', nameCell, 'name'], keys),
      groups.length > 0 && ranking('Busiest groups and rankings', ['Group', nameCell, 'name'], groups),
      ranking('Busiest buckets', ['Bucket', nameCell, 'name'], buckets),
    ),
  ];
}
