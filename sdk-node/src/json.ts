/**
 * JSON as all Quorate clients write it: sorted names and no spaces, so that equal values are equal bytes. Unlike
 * `JSON.stringify` and `JSON.parse`, these functions fail where data would be lost.
 */

import { randomUUID } from 'node:crypto';
import { types } from 'node:util';

import { wrongType } from './options.js';

/** Any JSON value. */
export type Json = null | boolean | number | string | readonly Json[] | { readonly [name: string]: Json };

/** Options for reading JSON. */
export interface JsonOptions {
  /** Reads integers beyond `Number.MAX_SAFE_INTEGER` as `bigint`s. By default they cause a `DecodeError`. */
  readonly bigint?: boolean | undefined;
}

/** Every unsafe integer has at least 16 digits. */
const LONG_DIGITS = /\d{16}/;

/** The strings and numbers of valid JSON. Strings are matched so that the digits in them are skipped. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

const INTEGER = /^-?\d+$/;

export function stringifyJson(value: unknown): string {
  const json = stringify(value, '', new Set());
  if (json === undefined) {
    throw wrongType('value', 'a JSON value', value);
  }
  return json;
}

export function parseJson(json: string, options?: JsonOptions): unknown {
  const value: unknown = JSON.parse(json);
  if (!LONG_DIGITS.test(json)) {
    return value;
  }
  // Before Node 22 a reviver does not see a number's digits, so unsafe integers pass through it as marked strings.
  const mark = randomUUID();
  const marked = json.replace(TOKENS, (token) => {
    if (!INTEGER.test(token) || Number.isSafeInteger(Number(token))) {
      return token;
    }
    if (!options?.bigint) {
      throw new RangeError('an integer exceeds Number.MAX_SAFE_INTEGER; read it with { bigint: true }');
    }
    return `"${mark}${token}"`;
  });
  const revive = (_name: string, item: unknown): unknown =>
    typeof item === 'string' && item.startsWith(mark) ? BigInt(item.slice(mark.length)) : item;
  return marked === json ? value : JSON.parse(marked, revive);
}

/** Returns `undefined` for what `JSON.stringify` omits. */
function stringify(given: unknown, name: string, parents: Set<object>): string | undefined {
  const converted = hasToJson(given) ? given.toJSON(name) : given;
  const value: unknown = types.isBoxedPrimitive(converted) ? converted.valueOf() : converted;
  if (typeof value === 'bigint') {
    return String(value);
  }
  if (typeof value === 'number') {
    return stringifyNumber(value);
  }
  if (typeof value !== 'object' || value === null) {
    return JSON.stringify(value);
  }
  if (types.isMap(value) || types.isSet(value) || types.isPromise(value)) {
    throw wrongType('value', 'a JSON value', value);
  }
  if (parents.has(value)) {
    throw new TypeError('value: a circular structure cannot be written as JSON');
  }
  parents.add(value);
  const json = Array.isArray(value) ? stringifyArray(value, parents) : stringifyObject(value, parents);
  parents.delete(value);
  return json;
}

function stringifyNumber(value: number): string {
  if (!Number.isFinite(value)) {
    throw wrongType('value', 'a finite number', value);
  }
  // With an exponent, every reader takes it for the floating-point number that it is, not for an exact integer.
  return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
}

function stringifyArray(items: readonly unknown[], parents: Set<object>): string {
  return `[${Array.from(items, (item, at) => stringify(item, String(at), parents) ?? 'null').join(',')}]`;
}

function stringifyObject(object: object, parents: Set<object>): string {
  const members: string[] = [];
  for (const [name, item] of Object.entries(object).sort(([one], [other]) => byCodePoint(one, other))) {
    const json = stringify(item, name, parents);
    if (json !== undefined) {
      members.push(`${JSON.stringify(name)}:${json}`);
    }
  }
  return `{${members.join(',')}}`;
}

/** The order of Rust and Python. JavaScript's own compares UTF-16 units, which differs above U+FFFF. */
function byCodePoint(one: string, other: string): number {
  let at = 0;
  while (at < one.length && one[at] === other[at]) {
    at += 1;
  }
  return (one.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1);
}

function hasToJson(value: unknown): value is { toJSON(name: string): unknown } {
  return typeof value === 'object' && value !== null && 'toJSON' in value && typeof value.toJSON === 'function';
}
