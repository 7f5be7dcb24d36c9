/** The Regions view: the regions, the replication lag in each direction, and any change in progress. */

/** @import { Column, Region, RegionLink, Regions, View } from './types.js' */

import { isOperator } from './access.js';
import { bytes, count, duration, el, several } from './charts.js';
import { banner } from './forms.js';
import { badge, card, note, part, table } from './views.js';

/**
 * One direction between two regions. The sender reports its queue and the receiver its last sync, if they are reachable.
 * @typedef {{ name: string, sender: RegionLink | undefined, syncAgeMs: number }} Direction
 */

/** The thresholds of the Prometheus alerts. */
const LAG_MS_MAX = 60_000;
const SYNC_AGE_MS_MAX = 3_600_000;

/** @type {Record<string, string>} */
const PHASES = {
  preparing: 'preparing to become the primary',
  promoting: 'becoming the primary',
  recovering: 'taking over from the lost primary',
};

const LEGEND =
  'Lag is the age of the oldest queued write. Dirty partitions have writes that missed the queue and must be synced. Every write acknowledged at quorum before the last sync has arrived.';

/** @param {number} ms */
const time = (ms) => (ms < 1_000 ? `${ms} ms` : duration(ms / 1_000));

/** @param {Direction} direction */
const isBehind = ({ sender, syncAgeMs }) => (sender?.queue_age_ms ?? 0) > LAG_MS_MAX || syncAgeMs > SYNC_AGE_MS_MAX;

/** @type {Column<Direction>[]} */
const LINK_COLUMNS = [
  ['Direction', ({ name }) => el('b', {}, name), 'name'],
  ['Link', linkBadge],
  ['Round trip', ({ sender }) => (sender?.up ? time(sender.round_trip_ms) : '–'), 'number'],
  ['Lag', ({ sender }) => (sender ? time(sender.queue_age_ms) : '–'), 'number'],
  ['Queued', ({ sender }) => (sender ? bytes(sender.queued_bytes) : '–'), 'number'],
  ['Dirty partitions', ({ sender }) => (sender ? count(sender.dirty_partitions) : '–'), 'number'],
  ['Last sync', ({ syncAgeMs }) => (syncAgeMs ? `${time(syncAgeMs)} ago` : '–'), 'number'],
];

/** @type {View} */
export const regions = {
  title: 'Regions',
  needs: ['regions'],
  isAllowed: isOperator,
  draw: (app) => part(app.feeds.regions, draw),
};

/** @param {Regions} report */
function draw(report) {
  if (!report.this_region) {
    return report.term > 0
      ? banner(['warning', 'This region was removed'], 'It refuses clients, and you can stop its nodes')
      : banner(['pending', 'No regions'], 'To replicate to a cluster at another site, run `quorate region add`');
  }
  const links = directions(report.regions);
  const errors = links.map(({ name, sender }) => sender?.error && note('warning', `${name}: ${sender.error}`));
  return [
    state(report, links),
    card('Regions', {}, table('Regions', regionColumns(report), report.regions)),
    links.length > 0 &&
      card('Replication', {}, el('p.quiet', {}, LEGEND), table('Replication', LINK_COLUMNS, links), errors),
  ];
}

/** @type {(all: Region[]) => Direction[]} */
function directions(all) {
  /** @type {(from: Region, to: Region) => RegionLink | undefined} */
  const link = (from, to) => from.links.find(({ region }) => region === to.name);
  return all.flatMap((from) =>
    all
      .filter((to) => to !== from)
      .map((to) => ({
        name: `${from.name} → ${to.name}`,
        sender: link(from, to),
        syncAgeMs: to.state === 'joining' ? 0 : (link(to, from)?.sync_age_ms ?? 0),
      })),
  );
}

/** @type {(report: Regions, links: Direction[]) => HTMLElement} */
function state({ change, primary, regions: all }, links) {
  if (change) {
    return banner(
      ['moving', `${change.region} is ${PHASES[change.phase] ?? change.phase}`],
      `${change.percent} % done${change.waiting_for ? `: ${change.waiting_for}` : ''}`,
    );
  }
  if (links.some(({ sender }) => !sender?.up)) {
    return banner(
      ['warning', 'Some regions are disconnected'],
      `They catch up when the link returns. Until then, writes at \`each_quorum\` fail, and strong keys work only where ${primary} is reachable`,
    );
  }
  if (all.some((one) => one.nodes_down.length > 0)) {
    return banner(['warning', 'Some nodes are down'], 'Run `quorate status` in their region');
  }
  return links.some(isBehind)
    ? banner(['warning', 'Replication is behind'], 'Check the bandwidth between the regions and the receiver’s load')
    : banner(['ok', `${several(all.length, 'region')} connected`], `Strong keys are decided in ${primary}`);
}

/** @type {(report: Regions) => Column<Region>[]} */
function regionColumns({ this_region: here, primary }) {
  return [
    ['Region', ({ name }) => [el('b', {}, name), name === here && el('small', {}, 'this region')], 'name'],
    ['Role', ({ name }) => (name === primary ? 'primary' : 'secondary')],
    ['State', regionBadge],
    ['Nodes up', (one) => (one.error ? '–' : `${one.nodes_up} of ${one.nodes_up + one.nodes_down.length}`), 'number'],
    ['Records', (one) => (one.error ? '–' : count(one.records)), 'number'],
    ['Endpoints', ({ endpoints }) => endpoints.join(', ') || '–', 'full'],
  ];
}

/** @param {Region} region */
function regionBadge({ error, state }) {
  return error ? badge('danger', 'unreachable') : badge(state === 'active' ? 'ok' : 'moving', state);
}

/** @param {Direction} direction */
function linkBadge(direction) {
  if (!direction.sender?.up) {
    return direction.sender ? badge('danger', 'down') : badge('pending', 'unknown');
  }
  return isBehind(direction) ? badge('warning', 'behind') : badge('ok', 'up');
}
