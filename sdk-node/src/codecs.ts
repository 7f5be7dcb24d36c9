/** The built-in codecs. Set one on a bucket: `db.bucket('products', { codec: codecs.json<Product>() })`. */

import { isUtf8 } from 'node:buffer';

import { type Json, type JsonOptions, parseJson, stringifyJson } from './json.js';
import { type Codec, wellFormed, wrongType } from './options.js';

export { Decimal } from './decimal.js';

/** Strings, stored as UTF-8. */
export const text: Codec<string> = {
  encode(value) {
    return wellFormed('value', value);
  },
  decode(data) {
    if (!isUtf8(data)) {
      throw new TypeError('it is not UTF-8 text');
    }
    return data.toString();
  },
};

/**
 * JSON, written with sorted names and no spaces. What JSON would lose is refused with a `TypeError`: `NaN`, infinities,
 * `Map`s, `Set`s, bytes, functions, and `undefined` in an array. An object with `toJSON`, such as a `Date`, is stored as
 * the result of that method.
 *
 * `parse` checks or converts each value that is read, and may be the `parse` function of a schema. Without it, nothing
 * checks that a stored value is a `T`. `update` keeps the fields that `parse` leaves out.
 */
export function json<T = Json>(parse?: (value: unknown) => T, options?: JsonOptions): Codec<T> {
  if (parse !== undefined && typeof parse !== 'function') {
    throw wrongType('parse', 'a function', parse);
  }
  if (![undefined, 'decimal', 'float'].includes(options?.numbers)) {
    throw wrongType('numbers', "'decimal' or 'float'", options?.numbers);
  }
  return {
    storesJson: true,
    encode: stringifyJson,
    decode(data) {
      const value = parseJson(text.decode(data), options);
      return parse === undefined ? (value as T) : parse(value);
    },
  };
}
