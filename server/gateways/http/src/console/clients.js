/** The clients of the Load view, busiest first. A client has connections to many nodes, and one row for all of them. */

/** @import { Client, Column, NodeClients } from './types.js' */

import { bytes, count, duration, el, perSecond, several } from './charts.js';
import { card, table } from './views.js';

/** @typedef {ReturnType<typeof emptyRow>} Row */

/** @type {Column<Row>[]} */
const COLUMNS = [
  ['Client', (row) => [el('b', {}, row.title || 'unnamed'), el('small', {}, `from ${row.host}`)], 'name'],
  ['User', (row) => row.user || '–'],
  ['TLS', (row) => (row.tls ? 'yes' : 'no')],
  ['Rate', (row) => (row.hasRates ? perSecond(row.rate) : '–'), 'number'],
  ['Throughput', (row) => (row.hasRates ? `${bytes(Math.round(row.byteRate))}/s` : '–'), 'number'],
  [
    'Connections',
    (row) => (row.connections > 0 ? `${count(row.connections)} to ${several(row.nodes.size, 'node')}` : 'closed'),
    'number',
  ],
  ['Longest', (row) => (row.connections > 0 ? duration(row.seconds) : '–'), 'number'],
  ['Operations', (row) => (row.connections > 0 ? count(row.operations) : '–'), 'number'],
];

/** @param {NodeClients[]} nodes */
export function clientsCard(nodes) {
  const rows = summarize(nodes);
  const content = rows.length > 0 ? table('Clients', COLUMNS, rows) : el('p.quiet', {}, 'No clients are connected.');
  return card('Clients, over the last ten seconds', {}, content);
}

/** @param {NodeClients[]} nodes */
function summarize(nodes) {
  /** @type {Map<string, Row>} */
  const rows = new Map();
  /** @type {(client: Client, host: string) => Row} */
  const addRates = (client, host) => {
    const first = emptyRow(client, host);
    const row = rows.get(first.name) ?? first;
    rows.set(row.name, row);
    row.hasRates ||= client.operations_per_second !== null;
    row.rate += client.operations_per_second ?? 0;
    row.byteRate += client.bytes_per_second ?? 0;
    return row;
  };
  for (const { node, clients = [], closed = [] } of nodes) {
    for (const client of clients) {
      const row = addRates(client, client.address.slice(0, client.address.lastIndexOf(':')));
      row.nodes.add(node);
      row.connections += 1;
      row.seconds = Math.max(row.seconds, client.seconds);
      row.operations += client.operations;
    }
    for (const client of closed) {
      addRates(client, client.host);
    }
  }
  return [...rows.values()].sort((one, other) => other.rate - one.rate || other.operations - one.operations);
}

/**
 * @param {Client} client
 * @param {string} host
 */
function emptyRow({ client, agent, user, tls }, host) {
  const title = agent ? `${client} (${agent})` : client;
  const sums = { hasRates: false, rate: 0, byteRate: 0, connections: 0, seconds: 0, operations: 0 };
  return { name: JSON.stringify([title, user, host, tls]), title, user, host, tls, nodes: new Set(), ...sums };
}
