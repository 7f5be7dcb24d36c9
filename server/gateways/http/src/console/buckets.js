/** The Buckets view. Settings are polled. Counting scans every record, so it is done once and then on request. */

/** @import { App, Bucket, Column, Properties, Values, View } from './types.js' */

import { isOperator, isOwner, owned, owns } from './access.js';
import { Problem, send } from './api.js';
import { action, bytes, clockTime, count, duration, el, several } from './charts.js';
import { NAME, choice, dialog, fetchOnce, field, filtered, rowAction, segment } from './forms.js';
import { NO_LIMITS, limitFields, limitsCell, limitsFrom } from './limits.js';
import { byName, card, note, notify, part, table } from './views.js';

/** With more records than this, buckets are counted only on request. */
export const COUNTED_MAX = 50_000;

/** @type {Record<string, string>} */
const RULES = { siblings: 'Keep siblings', lww: 'Last writer wins', strong: 'Strong' };
/** @type {Record<string, string>} */
const RULE_EFFECTS = {
  siblings: 'The values that lost to a later write are discarded.',
  lww: 'All but one of each key’s siblings are hidden, and counters, sets and maps refuse changes.',
  strong: 'A strong bucket always needs a majority of owners.',
};
const LEVELS = { one: 'one', available: 'available', quorum: 'quorum', all: 'all' };

/** @type {Properties} */
const DEFAULTS = { conflict_rule: 'siblings', level: 'available', r: 0, w: 0 };
const STORAGE = { when_full: 'reject', compression: 'none' };
const NO_FEED_OR_PROTECTION = { feed_ms: 0, deletion_protection: false };

/** @type {View} */
export const buckets = { title: 'Buckets', needs: (app) => (isOwner(app) ? ['bucketSettings'] : []), draw };

/** @param {App} app */
function draw(app) {
  if (!app.local.counts && isSmall(app)) {
    recount(app);
  }
  const { counts } = app.local;
  const all = merged(app);
  const { rows, filter, omitted } = filtered(app, byName(all.filter((one) => !isGone(one))));
  const gone = all.filter(isGone);
  const deadBytes = gone.reduce((sum, one) => sum + (one.dead_bytes ?? 0), 0);
  const aside = el(
    'div.buttons',
    {},
    filter,
    action('', () => recount(app), counts?.isBusy ? 'Counting…' : 'Count keys', { disabled: counts?.isBusy }),
    isOwner(app) && action('.primary', () => create(app), 'New bucket…'),
  );
  const explanation = counts?.data
    ? `Counted at ${clockTime(counts.at)}, without replicas. Dead records are deleted or expired, but not reaped yet.`
    : 'Counting scans every record. Until then, buckets with default settings may not be listed.';
  const failed = [app.feeds.bucketSettings, counts].filter((feed) => feed?.problem);
  return card(
    'Buckets',
    { aside },
    el('p.quiet', {}, explanation),
    failed.map((feed) => part(feed, () => null)),
    rows.length > 0 ? table('Buckets', columns(app), rows) : counts?.data && el('p.loading', {}, 'No buckets found.'),
    omitted,
    deadBytes > 0 &&
      el('p.quiet', {}, `${bytes(deadBytes)} of dead records remain of ${several(gone.length, 'empty bucket')}.`),
  );
}

/**
 * Whether a bucket has neither keys nor settings, as after a drop. Nodes list it until its dead records are reaped.
 * @param {Bucket} bucket
 */
export function isGone(bucket) {
  const found = new Map(Object.entries({ ...bucket, ...bucket.limits }));
  const defaults = Object.entries({ ...DEFAULTS, ...STORAGE, ...NO_FEED_OR_PROTECTION, ...NO_LIMITS });
  return bucket.keys === 0 && defaults.every(([name, value]) => (found.get(name) ?? value) === value);
}

/** @param {App} app */
function isSmall({ feeds }) {
  const records = feeds.status.data?.nodes.reduce((sum, node) => sum + (node.keys ?? 0), 0);
  return records !== undefined && records <= COUNTED_MAX;
}

/** @param {App} app */
function recount(app) {
  app.local.counts = fetchOnce(app, app.local.counts, () => send('GET', '/v1/buckets', undefined));
}

/**
 * The last counts with the current settings.
 * @param {App} app
 */
function merged({ feeds, local }) {
  const settings = feeds.bucketSettings.data;
  // A bucket is not among the settings if they have been reset since it was counted.
  const reset = settings && { ...DEFAULTS, ...STORAGE, ...NO_FEED_OR_PROTECTION, limits: NO_LIMITS };
  const all = new Map(local.counts?.data?.map((one) => [one.bucket, { ...one, ...reset }]));
  for (const one of settings ?? []) {
    all.set(one.bucket, { ...all.get(one.bucket), ...one });
  }
  return Array.from(all, ([name, one]) => ({ name, ...one }));
}

/** @param {App} app */
function columns(app) {
  /** @type {(value: number | null | undefined, format: (value: number) => string) => string} */
  const known = (value, format) => (typeof value === 'number' ? format(value) : '–');
  /** @type {Column<Bucket>[]} */
  const shown = [
    ['Bucket', ({ bucket }) => el('a', { href: `#keys/${encodeURIComponent(bucket)}` }, el('b', {}, bucket)), 'name'],
    ['Keys', (one) => known(one.keys, count), 'number'],
    ['Live bytes', (one) => known(one.live_bytes, bytes), 'number'],
    ['Dead records', (one) => known(one.dead_records, count), 'number'],
    ['Dead bytes', (one) => known(one.dead_bytes, bytes), 'number'],
    ['Level', ({ level, r, w }) => [level, r > 0 && ` r=${r}`, w > 0 && ` w=${w}`]],
    ['Conflicts', (one) => RULES[one.conflict_rule]],
    ['Storage', storageCell],
    ['Feed', (one) => (one.feed_ms > 0 ? duration(one.feed_ms / 1_000) : '–')],
    ['Protected', (one) => (one.deletion_protection ? 'yes' : '–')],
  ];
  if (isOwner(app)) {
    shown.push(
      ['Limits per node', (one) => limitsCell(one.limits)],
      ['Actions', (one) => (owns(app, one.bucket) ? actions(app, one) : '–'), 'actions'],
    );
  }
  return shown;
}

/** @param {Bucket} bucket */
function storageCell({ when_full: whenFull, compression, compression_ratio: ratio }) {
  const zstd = ratio ? `zstd ${ratio.toFixed(1)}×` : 'zstd';
  return [whenFull === 'evict' && 'evict', compression === 'zstd' && zstd].filter(Boolean).join(', ') || '–';
}

/** @type {(app: App, bucket: Bucket) => HTMLElement} */
const actions = (app, one) =>
  el(
    'div.buttons',
    {},
    rowAction('Settings', one.bucket, () => configure(app, one)),
    isOperator(app) && rowAction('Limits', one.bucket, () => limit(app, one)),
    rowAction('Drop', one.bucket, () => drop(app, one.bucket)),
  );

/**
 * @param {Properties} properties
 * @param {boolean} exists Whether the bucket may have keys.
 */
function propertyFields({ conflict_rule: rule, level, r, w }, exists) {
  const owners = { type: 'number', min: 0, placeholder: 'default' };
  const consistency = el(
    'fieldset',
    {},
    choice('Consistency level', { name: 'level', value: level }, LEVELS),
    field('Owners per read (r)', { name: 'r', value: r || '', ...owners }),
    field('Owners per write (w)', { name: 'w', value: w || '', ...owners }),
  );
  const effect = el('p', {});
  const warning = el(
    'fieldset',
    { hidden: true, disabled: true },
    note(
      'warning',
      effect,
      el(
        'label.check',
        {},
        el('input', { type: 'checkbox', required: true }),
        'I understand that this can’t be undone',
      ),
    ),
  );
  /** @param {{ target: HTMLSelectElement }} event */
  const onchange = ({ target }) => {
    const isStrong = target.value === 'strong';
    Object.assign(consistency, { hidden: isStrong, disabled: isStrong });
    const needsConsent = isStrong || (exists && target.value !== rule);
    effect.textContent = RULE_EFFECTS[target.value];
    Object.assign(warning, { hidden: !needsConsent, disabled: !needsConsent });
  };
  return [choice('Concurrent writes', { name: 'rule', value: rule, onchange }, RULES), consistency, warning];
}

/** @param {typeof STORAGE} storage */
const storageFields = ({ when_full: whenFull, compression }) =>
  el(
    'fieldset',
    {},
    el('legend', {}, 'Storage'),
    field('Maximum size', { name: 'size', placeholder: 'unchanged' }, 'Per node, such as 2GiB'),
    choice('When full', { name: 'full', value: whenFull }, { reject: 'Reject writes', evict: 'Evict entries' }),
    choice('Compression', { name: 'compression', value: compression }, { none: 'none', zstd: 'zstd' }),
  );

/**
 * Only the properties that the user has edited, so that someone else's concurrent change to another one is kept.
 * @param {Values} values
 * @param {Record<string, unknown>} before
 */
function edited(values, before) {
  const rule = values('rule') || before.conflict_rule;
  const consistency = rule !== 'strong' && { level: values('level'), r: Number(values('r')), w: Number(values('w')) };
  const storage = {
    max_bytes: values('size') || undefined,
    when_full: values('full'),
    compression: values('compression'),
  };
  const entered = Object.entries({ conflict_rule: rule, ...consistency, ...storage });
  return Object.fromEntries(entered.filter(([name, value]) => value !== before[name]));
}

/** @param {App} app */
function create(app) {
  const content = [
    field('Name', { name: 'bucket', ...NAME }, isOperator(app) ? undefined : `You own ${owned(app).join(', ')}`),
    propertyFields(DEFAULTS, false),
    storageFields(STORAGE),
    isOperator(app) && limitFields(NO_LIMITS),
  ];
  dialog({ title: 'New bucket', content, confirm: 'Create' }, async (values) => {
    const bucket = values('bucket');
    if (!owns(app, bucket)) {
      throw new Problem({ detail: `You can’t create ${bucket}, because you own only ${owned(app).join(', ')}` });
    }
    const properties = edited(values, { ...DEFAULTS, ...STORAGE });
    await send('POST', '/v1/buckets', { bucket, properties, limits: limitsFrom(values) });
    await app.refresh('bucketSettings');
    const created = app.feeds.bucketSettings.data?.find((one) => one.bucket === bucket);
    if (created) {
      app.local.counts?.data?.push({ ...created, keys: 0, live_bytes: 0, dead_records: 0, dead_bytes: 0 });
      notify('ok', `Created ${bucket}.`);
    } else {
      notify('ok', `${bucket} is ready. A bucket with default settings is listed once it has a key.`);
      location.hash = `#keys/${encodeURIComponent(bucket)}`;
    }
  });
}

/**
 * @param {App} app
 * @param {Bucket} bucket
 */
function configure(app, { bucket, ...before }) {
  const content = [before.conflict_rule !== 'strong' && propertyFields(before, true), storageFields(before)];
  dialog({ title: `Settings of ${bucket}`, content, confirm: 'Save' }, async (values) => {
    await send('PATCH', confirmedPath(bucket), edited(values, before));
    notify('ok', `Saved the settings of ${bucket}.`);
    await app.refresh('bucketSettings');
  });
}

/**
 * @param {App} app
 * @param {Bucket} bucket
 */
function limit(app, { bucket, limits }) {
  dialog({ title: `Limits of ${bucket}`, content: limitFields(limits), confirm: 'Save' }, async (values) => {
    await send('PUT', `/v1/buckets/${segment(bucket)}/limits`, limitsFrom(values));
    notify('ok', `Saved the limits of ${bucket}.`);
    await app.refresh('bucketSettings');
  });
}

/**
 * @param {App} app
 * @param {string} bucket
 */
function drop(app, bucket) {
  const content = el('p', {}, 'This deletes every key in the bucket, and can’t be undone.');
  dialog({ title: `Drop ${bucket}?`, content, confirm: 'Drop', kind: 'danger', typed: bucket }, async () => {
    const { keys } = await send('DELETE', confirmedPath(bucket), undefined);
    notify('ok', `Dropped ${bucket} and deleted ${several(keys, 'key')}.`);
    delete app.local.counts;
    await app.refresh('bucketSettings');
  });
}

/** @param {string} bucket */
const confirmedPath = (bucket) => `/v1/buckets/${segment(bucket)}?confirm=${segment(bucket)}`;
