/** The Load view: charts of the whole cluster. The nodes keep the history, and the page only draws it. */

/** @import { App, Column, Latency, Load, NodeLoad, Point, Rate, View } from './types.js' */

import { isOperator } from './access.js';
import { action, clockTime, duration, el, latency, lineChart, perSecond } from './charts.js';
import { clientsCard } from './clients.js';
import { byName, card, note, part, table } from './views.js';

const WINDOWS = /** @type {const} */ ([
  ['load', '5 min'],
  ['loadQuarter', '15 min'],
  ['loadHour', '1 hour'],
]);

/** @param {App} app */
const chosen = (app) => app.local.window ?? 'load';

/** @type {View} */
export const load = {
  title: 'Load',
  needs: (app) => (isOperator(app) ? [chosen(app), 'clients'] : [chosen(app)]),
  draw: (app) => [
    toolbar(app),
    part(app.feeds[chosen(app)], (/** @type {Load} */ data) => [charts(app, data), nodesCard(data)]),
    isOperator(app) && part(app.feeds.clients, clientsCard),
  ],
};

/** @param {App} app */
function toolbar(app) {
  const buttons = WINDOWS.map(([feed, title]) => {
    const choose = () => {
      app.local.window = feed;
      app.draw();
    };
    return action('.small', choose, title, { 'aria-pressed': String(feed === chosen(app)) });
  });
  return el(
    'div.toolbar',
    {},
    el('h2', {}, 'Whole cluster'),
    el('div.modes', { role: 'group', 'aria-label': 'Time range' }, buttons),
  );
}

/**
 * @param {App} app
 * @param {Load} data
 */
function charts(app, { points, nodes, from_ms: from, to_ms: to, step_ms: step }) {
  const missing = nodes.filter((one) => one.error).map((one) => one.node);
  const [youngest] = nodes.toSorted((one, other) => (other.started_ms ?? 0) - (one.started_ms ?? 0));
  const started = youngest?.started_ms ?? 0;
  /** @param {number | null} time */
  const onpoint = (time) => {
    app.local.cursor = time;
    app.draw();
  };
  const shadedUntil = points.find((point) => point.at_ms >= started)?.at_ms ?? to;
  const common = {
    points,
    times: [from, to],
    shadedUntil: started > from ? shadedUntil : from,
    cursor: app.local.cursor ?? null,
    onpoint,
  };
  /** @type {(title: string, kinds: Rate[]) => HTMLElement} */
  const rates = (title, kinds) => {
    const lines = kinds.map((label) => ({ label, read: (/** @type {Point} */ point) => point[label] }));
    return lineChart({
      ...common,
      title,
      says: `averages over ${duration(step / 1_000)}`,
      lines,
      format: perSecond,
      least: 1,
    });
  };
  /** @type {(title: string, kind: Latency) => HTMLElement} */
  const latencies = (title, kind) => {
    const quantiles = /** @type {const} */ (['p50', 'p99']);
    const lines = quantiles.map((label) => ({ label, read: (/** @type {Point} */ point) => point[kind][label] }));
    return lineChart({ ...common, title, says: 'from arrival to reply', lines, format: latency, least: 0.001 });
  };
  return [
    missing.length > 0 &&
      note('warning', `No history from ${missing.join(', ')}. The charts show only the other nodes.`),
    el(
      'div.charts',
      {},
      rates('Operations', ['gets', 'puts', 'deletes', 'lists']),
      rates('Errors', ['failed', 'refused']),
      latencies('Read latency', 'read_seconds'),
      latencies('Write latency', 'write_seconds'),
    ),
    started > from &&
      el(
        'p.quiet',
        {},
        `The shaded period may be incomplete: ${youngest?.node} started at ${clockTime(started)}, and has no earlier history.`,
      ),
  ];
}

/** @param {Load} data */
function nodesCard({ nodes, step_ms: step }) {
  /** @type {(title: string, kind: Rate) => Column<NodeLoad>} */
  const rate = (title, kind) => [title, ({ latest }) => (latest ? perSecond(latest[kind]) : '–'), 'number'];
  /** @type {(title: string, kind: Latency) => Column<NodeLoad>} */
  const p99 = (title, kind) => [
    title,
    ({ latest }) => (latest?.[kind].p99 ? latency(latest[kind].p99) : '–'),
    'number',
  ];
  /** @type {Column<NodeLoad>[]} */
  const columns = [
    ['Node', ({ node, error }) => [el('b', {}, node), error && el('small', {}, error)], 'name'],
    rate('Gets', 'gets'),
    rate('Puts', 'puts'),
    rate('Deletes', 'deletes'),
    rate('Lists', 'lists'),
    rate('Failed', 'failed'),
    rate('Refused', 'refused'),
    p99('Read p99', 'read_seconds'),
    p99('Write p99', 'write_seconds'),
  ];
  return card(`By node, over the last ${duration(step / 1_000)}`, {}, table('Load by node', columns, byName(nodes)));
}
