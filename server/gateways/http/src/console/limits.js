/** Rate limits and storage quotas, which both buckets and users have. */

/** @import { Limits, Values } from './types.js' */

import { bytes, count, el } from './charts.js';
import { exact, field } from './forms.js';

/** @type {Limits} */
export const NO_LIMITS = { operations_per_second: 0, bytes_per_second: 0, stored_bytes: 0 };

const UNITS = { TiB: 2 ** 40, TB: 1e12, GiB: 2 ** 30, GB: 1e9, MiB: 2 ** 20, MB: 1e6, KiB: 2 ** 10, kB: 1e3 };

/** @param {Limits} limits */
export function limitsCell({ operations_per_second: operations, bytes_per_second: rate, stored_bytes: stored }) {
  const lines = [
    operations && `${count(operations)} ops/s`,
    rate && `${bytes(rate)}/s`,
    stored && `${bytes(stored)} stored`,
  ].filter(Boolean);
  return lines.length === 0 ? '–' : lines.map((line) => el('div.unbroken', {}, line));
}

/** @param {Limits} limits */
export function limitFields({ operations_per_second: operations, bytes_per_second: rate, stored_bytes: stored }) {
  const placeholder = 'unlimited';
  return el(
    'fieldset',
    {},
    el('legend', {}, 'Limits per node'),
    field('Operations/s', {
      name: 'operations',
      type: 'number',
      min: 0,
      value: operations || '',
      placeholder,
    }),
    field('Bytes/s', { name: 'rate', value: rate ? exact(rate, UNITS) : '', placeholder }, 'Such as 10MiB'),
    field('Stored bytes', { name: 'stored', value: stored ? exact(stored, UNITS) : '', placeholder }, 'Such as 100GiB'),
  );
}

/** @param {Values} values */
export const limitsFrom = (values) => ({
  operations_per_second: Number(values('operations')),
  bytes_per_second: values('rate') || 0,
  stored_bytes: values('stored') || 0,
});
