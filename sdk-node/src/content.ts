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
export function pairs<U>(texts: readonly string[], convert: (value: string, name: string) => U): [string, U][] {
  const all: [string, U][] = [];
  for (let at = 1; at < texts.length; at += 2) {
    const name = texts[at - 1] ?? '';
    all.push([name, convert(texts[at] ?? '', name)]);
  }
  return all;
}
