/** What the current user may do. It only decides which views and buttons are offered: the nodes check every request. */

/** @import { App } from './types.js' */

/** @param {App} app */
export function isOperator(app) {
  const me = app.feeds.whoami.data;
  return me !== undefined && (me.open || me.rights.some((right) => right.role === 'operator'));
}

/**
 * The bucket names and patterns that the user owns.
 * @param {App} app
 */
export function owned(app) {
  const rights = app.feeds.whoami.data?.rights ?? [];
  return isOperator(app) ? ['*'] : rights.filter((right) => right.role === 'owner').map((right) => right.buckets);
}

/** @param {App} app */
export const isOwner = (app) => owned(app).length > 0;

/**
 * @param {App} app
 * @param {string} bucket A name or a pattern.
 */
export const owns = (app, bucket) => owned(app).some((pattern) => matches(pattern, bucket));

/**
 * Whether the user may edit the keys of a bucket. The console reads a key before it changes it.
 * @param {App} app
 * @param {string} bucket
 */
export function mayEdit(app, bucket) {
  const rights = app.feeds.whoami.data?.rights.filter((right) => matches(right.buckets, bucket)) ?? [];
  return owns(app, bucket) || ['read', 'write'].every((role) => rights.some((right) => right.role === role));
}

/** @type {(pattern: string, bucket: string) => boolean} */
const matches = (pattern, bucket) =>
  pattern.endsWith('*') ? bucket.startsWith(pattern.slice(0, -1)) : pattern === bucket;
