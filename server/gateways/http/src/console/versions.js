/** The Versions view: which release each node runs, and finalizing a rolling upgrade. */

/** @import { App, Column, Upgrade, View } from './types.js' */

import { isOperator } from './access.js';
import { send } from './api.js';
import { action, el } from './charts.js';
import { banner, dialog } from './forms.js';
import { badge, byName, card, note, notify, part, table } from './views.js';

const STATES = /** @type {const} */ ({
  complete: ['ok', 'No upgrade in progress'],
  mixed: ['moving', 'Upgrade in progress'],
  pending: ['pending', 'Not finalized'],
  finalizing: ['warning', 'Finalization incomplete'],
});

/** @type {Column<Upgrade['nodes'][number]>[]} */
const COLUMNS = [
  ['Node', ({ name }) => el('b', {}, name), 'name'],
  ['Release', ({ version }) => version ?? badge('danger', 'unreachable')],
  ['Commit', ({ commit }) => (commit ? el('code', {}, commit) : '–')],
  ['Supports version', ({ supported }) => supported ?? '–', 'number'],
  ['Prepared for', ({ prepared }) => prepared ?? '–', 'number'],
  ['Can roll back', ({ answers, can_go_back: can }) => (answers ? (can ? 'yes' : 'no') : '–')],
];

/** @type {View} */
export const versions = {
  title: 'Versions',
  needs: ['upgrade'],
  draw: (app) => part(app.feeds.upgrade, (/** @type {Upgrade} */ upgrade) => draw(app, upgrade)),
};

/** @type {(app: App, upgrade: Upgrade) => unknown} */
function draw(app, { state, says, nodes, newest_version: target }) {
  const canFinalize = isOperator(app) && (state === 'pending' || state === 'finalizing');
  const disabled = nodes.some((node) => !node.answers);
  return [
    banner(
      STATES[state],
      says.replace(/^./, (first) => first.toUpperCase()).replace(/; next: quorate upgrade finalize$/, ''),
      canFinalize && action('.primary', () => finalize(app, target), 'Finalize…', { disabled }),
    ),
    card('Nodes', {}, table('Versions by node', COLUMNS, byName(nodes))),
  ];
}

/** @type {(app: App, target: number) => void} */
function finalize(app, target) {
  const content = [
    el('p', {}, `This raises the cluster version to ${target} and enables the features of the new release.`),
    note('warning', 'Afterwards, nodes can’t roll back to the previous release.'),
  ];
  dialog({ title: 'Finalize the upgrade?', content, confirm: 'Finalize', kind: 'danger' }, async () => {
    const { cluster_version: version } = await send('POST', '/v1/upgrade/finalize', undefined);
    notify('ok', `The cluster version is ${version}.`);
    await app.refresh('upgrade', 'status');
  });
}
