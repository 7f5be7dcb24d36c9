/** The Autopilot view: what it is waiting for, its policy, and the changes that it has committed. */

/** @import { App, Autopilot, View } from './types.js' */

import { isOperator } from './access.js';
import { send } from './api.js';
import { action, duration, el, facts } from './charts.js';
import { banner, dialog, exact, field } from './forms.js';
import { card, historyCard, notify, part } from './views.js';

const STATES = /** @type {const} */ ({
  off: ['pending', 'Off'],
  paused: ['warning', 'Paused'],
  idle: ['ok', 'Idle'],
  waiting: ['moving', 'Waiting'],
  blocked: ['warning', 'Blocked'],
});

const UNITS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

const PURPOSE =
  'The autopilot commits joins, replacements, address changes and requested leaves. It never accepts data loss.';

/**
 * In these states, the node's message names a command that is a button here.
 * @type {Partial<Record<Autopilot['state'], string>>}
 */
const MESSAGES = { off: PURPOSE, paused: 'No changes are committed until you resume. Transfers in progress continue.' };

/** @type {View} */
export const autopilot = {
  title: 'Autopilot',
  needs: ['autopilot', 'history'],
  isAllowed: isOperator,
  draw: (app) => part(app.feeds.autopilot, (/** @type {Autopilot} */ report) => draw(app, report)),
};

/** @type {(app: App, report: Autopilot) => unknown} */
function draw(app, report) {
  const commits = app.feeds.history.data?.filter(({ author }) => author === 'autopilot') ?? [];
  return [
    banner(STATES[report.state], MESSAGES[report.state] ?? report.message, mainAction(app, report)),
    report.state !== 'off' && policyCard(app, report),
    commits.length > 0 && historyCard(commits),
  ];
}

/** @type {(app: App, report: Autopilot) => HTMLElement} */
function mainAction(app, report) {
  if (report.state === 'off') {
    return action('.primary', () => configure(app, report), 'Enable…');
  }
  const [title, method, done] =
    report.state === 'paused' ? ['Resume', 'DELETE', 'resumed'] : ['Pause', 'PUT', 'paused'];
  return action(
    '',
    () => app.act('autopilot', () => change(method, '/v1/autopilot/pause'), `The autopilot has ${done}.`),
    title,
  );
}

/** @type {(app: App, report: Autopilot) => HTMLElement} */
function policyCard(app, report) {
  const { remove_dead_after_ms: removal } = report;
  const pairs = [
    ['Minimum nodes', report.min_nodes],
    ['Removes dead nodes', removal ? `after ${duration(removal / 1_000)}` : 'never'],
    ['Join delay', duration(report.join_delay_ms / 1_000)],
    ['Runs on', report.leader],
    ['Asked to leave', report.leaving.join(', ')],
    ['In maintenance', report.maintenance.join(', ')],
  ];
  return card(
    'Policy',
    { aside: action('', () => configure(app, report), 'Edit…') },
    el('p.quiet', {}, PURPOSE),
    facts(
      'dl.facts',
      pairs.filter(([, value]) => value),
    ),
  );
}

/** @type {(app: App, report: Autopilot) => void} */
function configure(app, { state, min_nodes: minimum, remove_dead_after_ms: removal, join_delay_ms: delay }) {
  const content = [
    field(
      'Minimum nodes',
      { name: 'minimum', type: 'number', min: 1, required: true, value: minimum },
      'The autopilot never shrinks the ring below this.',
    ),
    field(
      'Remove dead nodes after',
      { name: 'removal', value: removal ? exact(removal, UNITS) : '', placeholder: 'never' },
      'Such as 1h. A removed node can’t return with its data.',
    ),
    field(
      'Join delay',
      { name: 'delay', required: true, value: delay ? exact(delay, UNITS) : '0s' },
      'New nodes wait this long, so that they join together.',
    ),
  ];
  dialog({ title: 'Autopilot policy', content, confirm: state === 'off' ? 'Enable' : 'Save' }, async (values) => {
    const policy = {
      min_nodes: Number(values('minimum')),
      remove_dead_after: values('removal') || 'off',
      join_delay: values('delay'),
    };
    await change('PATCH', '/v1/autopilot', policy);
    notify('ok', 'Saved the policy.');
    await app.refresh('autopilot');
  });
}

/** @type {(method: string, path: string, body?: object) => Promise<Autopilot>} */
async function change(method, path, body) {
  const report = await send(method, path, body);
  if (report.unconfirmed.length > 0) {
    notify('warning', `Not confirmed yet by ${report.unconfirmed.join(', ')}.`);
  }
  return report;
}
