/** The Backups view: the backups that the cluster has recorded. It can't start one, as nodes hold no storage credentials. */

/** @import { Backup, Backups, Column, View } from './types.js' */

import { isOperator } from './access.js';
import { bytes, count, dateTime, duration, el, prose, several } from './charts.js';
import { banner } from './forms.js';
import { card, part, table } from './views.js';

/** The threshold of the Prometheus alert on the age of the last backup. */
const STALE_SECONDS = 36 * 3_600;

/** @type {Column<Backup>[]} */
const COLUMNS = [
  ['Backup', ({ id, location }) => [el('b', {}, id), el('small', {}, location)], 'name'],
  ['Started', (one) => dateTime(one.started_ms), 'full'],
  ['Kind', (one) => (one.incremental ? 'incremental' : 'full')],
  ['Encrypted', (one) => (one.encrypted ? 'yes' : 'no')],
  ['Duration', (one) => duration(Math.ceil((one.finished_ms - one.started_ms) / 1_000)), 'number'],
  ['Records', (one) => count(one.records), 'number'],
  ['Written', (one) => bytes(one.bytes_written), 'number'],
  ['Total size', (one) => bytes(one.bytes_total), 'number'],
];

/** @type {View} */
export const backups = {
  title: 'Backups',
  needs: ['backups'],
  isAllowed: isOperator,
  draw: (app) => part(app.feeds.backups, draw),
};

/** @param {Backups} history */
function draw(history) {
  const help = 'Some of these may have been pruned since. `quorate backup list LOCATION` shows what the storage holds.';
  return [
    state(history),
    history.backups.length > 0 &&
      card('Recent backups', {}, el('p.quiet', {}, prose(help)), table('Recent backups', COLUMNS, history.backups)),
  ];
}

/** @param {Backups} history */
function state({ restoring, backups: [last] }) {
  if (restoring) {
    return banner(
      ['moving', 'Restore in progress'],
      `The cluster refuses clients until backup ${restoring} is restored. If \`quorate backup restore\` was interrupted, run it again`,
    );
  }
  if (!last) {
    return banner(
      ['warning', 'No backups'],
      'Run `quorate backup create LOCATION` from a timer or a CronJob. Nodes hold no storage credentials, so the console can’t start a backup',
    );
  }
  // From its start, because later writes may be missing from it.
  const age = (Date.now() - last.started_ms) / 1_000;
  return banner(
    [age > STALE_SECONDS ? 'warning' : 'ok', `Last backup ${duration(age)} ago`],
    `It started on ${dateTime(last.started_ms)} and holds ${several(last.records, 'record')}`,
  );
}
