/**
 * Resolvers: client-side functions that merge a key's concurrent values into one.
 *
 * A resolver receives all concurrent values, oldest first, and returns one value. Set it on a bucket
 * (`db.bucket('carts', { resolver })`) to apply it in `found.value`. It must be a pure function of its input, so that
 * all readers agree.
 */

import * as codecs from './codecs.js';
import { EXACT, parseJson, stringifyJson } from './json.js';
import { wrongType } from './options.js';

/** The separator of sets with one member on each line. */
const LINE = '\n';

/** The value that was written last, by the clocks of the nodes. The others are lost: fine for caches, wrong for carts. */
export function lastWritten<T = Buffer>(values: readonly T[]): T {
  return (values.length === 0 ? Buffer.alloc(0) : values.at(-1)) as T;
}

/**
 * The union of values that are sets with one member on each line, sorted.
 *
 * A member that one writer removed comes back when another wrote the set at the same time: the shopping cart of Dynamo.
 */
export function unionOfLines(values: readonly Buffer[]): Buffer {
  const lines = new Set(values.flatMap((value) => value.toString('latin1').split(LINE)).filter((line) => line !== ''));
  // As bytes, so that members that are not UTF-8 are kept unchanged.
  return Buffer.from([...lines].sort().join(LINE), 'latin1');
}

/** The union of values that are JSON arrays of strings or numbers, sorted by their JSON. */
export function unionOfJsonSets(values: readonly Buffer[]): Buffer {
  const members = values.flatMap((value): unknown[] => {
    const array = parseJson(codecs.text.decode(value), EXACT);
    if (!Array.isArray(array)) {
      throw wrongType('unionOfJsonSets', 'JSON arrays', array);
    }
    return array;
  });
  return Buffer.from(`[${[...new Set(members.map(stringifyJson))].sort().join(',')}]`);
}
