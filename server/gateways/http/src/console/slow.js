/** The Slow requests view: what `quorate slow` lists. */

/** @import { Column, Slow, SlowRequest, View } from './types.js' */

import { isOperator } from './access.js';
import { count, dateTime, el, latency, prose, several } from './charts.js';
import { nameCell } from './names.js';
import { card, note, part, table } from './views.js';

/** @type {Column<SlowRequest>[]} */
const COLUMNS = [
  ['Key', nameCell, 'name'],
  ['Operation', (one) => [one.operation, el('small', {}, outcome(one))]],
  ['Took', (one) => latency(one.took_ms / 1_000), 'number'],
  ['Cause', (one) => [one.says, el('small', {}, timing(one))], 'full'],
  ['Client', (one) => (one.address ? [one.client, el('small', {}, one.address)] : 'the node itself'), 'full'],
  ['User', (one) => one.user || '–'],
  ['Ended', (one) => [dateTime(one.at_ms), el('small', {}, `on ${one.node}`)]],
];

/** @type {View} */
export const slow = {
  title: 'Slow requests',
  needs: ['slow'],
  isAllowed: isOperator,
  draw: (app) => part(app.feeds.slow, draw),
};

/** @param {Slow} report */
function draw({ requests, omitted, nodes }) {
  const missing = nodes.filter((one) => one.error).map((one) => one.node);
  const threshold = Math.max(0, ...nodes.map((one) => one.threshold_ms ?? 0));
  const help =
    threshold > 0
      ? `Requests that took longer than ${count(threshold)} ms (\`log.slow_ms\`), newest first.`
      : 'The nodes record no slow requests, because `log.slow_ms` is 0.';
  const rows = requests.map((one, at) => ({ ...one, name: String(at) }));
  return [
    missing.length > 0 && note('warning', `No requests from ${missing.join(', ')}.`),
    card(
      'Slow requests',
      {},
      el('p.quiet', {}, prose(help)),
      rows.length > 0 ? table('Slow requests', COLUMNS, rows) : el('p.quiet', {}, 'There were none recently.'),
      omitted > 0 && el('p.quiet', {}, `${several(omitted, 'older request')} not shown.`),
    ),
  ];
}

/** @param {SlowRequest} request */
function outcome(request) {
  const isBatch = 'key' in request || 'key_base64' in request;
  const size = isBatch ? `batch of ${count(request.items)}` : several(request.items, 'item');
  return request.items > 1 ? `${request.outcome}, ${size}` : request.outcome;
}

/** @param {SlowRequest} request */
function timing({ timing: { queue_ms: queued, replicas } }) {
  const late = replicas.filter((one) => one.answered_ms !== null);
  return [
    ...(queued > 0 ? [`queued for ${count(queued)} ms`] : []),
    ...late.map((one) => `${one.node} answered in ${count(one.answered_ms)} ms`),
  ].join('; ');
}
