/**
 * The views of the cluster: its state, its ring and changes of it, and repairs. Each one draws what the page knows at the moment, and
 * is drawn again with every answer. The keys have a module of their own.
 */

import { isOperator } from './access.js';
import { send } from './api.js';
import {
  action, bar, bytes, count, dateTime, duration, el, entry, facts, icon, latency, perSecond, percent, prose, ringDrawing,
  several, sparkline,
} from './charts.js';

// Parts that all views share.

/** A part of the page with its answer, or the node's sentence in its place: other parts go on. */
export function part(feed, draw) {
  const { data, problem } = feed;
  // That the node is silent is said once, above everything.
  const isOwn = problem !== null && !problem.isSilence;
  return [
    isOwn && note('warning', prose(problem.sentence)),
    data === undefined ? !isOwn && el('p.loading', {}, 'Loading…') : problem?.status !== 403 && draw(data),
  ];
}

export function note(kind, ...content) {
  return el(`div.note.${kind}`, {}, icon(kind === 'danger' ? 'danger' : kind), el('div', {}, content));
}

export function badge(kind, text) {
  return el(`span.badge.${kind}`, {}, icon(kind), text);
}

export function card(title, properties, ...content) {
  const { aside, ...rest } = properties;
  return el('section.card', rest, el('header', {}, el('h2', {}, title), aside), content);
}

/** In the order in which people look for names: n2 before n10. Answers come in the order in which the nodes joined. */
export const byName = (nodes) =>
  nodes.toSorted((one, other) => (one.name ?? one.node).localeCompare(other.name ?? other.node, 'en', { numeric: true }));

/** A table that becomes a list of cards on small screens, where each cell shows its column. */
export function table(label, columns, rows) {
  const cells = (row) => columns.map(([title, draw, kind = '']) => {
    const content = draw(row);
    return el(`td${kind && `.${kind}`}${content === '–' ? '.none' : ''}`, { 'data-label': title }, content);
  });
  return el('div.table', {},
    el('table', { 'aria-label': label },
      el('thead', {}, el('tr', {}, columns.map(([title, , kind = '']) => el(`th${kind && `.${kind}`}`, { scope: 'col' }, title)))),
      el('tbody', {}, rows.map((row) => el('tr', { 'data-key': row.name ?? row.node }, cells(row))))));
}

/** Tells what an action has done, or why not, without taking anybody's place on the page. */
export function notify(kind, text) {
  const close = action('.plain', () => message.remove(), '×', { 'aria-label': 'Dismiss' });
  const message = el(`div.toast.${kind}`, {}, icon(kind), el('p', {}, prose(text)), close);
  const toasts = document.getElementById('toasts');
  toasts.querySelectorAll('.ok').forEach((earlier) => earlier.remove());
  toasts.append(message);
  // What went wrong stays until it was read.
  if (kind === 'ok') {
    setTimeout(() => message.remove(), 6_000);
  }
}

/**
 * Asks before something is done, and stays open with the reason if it is refused. With `typed`, that text must be typed first. `run` gets
 * the form.
 */
export function ask({ title, content, confirm, kind = 'primary', typed, run }) {
  const submit = el(`button.${kind}`, { type: 'submit', disabled: typed !== undefined }, confirm);
  const refusal = el('div', { role: 'alert' });
  const guard = typed !== undefined && el('label.field', {}, `Type ${typed} to confirm`, el('input', {
    name: 'typed',
    autocomplete: 'off',
    oninput: (event) => {
      submit.disabled = event.target.value.trim() !== typed;
    },
  }));
  const cancel = action('', () => dialog.close(), 'Cancel');
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    refusal.replaceChildren();
    try {
      await run(event.target);
      dialog.close();
    } catch (problem) {
      refusal.replaceChildren(note('danger', prose(problem.sentence ?? String(problem))));
      submit.disabled = false;
    }
  };
  const form = el('form', { onsubmit }, el('h2', {}, title), content, guard, refusal, el('footer', {}, cancel, submit));
  const dialog = el('dialog', { 'aria-label': title, onclose: () => dialog.remove() }, form);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

// Overview.

export const STATES = {
  ok: { word: 'OK', kind: 'ok' },
  'at-risk': { word: 'At risk', kind: 'warning' },
  outage: { word: 'Outage', kind: 'danger' },
};

const NODE_STATES = { serving: 'ok', 'read-only': 'warning', draining: 'pending', failed: 'danger', unreachable: 'danger' };

const nodeBadge = (state) => badge(NODE_STATES[state] ?? 'warning', state);

/** What a node says stays as it is: its first word may be a name. */
export const sentence = (text) => (/[.!?]$/.test(text) ? text : `${text}.`);

function clockWarning({ node, ahead_ms: ahead }) {
  const off = duration(Math.ceil(Math.abs(ahead) / 1_000));
  const [where, when] = ahead > 0 ? ['ahead of', 'early'] : ['behind', 'late'];
  return `The clock of ${node} is ${off} ${where} the others: values with a TTL expire too ${when} on that node. Check NTP.`;
}

function stateCard({ state, says, staged, moving, waiting, clocks_off: clocksOff, upgrade, autopilot, epoch, partitions }, isOld, mayOperate) {
  const known = STATES[state] ?? { word: state, kind: 'warning' };
  // What was true is no answer to whether data is at risk now.
  const { word, kind } = isOld ? { word: 'Unknown', kind: 'pending' } : known;
  const changes = staged?.length > 0 && `Staged: ${several(staged.length, 'ring change')}. `;
  const joining = waiting?.length > 0 && `Waiting to join: ${waiting.join(', ')}. `;
  const operatorLink = (href, text) => mayOperate && el('a', { href }, text);
  const lines = [
    changes && ['pending', changes, joining, operatorLink('#changes', 'Review the plan')],
    moving > 0 && ['moving', `Moving: up to ${several(moving, 'partition')} per node. `, operatorLink('#ring', 'View transfers')],
    upgrade && upgrade.state !== 'complete' && ['pending', 'Upgrade: ', prose(sentence(upgrade.says)), ' ', el('a', { href: '#versions' }, 'View versions')],
    ['waiting', 'blocked'].includes(autopilot?.state)
      && ['pending', 'Autopilot: ', prose(sentence(autopilot.message)), ' ', operatorLink('#autopilot', 'View the autopilot')],
    ...(clocksOff ?? []).map((one) => ['warning', clockWarning(one)]),
  ].filter(Boolean);
  return el(`section.state.${kind}`, {},
    el('div.sign', {}, icon(kind)),
    el('div', {},
      el('h1', {}, word),
      el('p.says', {}, isOld && `Last known state: ${known.word}. `, prose(sentence(says))),
      lines.length > 0 && el('ul', {}, lines.map(([sign, ...content]) => el('li', {}, icon(sign), el('span', {}, content))))),
    facts('dl', [['Epoch', count(epoch)], ['Partitions', count(partitions)]]));
}

const sum = (list, read) => list.reduce((total, one) => total + (read(one) || 0), 0);

const operations = ({ gets, puts, deletes, lists = 0, failed }) => gets + puts + deletes + lists + failed;

function tiles({ feeds }) {
  const answering = feeds.status.data.nodes.filter((node) => node.peers);
  const load = feeds.load.data;
  const now = load?.points.at(-1);
  const { read_seconds: reads = {}, write_seconds: writes = {} } = now ?? {};
  const counted = load?.nodes.filter((node) => node.latest).length;
  const scope = now && counted < load.nodes.length ? `on ${counted} of ${load.nodes.length} nodes` : 'across all nodes';
  const time = (seconds) => (typeof seconds === 'number' ? latency(seconds) : '–');
  const hints = sum(answering, (node) => sum(node.peers, (peer) => peer.hints));
  const rate = now ? perSecond(operations(now)) : '–';
  const records = several(sum(answering, (node) => node.keys), 'record');
  const total = feeds.status.data.nodes.length;
  const stored = answering.length < total ? `on ${answering.length} of ${total} nodes` : 'including replicas';
  const tile = (title, value, detail, ...more) =>
    el('div.tile', {}, el('h2', {}, title), el('p.value', {}, value), el('p.detail', {}, detail), more);
  return el('section.tiles', { 'aria-label': 'Key metrics' },
    tile('Operations', rate, `from clients, ${scope}`, load && sparkline(load.points, operations, [load.from_ms, load.to_ms])),
    tile('Latency, p99', `${time(reads.p99)} / ${time(writes.p99)}`, `reads / writes, ${scope}`),
    tile('Stored', bytes(sum(answering, (node) => node.disk_bytes)), `${records}, ${stored}`),
    tile('Hints', count(hints), hints > 0 ? 'writes held for unreachable nodes' : 'no writes awaiting handoff'));
}

function peersOf({ peers, omitted_peers: omitted = [] }, names) {
  const isDown = (peer) => peer.state !== 'up';
  const total = peers.length + sum(omitted, (group) => group.count);
  if (total === 0) {
    return '–';
  }
  const named = peers.filter(isDown).map((peer) => `${names[peer.node] ?? '?'} ${peer.state}`);
  const more = sum(omitted.filter(isDown), (group) => group.count);
  return [...named, ...(more > 0 ? [`${count(more)} more not up`] : [])].join(', ') || `${count(total)} up`;
}

function hintsOf({ peers }, names) {
  const kept = peers.filter((peer) => peer.hints > 0);
  return kept.length === 0 ? '–' : kept.map((peer) => `${count(peer.hints)} for ${names[peer.node] ?? '?'}`).join(', ');
}

/** What the nodes warn of, each thing once, with the names of all that say it. */
function warningsOf(nodes) {
  const silent = nodes.filter((node) => node.error);
  const unreachable = nodes.flatMap((node) => node.unreachable_warnings ?? []);
  const known = new Set(unreachable.filter(({ node }) => silent.some(({ name }) => name === node)).map(({ text }) => text));
  const texts = new Map();
  for (const { name, warnings = [], unreadable = 0 } of nodes) {
    const own = unreadable > 0 ? [`${several(unreadable, 'unreadable record')}, not served until rebuilt from other owners`] : [];
    for (const text of [...own, ...warnings.filter((warning) => !known.has(warning))]) {
      texts.set(text, [...(texts.get(text) ?? []), name]);
    }
  }
  const answering = nodes.length - silent.length;
  const whose = (names) => (names.length > 2 && names.length === answering ? 'Every node' : names.join(', '));
  return [
    ...silent.map(({ name, error }) => ['danger', name, `does not answer: ${error}`]),
    ...Array.from(texts, ([text, names]) => ['warning', `${whose(names)}:`, text]),
  ];
}

function nodesTable({ feeds }) {
  const latest = new Map(feeds.load.data?.nodes.map((one) => [one.node, one.latest]));
  const members = feeds.ring.data?.nodes ?? [];
  const names = members.map((member) => member.name);
  const memberOf = ({ name }) => members.find((member) => member.name === name && member.state !== 'gone');
  const ifAnswers = (draw) => (node) => (node.peers ? draw(node) : '–');
  const disk = ({ disk_bytes: size, disk_bytes_max: limit, storage }) => [
    bytes(size),
    storage ? el('small', {}, ` ${bytes(storage.disk_free_bytes)} free`) : limit > 0 && el('small', {}, ` of ${bytes(limit)}`),
  ];
  const capacity = ({ used_percent: used, capacity_bytes: total, low }) =>
    [bar(used / 100, low ? 'warning' : ''), `${used} %`, el('small', {}, ` of ${bytes(total)}`)];
  return table('Nodes', [
    ['Node', (node) => [el('b', {}, node.name), el('small', {}, memberOf(node)?.zone ?? node.address)], 'name'],
    ['State', (node) => nodeBadge(node.state)],
    ['Share', (node) => (memberOf(node) ? [bar(memberOf(node).share), percent(memberOf(node).share)] : '–')],
    ['Operations', (node) => (latest.get(node.name) ? perSecond(operations(latest.get(node.name))) : '–'), 'number'],
    ['Records', ifAnswers((node) => count(node.keys)), 'number'],
    ['Disk', ifAnswers(disk), 'number'],
    ['Capacity', (node) => (node.storage ? capacity(node.storage) : '–'), 'number'],
    ['Memory', ifAnswers((node) => bytes(node.resident_bytes)), 'number'],
    ['Version', ifAnswers((node) => [node.version, node.commit && el('small', {}, ` ${node.commit}`)])],
    ['Uptime', ifAnswers((node) => duration(node.uptime_seconds)), 'number'],
    ['Peers', ifAnswers((node) => peersOf(node, names))],
    ['Hints', ifAnswers((node) => hintsOf(node, names))],
  ], byName(feeds.status.data.nodes));
}

function overview(app) {
  return part(app.feeds.status, ({ summary, nodes }) => {
    const warnings = warningsOf(nodes);
    return [
      stateCard(summary, app.silence !== null, isOperator(app)),
      tiles(app),
      card('Nodes', {}, nodesTable(app)),
      warnings.length > 0 && card('Warnings', {}, el('ul.warnings', {}, warnings.map(([kind, who, text]) =>
        el(`li.${kind}`, {}, icon(kind), el('span', {}, el('b', {}, who), ' ', prose(text)))))),
    ];
  });
}

// Ring.

/** What the drawing needs, the nodes of a zone side by side. */
function shares({ nodes }, transfers, status) {
  const zones = [...new Set(nodes.map((node) => node.zone))].sort();
  const transferOf = (name) => transfers.find(({ node }) => node === name);
  const stateOf = (name) => status.find((node) => node.name === name)?.state ?? 'serving';
  const shown = byName(nodes).map((node) => ({
    ...node,
    zoneNumber: zones.indexOf(node.zone),
    incoming: (transferOf(node.name)?.coming ?? 0) / Math.max(1, node.partitions),
    fault: stateOf(node.name) === 'serving' ? '' : stateOf(node.name),
  }));
  return shown.sort((one, other) => one.zoneNumber - other.zoneNumber);
}

function ringCard({ feeds }, ring) {
  const nodes = shares(ring, feeds.transfers.data ?? [], feeds.status.data?.nodes ?? []);
  const present = nodes.filter((node) => node.state !== 'gone');
  const owners = Math.min(ring.replicas, ring.nodes.filter((node) => node.state === 'active').length);
  return card(`Ring at epoch ${count(ring.epoch)}`, { class: 'card ring-card' },
    el('figure', {},
      ringDrawing(nodes, [count(ring.partitions), 'partitions', `${several(owners, 'owner')} each`]),
      el('figcaption', {}, 'Share of all replicas, by zone.', nodes.some((node) => node.incoming > 0) && ' Striped parts are still being transferred.')),
    table('Nodes in the ring', [
      ['Node', (node) => [el('b', {}, node.name), el('small', {}, node.addresses.join(' '))], 'name'],
      ['Zone', (node) => el(`span.zone-name.zone-${node.zoneNumber % 8}`, {}, node.zone)],
      ['State', (node) => [node.state === 'active' ? (node.fault ? nodeBadge(node.fault) : 'active') : badge('pending', node.state)]],
      ['Weight', (node) => count(node.weight), 'number'],
      ['Partitions', (node) => count(node.partitions), 'number'],
      ['Coordinates', (node) => count(node.coordinated), 'number'],
      ['Share', (node) => percent(node.share), 'number'],
    ], present));
}

/** How many of the copies that the newest layout moves are in place, from 0 to 1. */
function progressOf(transfers, { replicas }, history) {
  const changed = history?.at(-1)?.changed_partitions ?? 0;
  const left = sum(transfers, (node) => node.unsettled);
  return 1 - left / Math.max(left, changed * replicas, 1);
}

function movesCard({ feeds }, transfers) {
  const busy = transfers.filter((node) => node.error || node.coming + node.going + node.unsettled > 0);
  const silent = transfers.filter((node) => node.error).map((node) => node.node);
  const isMoving = busy.length > silent.length;
  const left = Math.max(0, ...transfers.map((node) => node.remaining_seconds ?? 0));
  const stoppable = transfers.filter((node) => node.may_be_stopped).map((node) => node.node);
  const troubles = transfers.flatMap(({ node, transfers: moves = [] }) =>
    moves.filter((move) => move.trouble).map((move) => `${node}, partition ${move.partition}: ${move.trouble}`));
  const progress = isMoving && feeds.ring.data ? progressOf(transfers, feeds.ring.data, feeds.history.data) : 0;
  const remaining = (node) => {
    if (node.waits_for_room) {
      return 'waiting for disk space';
    }
    return node.remaining_seconds === null ? '–' : duration(node.remaining_seconds);
  };
  const ifAnswers = (draw) => (node) => (node.error ? '–' : draw(node));
  const state = isMoving ? badge('moving', 'Rebalancing') : silent.length > 0 ? badge('pending', 'No transfers') : badge('ok', 'Stable');
  return card('Moves', { aside: state },
    isMoving
      ? el('div.progress', {}, el('progress', { max: 1, value: progress, 'aria-label': 'Replicas in place' }),
        el('p', {}, el('b', {}, percent(progress)), ' of replicas are in place', left > 0 && `, about ${duration(left)} left`))
      : el('p.quiet', {}, 'No partitions are moving.', silent.length > 0 && ` No answer from ${silent.join(', ')}.`),
    stoppable.length > 0 && note('ok', `${stoppable.join(', ')} handed off all data and can be stopped.`),
    isMoving && table('Moves by node', [
      ['Node', (node) => [el('b', {}, node.node), node.error && el('small', {}, node.error)], 'name'],
      ['Incoming', ifAnswers((node) => count(node.coming)), 'number'],
      ['Outgoing', ifAnswers((node) => count(node.going)), 'number'],
      ['Unstable', ifAnswers((node) => count(node.unsettled)), 'number'],
      ['Received', ifAnswers((node) => bytes(node.bytes_in)), 'number'],
      ['Rate', ifAnswers((node) => `${bytes(node.bytes_per_second)}/s`), 'number'],
      ['Remaining', ifAnswers(remaining), 'number'],
    ], byName(busy)),
    troubles.length > 0 && note('warning', el('ul', {}, troubles.slice(0, 10).map((text) => el('li', {}, text)))));
}

export function historyCard(history) {
  const line = ({ epoch, learned_ms: learned, author, changes, changed_partitions: changed }) => {
    const moved = changed > 0 && `${several(changed, 'partition')} changed owners`;
    const details = [learned && dateTime(learned), author && `committed by ${author}`, moved];
    return el('li', { 'data-key': epoch },
      el('b.epoch', {}, count(epoch)),
      el('div', {},
        el('ul', {}, changes.map((change) => el('li', {}, change))),
        el('small', {}, details.filter(Boolean).join(' · '))));
  };
  return card('History', {}, el('ol.history', {}, history.toReversed().map(line)));
}

function ring(app) {
  const { feeds } = app;
  return [
    part(feeds.ring, (data) => ringCard(app, data)),
    isOperator(app) && part(feeds.transfers, (data) => movesCard(app, data)),
    isOperator(app) && part(feeds.history, historyCard),
  ];
}

// Changes of the ring.

/** What can be staged, with the fields that say to which node and how. */
const KINDS = {
  leave: ['Decommission a node', 'The node hands off its partitions and can then be stopped.', ['node']],
  reweight: ['Change a weight', 'A node with twice the weight owns twice the data.', ['node', 'weight']],
  zone: ['Change a zone', 'Replicas of a partition are spread across zones where possible.', ['node', 'zone']],
  replicas: ['Change the replication factor', 'The number of nodes that store each partition.', ['count']],
  replace: ['Replace a node', 'A joining node takes over the partitions of a permanently lost node.', ['old', 'new']],
  'force-remove': ['Force-remove a node', 'For a permanently lost node. Its replicas are abandoned, and writes stored only there are lost.', ['node']],
};

function stageForm(app) {
  const { feeds, local } = app;
  const kind = local.kind ?? 'leave';
  const [, help, fields] = KINDS[kind];
  const members = (feeds.ring.data?.nodes ?? []).filter((node) => node.state !== 'gone').map((node) => node.name);
  const waiting = feeds.status.data?.summary.waiting ?? [];
  const choose = (names, chosen, onchange) =>
    el('select', { required: true, onchange }, names.map((name) => el('option', { value: name, selected: name === chosen }, name)));
  const chosen = [...members, ...waiting].includes(local.node) ? local.node : members[0];
  const current = [...(feeds.ring.data?.nodes ?? []), ...(feeds.plan.data?.plan?.nodes ?? [])]
    .find((node) => node.name === chosen && node.state !== 'gone');
  const onnode = (event) => {
    local.node = event.target.value;
    app.draw();
  };
  const controls = {
    node: ['Node', choose([...members, ...waiting], chosen, onnode)],
    old: ['Lost node', choose(members)],
    new: ['Joining node', choose(waiting)],
    weight: ['Weight', el('input', { type: 'number', min: 1, max: 4_294_967_295, value: current?.weight, required: true })],
    zone: ['Zone', entry({ required: true, maxlength: 64, value: current?.zone })],
    count: ['Owners', el('input', { type: 'number', min: 1, max: 7, value: feeds.ring.data?.replicas ?? 3, required: true })],
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    const change = { change: kind };
    for (const field of fields) {
      const { value, type } = event.target.elements[field];
      change[field] = type === 'number' ? Number(value) : value;
    }
    const stage = async () => {
      const staged = await send('POST', '/v1/ring/changes', change);
      // New fields follow the chosen node again, which those that were typed in do not.
      local.staged = (local.staged ?? 0) + 1;
      return staged;
    };
    await app.act('plan', stage, 'Staged. No data moves until you commit.');
  };
  const onchange = (event) => {
    local.kind = event.target.value;
    app.draw();
  };
  const kinds = Object.entries(KINDS).map(([value, [title]]) => el('option', { value }, title));
  return card('Stage a change', {}, el('form.stack', { onsubmit },
    el('label.field', {}, 'Change', el('select', { onchange }, kinds)),
    el('p.quiet', {}, help),
    fields.map((field) => {
      const [title, control] = controls[field];
      control.name = field;
      return el('label.field', { 'data-key': `${field} ${local.staged}` }, title, control);
    }),
    el('button.primary', { type: 'submit' }, 'Stage')));
}

/** The node that a staged change is about, which its sentence begins with; null if it is about something else. */
function subjectOf(text, names) {
  if (/^bucket \S+: /.test(text)) {
    return null;
  }
  return names.filter((name) => text.startsWith(`${name} `)).sort((one, other) => other.length - one.length)[0] ?? null;
}

function stagedCard(app, { staged, plan, problem, away, moving }) {
  const names = [...(app.feeds.ring.data?.nodes ?? []), ...(plan?.nodes ?? [])].map((node) => node.name);
  const waiting = app.feeds.status.data?.summary.waiting ?? [];
  const undo = (node) => {
    const request = () => send('POST', '/v1/ring/changes', { change: 'undo', node });
    app.act('plan', request, `Discarded the staged changes for ${node}.`);
  };
  const discard = () => app.act('plan', () => send('DELETE', '/v1/ring/changes'), 'Discarded all staged changes.');
  const line = (text) => {
    const node = subjectOf(text, [...names, ...waiting]);
    return el('li', { 'data-key': text }, icon('pending'), el('span', {}, text),
      node && action('.small', () => undo(node), 'Undo', { 'aria-label': `Undo: ${text}` }));
  };
  const discardAll = staged.length > 0 && action('', discard, 'Discard all');
  return card('Staged changes', { aside: discardAll },
    staged.length === 0
      ? el('p.quiet', {}, 'Nothing is staged. Staged changes are combined into one plan, which you review before any data moves. ',
        'New nodes stage their own join: ', el('code', {}, 'quorate serve --join HOST:PORT'))
      : el('ul.staged', {}, staged.map(line)),
    moving > 0 && note('moving', `An earlier change has not finished. Still moving: up to ${several(moving, 'partition')} per node.`),
    away.length > 0 && note('warning', `No answer from ${away.join(', ')}: changes staged only on those nodes are not shown.`),
    problem && note('danger', prose(sentence(problem))));
}

const losesData = (plan) => plan.partitions_below_quorum > 0 || plan.partitions_orphaned > 0;

function dangers(plan) {
  const { partitions_below_quorum: below, partitions_orphaned: orphaned } = plan;
  const { partitions_unavailable_on_the_way: later, partitions_unavailable_now: now } = plan;
  return [
    losesData(plan) && note('danger', el('b', {}, 'DANGER: data may be lost. '),
      `${several(below, 'partition')} would lose the majority of their copies`, orphaned > 0 && `, ${count(orphaned)} of them every copy`,
      '. Writes stored only on those copies will be lost.'),
    later > now && note('warning', `During the rebalance, ${several(later, 'partition')} will lack a reachable majority of owners `,
      `(currently ${count(now)}). Quorum operations on them will fail.`),
    plan.warnings.map((text) => note('warning', prose(sentence(text)))),
  ];
}

function planCard(app, plan) {
  const most = Math.max(1, ...plan.nodes.flatMap((node) => [node.partitions, node.partitions_before]));
  const change = ({ partitions, partitions_before: before }) => {
    const more = partitions - before;
    return more === 0 ? '±0' : `${more > 0 ? '+' : '−'}${count(Math.abs(more))}`;
  };
  const off = (ratio) => `${ratio < 0.9995 ? '−' : '+'}${(Math.abs(ratio - 1) * 100).toFixed(1)} %`;
  const balance = ({ max, min }) => `fullest node ${off(max)}, emptiest ${off(min)}`;
  const part = percent(plan.moved / Math.max(1, plan.slots));
  const shares = ({ partitions, partitions_before: before }) =>
    el('span.compare', { title: 'before and after' }, bar(before / most, 'before'), bar(partitions / most));
  return card(`Plan for epoch ${count(plan.epoch)}`, { 'aria-live': 'off' },
    dangers(plan),
    facts('dl.facts', [
      ['Moves', `${count(plan.moved)} of ${count(plan.slots)} copies (${part}), about ${bytes(plan.moved_bytes)}`],
      ['Balance', balance(plan.balance)],
      ['Balance before', balance(plan.balance_before)],
    ]),
    table('Nodes before and after', [
      ['Node', ({ name, zone, state }) => [el('b', {}, name), el('small', {}, state === 'active' ? zone : `${zone}, ${state}`)], 'name'],
      ['Weight', (node) => count(node.weight), 'number'],
      ['Partitions', shares, 'wide'],
      ['Before', (node) => count(node.partitions_before), 'number'],
      ['After', (node) => count(node.partitions), 'number'],
      ['Change', change, 'number'],
      ['Receives', (node) => bytes(node.received_bytes), 'number'],
      ['Free', (node) => (node.room_bytes === null ? '–' : bytes(node.room_bytes)), 'number'],
    ], plan.nodes.filter((node) => node.state !== 'gone' || node.partitions_before > 0)),
    el('footer', {},
      el('p.quiet', {}, 'Nothing has changed yet. Plan ', el('code', { title: plan.hash }, plan.hash.slice(0, 8))),
      action(losesData(plan) ? '.danger' : '.primary', () => commit(app, plan), `Commit epoch ${count(plan.epoch)}…`)));
}

/** Commits the plan that was on the screen when the button was pressed: if another one has taken its place, the node refuses. */
function commit(app, plan) {
  const { epoch, hash } = plan;
  const loses = losesData(plan);
  const run = async () => {
    try {
      const decision = await send('POST', '/v1/ring/commit', { epoch, plan: hash, ...(loses && { allow_data_loss: true }) });
      app.local.conflict = null;
      notify('ok', `Epoch ${count(decision.epoch)} is committed. Rebalancing has started.`);
    } catch (problem) {
      // Another change was decided first, or the staged changes lead to another plan by now: that one has to be read.
      if (problem.status !== 409 && problem.status !== 400) {
        throw problem;
      }
      app.local.conflict = problem.sentence;
    }
    app.refresh('plan', 'ring', 'status', 'history', 'transfers');
  };
  ask({
    title: `Commit epoch ${count(epoch)}?`,
    content: [
      el('p', {}, `${several(plan.moved, 'partition replica')} will move, about ${bytes(plan.moved_bytes)}. `,
        'The cluster keeps serving requests.'),
      dangers(plan),
      el('p.quiet', {}, 'The commit fails if the plan no longer matches this hash: ', el('code.hash', {}, hash)),
    ],
    confirm: loses ? 'Commit and lose data' : 'Commit',
    kind: loses ? 'danger' : 'primary',
    typed: loses ? String(epoch) : undefined,
    run,
  });
}

function drainCard(app, nodes) {
  const url = (name) => `/v1/nodes/${encodeURIComponent(name)}/drain`;
  const drain = (name) => ask({
    title: `Drain ${name}?`,
    content: el('p', {}, 'Clients will switch to other nodes, so this node can be stopped without failing requests. ',
      'It stays in the ring and accepts operations again after a restart.'),
    confirm: 'Drain',
    run: async () => {
      const { in_flight: left } = await send('PUT', url(name));
      notify('ok', `${name} is refusing new operations; ${count(left)} still in flight.`);
      await app.refresh('status');
    },
  });
  const undo = (name) => app.act('status', async () => {
    await send('DELETE', url(name));
  }, `${name} accepts operations again.`);
  const change = ({ name, state }) => (state === 'draining'
    ? action('.small', () => undo(name), 'Undo drain', { 'aria-label': `Undo the drain of ${name}` })
    : action('.small', () => drain(name), 'Drain…', { 'aria-label': `Drain ${name}`, disabled: state === 'unreachable' }));
  const line = (node) => el('li', { 'data-key': node.name }, el('b', {}, node.name), nodeBadge(node.state), change(node));
  return card('Before a restart', { class: 'card last' },
    el('p.quiet', {}, 'A drained node redirects its clients to other nodes but stays in the ring.'),
    el('ul.drains', {}, byName(nodes).map(line)));
}

function changes(app) {
  const { feeds, local } = app;
  return el('div.columns', {},
    el('div', {}, stageForm(app), part(feeds.status, ({ nodes }) => drainCard(app, nodes))),
    el('div', {},
      local.conflict && note('warning', el('p', {}, `${local.conflict} The currently staged changes are shown below.`)),
      part(feeds.plan, (data) => [stagedCard(app, data), data.plan && planCard(app, data.plan)])));
}

// Repairs.

const REPAIRS = { exchange: 'Sync', hints: 'Hinted handoff', scrub: 'Scrub', rebuild: 'Rebuild' };

function taskCell({ tasks = [] }, name) {
  const task = tasks.find((one) => one.name === name);
  if (!task) {
    return '–';
  }
  const isRunning = task.state === 'running';
  const last = task.last_ms_ago === null ? 'never ran' : `${duration(task.last_ms_ago / 1_000)} ago`;
  return [
    isRunning ? badge('moving', task.total > 0 ? `${count(task.done)} of ${count(task.total)}` : 'running') : last,
    task.failed > 0 && el('small', {}, badge('warning', `${count(task.failed)} failed`)),
    el('small', {}, `${count(task.repaired)} repaired in total`),
  ];
}

function repairs(app) {
  const start = (event) => {
    event.preventDefault();
    const { value } = event.target.elements.which;
    const request = () => send('POST', '/v1/repair', value === 'all' ? {} : { [value]: true });
    app.act('repair', request, 'Repairs have started on every reachable node.');
  };
  const options = [['all', 'All repairs'], ...['exchange', 'hints', 'scrub'].map((name) => [name, REPAIRS[name]])];
  const form = el('form.inline', { onsubmit: start },
    el('select', { name: 'which', 'aria-label': 'Which repairs' }, options.map(([value, text]) => el('option', { value }, text))),
    el('button.primary', { type: 'submit' }, 'Start now'));
  return part(app.feeds.repair, (nodes) => {
    const kept = nodes.flatMap(({ node, hints = [] }) => hints.map((hint) => ({ ...hint, node, name: `${node} ${hint.for}` })));
    const hints = kept.filter((hint) => hint.objects > 0);
    const columns = Object.entries(REPAIRS).map(([name, title]) => [title, (node) => taskCell(node, name)]);
    return [
      card('Repairs', { aside: form },
        el('p.quiet', {}, 'All repairs run automatically. Sync (anti-entropy) compares Merkle trees, hinted handoff delivers writes ',
          'held for other nodes, scrub verifies every record on disk, and rebuild restores unreadable records. ',
          'Failures are those of the latest run.'),
        table('Repairs by node', [
          ['Node', (node) => [el('b', {}, node.node), node.error && el('small', {}, node.error)], 'name'],
          ...columns,
          ['Unreadable', (node) => (node.unreadable > 0 ? badge('danger', count(node.unreadable)) : node.error ? '–' : '0'), 'number'],
          ['Speed', (node) => (node.error ? '–' : `${(node.throttle * 100).toFixed(0)} %`), 'number'],
        ], byName(nodes))),
      card('Hints', {}, hints.length === 0
        ? el('p.quiet', {}, 'No hints are pending.')
        : table('Hints', [
          ['Held by', (hint) => el('b', {}, hint.node), 'name'],
          ['For', (hint) => hint.for ?? '?'],
          ['Writes', (hint) => count(hint.objects), 'number'],
          ['Size', (hint) => bytes(hint.bytes), 'number'],
          ['Refused', (hint) => count(hint.refused), 'number'],
        ], hints)),
    ];
  });
}

/** The views by the part of the address that selects them, with the answers that they need besides those that are always fetched. */
export const VIEWS = {
  overview: { title: 'Overview', needs: ['ring', 'load'], draw: overview },
  ring: { title: 'Ring', needs: (app) => (isOperator(app) ? ['ring', 'transfers', 'history'] : ['ring']), draw: ring },
  changes: { title: 'Changes', needs: ['ring', 'plan'], draw: changes, isAllowed: isOperator },
  repairs: { title: 'Repairs', needs: ['repair'], draw: repairs, isAllowed: isOperator },
};
