/**
 * JSON as all Quorate clients write it: sorted names and no spaces, so that equal values are equal bytes. Unlike
 * `JSON.stringify` and `JSON.parse`, these functions fail where data would be lost.
 */

import { types } from 'node:util';

import { Decimal, survivesAsNumber } from './decimal.js';
import { wrongType } from './options.js';

/** Any JSON value. */
export type Json = null | boolean | number | string | readonly Json[] | { readonly [name: string]: Json };

/** Options for reading JSON. */
export interface JsonOptions {
  /** Reads integers beyond `Number.MAX_SAFE_INTEGER` as `bigint`s. By default they cause a `DecodeError`. */
  readonly bigint?: boolean | undefined;
  /**
   * How to read a number that a `number` would round: as a `codecs.Decimal`, or rounded. By default it causes a
   * `DecodeError`. Integers are never rounded.
   */
  readonly numbers?: 'decimal' | 'float' | undefined;
}

/** Reads every number without loss. */
export const EXACT: JsonOptions = { bigint: true, numbers: 'decimal' };

/** Every number that would be rounded has 16 digits, or an exponent of three. */
const MAY_BE_LONG = /[\d.]{16}|[eE][+-]?\d{3}/;

const INTEGER = /^-?\d+$/;

export function stringifyJson(value: unknown): string {
  return stringifyDefined(value, '', new Set());
}

export function parseJson(json: string, options?: JsonOptions): unknown {
  if (!MAY_BE_LONG.test(json)) {
    return JSON.parse(json);
  }
  return JSON.parse(json, (_name: string, item: unknown, { source = '' }: { source?: string } = {}): unknown =>
    typeof item !== 'number' || isNumber(source, options) ? item : longNumber(source, options),
  );
}

/** Whether a JSON number is read as a `number`. */
function isNumber(text: string, options: JsonOptions | undefined): boolean {
  if (INTEGER.test(text)) {
    return Number.isSafeInteger(Number(text));
  }
  return options?.numbers === 'float' ? Number.isFinite(Number(text)) : survivesAsNumber(text);
}

function longNumber(text: string, options: JsonOptions | undefined): bigint | Decimal {
  const isInteger = INTEGER.test(text);
  if (isInteger && options?.bigint) {
    return BigInt(text);
  }
  if (options?.numbers === 'decimal') {
    return new Decimal(text);
  }
  throw new RangeError(
    isInteger
      ? 'an integer exceeds Number.MAX_SAFE_INTEGER; read it with { bigint: true }'
      : `the number ${text} would be rounded; read it with { numbers: 'decimal' }, or allow that with { numbers: 'float' }`,
  );
}

function stringifyDefined(value: unknown, name: string, parents: Set<object>): string {
  const json = stringify(value, name, parents);
  if (json === undefined) {
    throw notJson(value);
  }
  return json;
}

/** Returns `undefined` for `undefined`, which an object omits. */
function stringify(given: unknown, name: string, parents: Set<object>): string | undefined {
  if (given instanceof Decimal) {
    return given.text;
  }
  // Their `toJSON` gives an object of numbers, and `null`.
  if (Buffer.isBuffer(given) || (types.isDate(given) && Number.isNaN(given.getTime()))) {
    throw notJson(given);
  }
  const converted = hasToJson(given) ? given.toJSON(name) : given;
  const value: unknown = types.isBoxedPrimitive(converted) ? converted.valueOf() : converted;
  if (typeof value === 'bigint') {
    return String(value);
  }
  if (typeof value === 'number') {
    return stringifyNumber(value);
  }
  if (value === undefined || value === null || typeof value === 'string' || typeof value === 'boolean') {
    return JSON.stringify(value);
  }
  if (typeof value !== 'object' || !(Array.isArray(value) || isRecord(value))) {
    throw notJson(value);
  }
  if (parents.has(value)) {
    throw new TypeError('value: a circular structure cannot be written as JSON');
  }
  parents.add(value);
  const json = Array.isArray(value) ? stringifyArray(value, parents) : stringifyObject(value, parents);
  parents.delete(value);
  return json;
}

/** Whether an object's properties are its data, unlike those of a `Map`, an `Error` or a class with only private fields. */
function isRecord(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  // Compared by depth, because each realm has its own `Object.prototype`.
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null;
  return isPlain || (Object.prototype.toString.call(value) === '[object Object]' && Object.keys(value).length > 0);
}

function notJson(value: unknown): TypeError {
  const { message } = wrongType('value', 'a JSON value', value);
  return new TypeError(`${message}; convert it to a plain object, an array, a string or null`);
}

function stringifyNumber(value: number): string {
  if (!Number.isFinite(value)) {
    throw wrongType('value', 'a finite number', value);
  }
  // With an exponent, every reader takes it for the floating-point number that it is, not for an exact integer.
  return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
}

function stringifyArray(items: readonly unknown[], parents: Set<object>): string {
  return `[${Array.from(items, (item, at) => stringifyDefined(item, String(at), parents)).join(',')}]`;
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
