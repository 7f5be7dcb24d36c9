/**
 * Resolvers: functions that merge the concurrent values of a key into one, in the client.
 *
 * A resolver gets all concurrent values, the last written at the end, and returns one value. Give it to a bucket
 * (`db.bucket('carts', { resolver })`), where `found.value` applies it. It must return the same result for the same values and must
 * not depend on anything else: different readers have to agree.
 */

/** The separator of sets with one member on each line. */
const LINE = '\n';

/** The value that was written last, by the clocks of the nodes. The others are lost: fine for caches, wrong for carts. */
export function lastWritten(values: readonly Buffer[]): Buffer {
  return values.at(-1) ?? Buffer.alloc(0);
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
  const members = values.flatMap((value) => JSON.parse(value.toString()) as unknown[]);
  return Buffer.from(`[${[...new Set(members.map((member) => JSON.stringify(member)))].sort().join(',')}]`);
}
