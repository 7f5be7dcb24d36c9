/** Tells rankings from other groups. Nodes store no such mark: a group is a ranking while all its items are scores. */

/** @import { Scope } from './types.js' */

import { Problem, countRanking, listKeys, readKey } from './api.js';

/** A score that is stored as a plain value, once its line breaks and tabs are spaces. */
const SCORE = /^ *\{ *"(?:score|best)" *: *([+-]?\d+) *\} *$/;

/**
 * @param {Scope} scope
 * @returns {Promise<boolean>}
 */
export async function isRanking(scope) {
  if (!scope.group) {
    return false;
  }
  // Nodes load a whole group into memory to count it as a ranking. One item rules out most groups before that.
  const [first] = (await listKeys(scope, { limit: 1 })).keys;
  const [value] = first ? (await readKey(scope, first.key)).siblings : [];
  if (!value || !(value.type === 'counter' || isScore(value.bytes))) {
    return false;
  }
  try {
    return (await countRanking(scope)) > 0;
  } catch (problem) {
    if (problem instanceof Problem && ['invalid_request', 'too_large'].includes(problem.code)) {
      return problem.code === 'too_large';
    }
    throw problem;
  }
}

/**
 * Fails if storing this item would make a ranking unreadable.
 * @param {Scope} scope
 * @param {Uint8Array} key
 * @param {Uint8Array} value
 */
export async function protectRanking(scope, key, value) {
  if ((utf8(key) === null || !isScore(value)) && (await isRanking(scope))) {
    throw new Problem({
      detail:
        'This group is a ranking, and an item that is not a score would break it, so nothing was stored. ' +
        'Give the member a text name and a value such as `{"score":100}`',
    });
  }
}

/** @param {Uint8Array} value */
function isScore(value) {
  const [, digits] = SCORE.exec(utf8(value)?.replace(/[\t\r\n]/g, ' ') ?? '') ?? [];
  return digits !== undefined && BigInt.asIntN(64, BigInt(digits)) === BigInt(digits);
}

/** @param {Uint8Array} bytes */
function utf8(bytes) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}
