/** The editor's expiry field. It takes a TTL, or a time, with which a saved value keeps the expiry of the old one. */

/** @import { Expiry } from './types.js' */

import { Problem, nodeTime } from './api.js';

const TIME = /^(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) *(UTC|Z|[+-]\d\d:\d\d)$/i;

/**
 * The field's text for a value that the node reports with this expiry.
 * @param {string | null} expires
 */
export const expiryText = (expires) => (expires ? `${expires} UTC` : '');

/**
 * The parameters of a put. The node parses a TTL.
 * @param {string} typed
 * @returns {Expiry}
 */
export function parseExpiry(typed) {
  const text = typed.trim();
  if (!/^\d{4}-/.test(text)) {
    return text === '' ? {} : { ttl: text };
  }
  const [, date, time, zone = ''] = TIME.exec(text) ?? [];
  const rfc3339 = `${date}T${time?.padEnd(8, ':00')}${zone.toUpperCase().replace('UTC', 'Z')}`;
  const at = Date.parse(rfc3339);
  if (date === undefined || Number.isNaN(at)) {
    throw new Problem({ detail: 'Enter a TTL such as 12h, or a time with its zone such as 2030-01-31 12:00:00 UTC' });
  }
  if (at <= nodeTime()) {
    throw new Problem({ detail: 'The expiry time has passed, so nothing was stored. Enter a new TTL, or none' });
  }
  return { expires_at: rfc3339 };
}
