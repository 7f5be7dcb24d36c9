/** The built-in codecs. Set one on a bucket: `db.bucket('products', { codec: codecs.json<Product>() })`. */

import { isUtf8 } from 'node:buffer';

import { type Json, type JsonOptions, parseJson, stringifyJson } from './json.js';
import { type Codec, wellFormed, wrongType } from './options.js';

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
 * JSON, written with sorted names and no spaces. `NaN`, infinities, `Map`s and `Set`s are refused with a `TypeError`.
 *
 * `parse` checks or converts each value that is read, and may be the `parse` function of a schema. Without it, nothing
 * checks that a stored value is a `T`.
 */
export function json<T = Json>(parse?: (value: unknown) => T, options?: JsonOptions): Codec<T> {
  if (parse !== undefined && typeof parse !== 'function') {
    throw wrongType('parse', 'a function', parse);
  }
  return {
    encode: stringifyJson,
    decode(data) {
      const value = parseJson(text.decode(data), options);
      return parse === undefined ? (value as T) : parse(value);
    },
  };
}
