/** The names of keys and groups in the cells of tables. */

/** @import { Named } from './types.js' */

import { bytesOf, encodeKey, fromBase64, hexOf, textOf } from './api.js';
import { el } from './charts.js';

/**
 * A link to a key, a group or a bucket in the Keys view, with what contains it.
 * @param {Named} named
 */
export function nameCell(named) {
  /** @param {'key' | 'group'} name */
  const decode = (name) => (name in named ? bytesOf(named[name]) : fromBase64(named[`${name}_base64`] ?? ''));
  /** @param {Uint8Array | null} name */
  const shown = (name) => (textOf(name)?.trim() ? textOf(name) : `hex ${hexOf(name)}`);
  const [key, group] = [decode('key'), decode('group')];
  const scope = `#keys/${encodeURIComponent(named.bucket)}${group?.length ? `:${encodeKey(group)}` : ''}`;
  if (key?.length) {
    const within = group?.length ? `${named.bucket}, group ${shown(group)}` : named.bucket;
    return [el('a.text', { href: `${scope}/${encodeKey(key)}` }, shown(key)), el('small', {}, within)];
  }
  if (group?.length) {
    return [el('a.text', { href: scope }, `group ${shown(group)}`), el('small', {}, named.bucket)];
  }
  return named.bucket === '*' ? el('b', {}, 'All buckets') : el('a', { href: scope }, el('b', {}, named.bucket));
}
