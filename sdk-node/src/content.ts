/** Decodes the counters, sets and maps that gets, scans, lists and watches return as bytes. */

import type { Decimal } from './decimal.js';
import { EXACT, type Json, parseJson } from './json.js';
import { native } from './native.js';

/** The content of a counter, a set or a map. Numbers that a `number` would round are `bigint`s or `codecs.Decimal`s. */
export type Content = number | bigint | Set<string> | Map<string, Json | bigint | Decimal>;

/**
 * Decodes the stored values of a counter, set or map. Returns `undefined` for any other value.
 *
 * @internal
 */
export function contentOf(values: readonly Buffer[]): Content | undefined {
  const view = native.view([...values]);
  const parse = (json: string): unknown => parseJson(json, EXACT);
  switch (view?.kind) {
    case 'counter':
      return parse(view.texts[0] ?? '0') as Content;
    case 'set':
      return new Set(view.texts);
    case 'map':
      return new Map(pairs(view.texts, parse)) as Content;
    default:
      return undefined;
  }
}

/** Converts a list of names and values in turn. */
export function pairs<V, U>(texts: readonly V[], convert: (value: V, name: string) => U): [string, U][] {
  const pair = (name: string, value: V): [string, U] => [name, convert(value, name)];
  return texts.flatMap((value, at): [string, U][] => (at % 2 === 0 ? [] : [pair(String(texts[at - 1]), value)]));
}
