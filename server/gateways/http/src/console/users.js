/** The Users view. Operators manage users, tokens and limits. Owners let others read and write their buckets. */

/** @import { App, Column, Right, Token, User, Values, View } from './types.js' */

import { isOperator, isOwner, owned, owns } from './access.js';
import { send } from './api.js';
import { action, dateTime, el } from './charts.js';
import { NAME, banner, choice, dialog, field, filtered, rowAction, segment } from './forms.js';
import { limitFields, limitsCell, limitsFrom } from './limits.js';
import { card, note, notify, part, table } from './views.js';

const SHARED_ROLES = { read: 'Read', write: 'Write', 'read,write': 'Read and write' };
const ROLES = { ...SHARED_ROLES, owner: 'Owner: read, write, configure and share', operator: 'Operator: everything' };

/** @type {View} */
export const users = {
  title: 'Users',
  needs: ['users'],
  isAllowed: isOwner,
  draw: (app) => part(app.feeds.users, (/** @type {{ users: User[] }} */ data) => draw(app, data.users)),
};

/**
 * @param {App} app
 * @param {User[]} all
 */
function draw(app, all) {
  if (all.length === 0) {
    return banner(
      ['warning', 'No users'],
      'Loopback clients, and all clients of an insecure node, have full access',
      action('.primary', () => addFirst(app), 'Add an operator…'),
    );
  }
  /** @type {Column<User>[]} */
  const columns = [
    ['User', ({ name }) => [el('b', {}, name), isMe(app, name) && el('small', {}, 'you')], 'name'],
    ['Rights', ({ name, rights }) => chips(rights.map((right) => rightChip(app, name, right))), 'full'],
    ['Tokens', ({ name, tokens }) => chips(tokens.map((token) => tokenChip(app, name, token)))],
    ['Limits per node', (user) => limitsCell(user.limits)],
    ['Actions', (user) => actions(app, user), 'actions'],
  ];
  const { rows, filter, omitted } = filtered(app, all);
  const aside = el('div.buttons', {}, filter, isOperator(app) && action('.primary', () => add(app), 'New user…'));
  return card(
    'Users',
    { aside },
    !isOperator(app) && el('p.quiet', {}, `For other users, you see only their rights in ${owned(app).join(', ')}.`),
    table('Users', columns, rows),
    omitted,
  );
}

/** @type {(app: App, name: string) => boolean} */
const isMe = (app, name) => name === app.feeds.whoami.data?.user;

/** @type {(app: App, name: string) => unknown} */
const lockoutWarning = (app, name) =>
  isMe(app, name) && note('warning', 'You are signed in as this user, and may lose access.');

/** @type {(app: App, user: User) => HTMLElement} */
const actions = (app, user) =>
  el(
    'div.buttons',
    {},
    rowAction('Grant', user.name, () => grant(app, user.name)),
    isOperator(app) && [
      rowAction('New token', user.name, () => addToken(app, user.name)),
      rowAction('Limits', user.name, () => limit(app, user)),
      app.feeds.users.data?.users.length !== 1 && rowAction('Delete', user.name, () => remove(app, user.name)),
    ],
  );

/** @param {HTMLElement[]} items */
const chips = (items) => (items.length === 0 ? '–' : el('ul.chips', {}, items));

/** @type {(app: App, name: string, right: Right) => HTMLElement} */
function rightChip(app, name, right) {
  const text = right.role === 'operator' ? 'operator' : `${right.role} ${right.buckets}`;
  const title = `Revoke ${text} from ${name}`;
  const content = [el('p', {}, 'This also applies to open connections.'), lockoutWarning(app, name)];
  const revoke = () =>
    dialog({ title: `${title}?`, content, confirm: 'Revoke', kind: 'danger' }, () =>
      change(app, name, { revoke: [right] }),
    );
  const mayRevoke = isOperator(app) || (right.role in SHARED_ROLES && owns(app, right.buckets));
  return el('li', {}, text, mayRevoke && action('.plain', revoke, '×', { 'aria-label': title, title }));
}

/** @type {(app: App, name: string, token: Token) => HTMLElement} */
function tokenChip(app, name, { name: token, expires_ms: expires }) {
  const title = `Remove token ${token} of ${name}`;
  const content = [el('p', {}, 'Clients that use this token will be refused.'), lockoutWarning(app, name)];
  const removeToken = () =>
    dialog({ title: `${title}?`, content, confirm: 'Remove', kind: 'danger' }, async () => {
      await send('DELETE', `/v1/users/${segment(name)}/tokens/${segment(token)}`, undefined);
      await app.refresh('users');
    });
  const expiry = expires > 0 && el('small', {}, `${expires < Date.now() ? 'expired' : 'until'} ${dateTime(expires)}`);
  return el(
    'li',
    {},
    el('span', {}, el('span.text', {}, token), expiry),
    isOperator(app) && action('.plain', removeToken, '×', { 'aria-label': title, title }),
  );
}

/** @type {(app: App, required: boolean) => HTMLElement[]} */
function rightFields(app, required) {
  const help = isOperator(app) ? 'Names or prefixes, such as carts, logs-*' : `You own ${owned(app).join(', ')}`;
  const buckets = el('fieldset', {}, field('Buckets', { name: 'buckets', required }, help));
  /** @param {{ target: HTMLSelectElement }} event */
  const onchange = ({ target }) =>
    Object.assign(buckets, { hidden: target.value === 'operator', disabled: target.value === 'operator' });
  return [choice('Role', { name: 'roles', value: 'read', onchange }, isOperator(app) ? ROLES : SHARED_ROLES), buckets];
}

/** @param {Values} values */
function rightsFrom(values) {
  const patterns = values('roles') === 'operator' ? ['*'] : (values('buckets').match(/[^\s,;]+/g) ?? []);
  const roles = values('roles').split(',');
  return roles.flatMap((role) => patterns.map((buckets) => ({ role, buckets })));
}

/** @param {App} app */
function addFirst(app) {
  const content = [
    note(
      'warning',
      'Once the cluster has a user, every client must authenticate. Clients without credentials will be refused.',
    ),
    field('Name', { name: 'user', ...NAME }, 'You will be signed in as this user.'),
  ];
  dialog({ title: 'Add the first operator', content, confirm: 'Add' }, (values) =>
    app.signInWith(async () => {
      const name = values('user');
      const { token } = await send('POST', '/v1/users', { name, rights: [{ role: 'operator', buckets: '*' }] });
      showToken(name, token);
      return token;
    }),
  );
}

/** @param {App} app */
function add(app) {
  const content = [
    field('Name', { name: 'user', ...NAME }),
    rightFields(app, false),
    choice(
      'Authentication',
      { name: 'credential', value: 'token' },
      { token: 'Token', certificate: 'Client certificate' },
    ),
  ];
  dialog({ title: 'New user', content, confirm: 'Add' }, async (values) => {
    const user = { name: values('user'), rights: rightsFrom(values), no_token: values('credential') !== 'token' };
    const { token } = await send('POST', '/v1/users', user);
    if (token) {
      showToken(user.name, token);
    }
    app.refresh('users');
  });
}

/** @type {(app: App, name: string) => void} */
function addToken(app, name) {
  const content = field('Valid for', { name: 'expires', placeholder: 'no expiry' }, 'Such as 12h or 90d');
  dialog({ title: `New token for ${name}`, content, confirm: 'Create' }, async (values) => {
    const { token } = await send('POST', `/v1/users/${segment(name)}/tokens`, {
      expires: values('expires') || undefined,
    });
    showToken(name, token);
    app.refresh('users');
  });
}

/** @type {(name: string, token: string) => void} */
function showToken(name, token) {
  const title = `Token of ${name}`;
  /** @param {{ target: HTMLElement }} event */
  const copy = async ({ target }) => {
    target.textContent = await navigator.clipboard.writeText(token).then(
      () => 'Copied',
      () => 'Copy failed',
    );
  };
  /** @type {HTMLDialogElement} */
  const shown = el(
    'dialog',
    { 'aria-label': title, onclose: () => shown.remove() },
    el(
      'form',
      {},
      el('h2', {}, title),
      el('p', {}, 'Save it now. The cluster stores only its hash, so it can’t be shown again.'),
      el('pre.token', {}, token),
      // Browsers offer the clipboard only with HTTPS or on localhost.
      el(
        'footer',
        {},
        isSecureContext && action('', copy, 'Copy'),
        action('.primary', () => shown.close(), 'Done'),
      ),
    ),
  );
  document.body.append(shown);
  shown.showModal();
}

/** @type {(app: App, name: string) => void} */
function grant(app, name) {
  dialog({ title: `Grant rights to ${name}`, content: rightFields(app, true), confirm: 'Grant' }, (values) =>
    change(app, name, { grant: rightsFrom(values) }),
  );
}

/** @type {(app: App, user: User) => void} */
function limit(app, { name, limits }) {
  const content = [limitFields(limits), el('p.quiet', {}, 'Stored bytes are those of the buckets that the user owns.')];
  dialog({ title: `Limits of ${name}`, content, confirm: 'Save' }, (values) =>
    change(app, name, { limits: limitsFrom(values) }),
  );
}

/** @type {(app: App, name: string, changes: object) => Promise<void>} */
async function change(app, name, changes) {
  await send('PATCH', `/v1/users/${segment(name)}`, changes);
  notify('ok', `Updated ${name}.`);
  await app.refresh('users', 'whoami');
}

/** @type {(app: App, name: string) => void} */
function remove(app, name) {
  const content = [el('p', {}, 'The user’s clients will be refused. No data is deleted.'), lockoutWarning(app, name)];
  dialog({ title: `Delete ${name}?`, content, confirm: 'Delete', kind: 'danger', typed: name }, async () => {
    await send('DELETE', `/v1/users/${segment(name)}`, undefined);
    notify('ok', `Deleted ${name}.`);
    await app.refresh('users', 'whoami');
  });
}
