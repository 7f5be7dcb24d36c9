/** The Disk view: what `quorate disk` shows. */

/** @import { App, BucketDisk, Column, Disk, DiskKind, NodeDisk, View } from './types.js' */

import { isOperator } from './access.js';
import { bytes, count, duration, el } from './charts.js';
import { filtered } from './forms.js';
import { nameCell } from './names.js';
import { byName, card, note, part, table } from './views.js';

/** @type {(title: string, kind: DiskKind) => Column<Partial<Record<`${DiskKind}_bytes`, number>>>} */
const size = (title, kind) => [
  title,
  (one) => (one[`${kind}_bytes`] === undefined ? '–' : bytes(one[`${kind}_bytes`])),
  'number',
];

/** @type {Column<NodeDisk>[]} */
const NODE_COLUMNS = [
  ['Node', ({ node, error }) => [el('b', {}, node), error && el('small', {}, error)], 'name'],
  size('Total', 'total'),
  size('Data', 'data'),
  size('Tombstones', 'tombstones'),
  size('Indexes', 'indexes'),
  size('Logs', 'logs'),
  size('Hints', 'hints'),
  size('Journals', 'journals'),
  size('Ballast', 'ballast'),
  size('Unused', 'unused'),
  size('Disk free', 'disk_free'),
  ['Disk wait', ({ disk_wait_ms: wait }) => (wait === undefined ? '–' : `${count(wait)} ms`), 'number'],
];

/** @type {Column<BucketDisk>[]} */
const BUCKET_COLUMNS = [
  ['Bucket', nameCell, 'name'],
  size('Total', 'total'),
  size('Data', 'data'),
  size('Tombstones', 'tombstones'),
  size('Log', 'logs'),
  ['Feed', ({ feed_ms: retention }) => (retention > 0 ? duration(retention / 1_000) : '–')],
];

/** @type {View} */
export const disk = {
  title: 'Disk',
  needs: ['disk'],
  isAllowed: isOperator,
  draw: (app) => part(app.feeds.disk, (/** @type {Disk} */ data) => draw(app, data)),
};

/**
 * @param {App} app
 * @param {Disk} report
 */
function draw(app, { nodes, buckets }) {
  const named = buckets.map((one) => ({ ...one, name: one.bucket }));
  const { rows, filter, omitted } = filtered(app, named);
  const silent = nodes.filter((one) => one.error).map((one) => one.node);
  const scope = silent.length > 0 ? `without the replicas on ${silent.join(', ')}` : 'with all replicas';
  return [
    silent.length > 0 && note('warning', `No answer from ${silent.join(', ')}. The sizes cover only the other nodes.`),
    card(
      'By node',
      {},
      el(
        'p.quiet',
        {},
        'Logs are those of change feeds. The ballast is space reserved for deletes on a full disk. ',
        'Unused space is inside the files: free pages and reserves.',
      ),
      table('Disk use by node', NODE_COLUMNS, byName(nodes)),
    ),
    card(
      'By bucket',
      { aside: filter },
      el('p.quiet', {}, `Largest first, ${scope}.`),
      rows.length > 0 && table('Disk use by bucket', BUCKET_COLUMNS, rows),
      omitted,
    ),
  ];
}
