/**
 * JSON as all Quorate clients write it: sorted names and no spaces, so that equal values are equal bytes. Unlike
 * `JSON.stringify` and `JSON.parse`, these functions fail where data would be lost.
 */

import { types } from 'node:util';

import { Decimal } from './decimal.js';
import { native } from './native.js';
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

/** A string without such characters is written as it is, between quotes. */
const MAY_BE_ESCAPED = /[^ !#-[\]-\ud7ff]/;

export function stringifyJson(value: unknown): string {
  return stringifyDefined(value, '', []);
}

export function parseJson(json: string, options?: JsonOptions): unknown {
  const unsafe = MAY_BE_LONG.test(json) ? native.unsafeNumbers(json) : [];
  if (unsafe.length === 0) {
    return JSON.parse(json);
  }
  const texts = new Set(unsafe);
  return JSON.parse(json, (_name: string, item: unknown, { source = '' }: { source?: string } = {}): unknown =>
    typeof item === 'number' && texts.has(source) ? unsafeNumber(source, options) : item,
  );
}

function unsafeNumber(text: string, options: JsonOptions | undefined): number | bigint | Decimal {
  const isInteger = INTEGER.test(text);
  if (!isInteger && options?.numbers === 'float' && Number.isFinite(Number(text))) {
    return Number(text);
  }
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

function stringifyDefined(value: unknown, name: string | number, parents: object[]): string {
  const json = stringify(value, name, parents);
  if (json === undefined) {
    throw notJson(value);
  }
  return json;
}

/** Returns `undefined` for `undefined`, which an object omits. */
function stringify(given: unknown, name: string | number, parents: object[]): string | undefined {
  if (given instanceof Decimal) {
    return given.text;
  }
  const value = typeof given === 'object' && given !== null ? converted(given, name) : given;
  if (typeof value === 'string') {
    return stringifyString(value);
  }
  if (typeof value === 'number') {
    return stringifyNumber(value);
  }
  if (value === undefined) {
    return undefined;
  }
  if (value === null || typeof value === 'boolean' || typeof value === 'bigint') {
    return String(value);
  }
  if (typeof value !== 'object' || !(Array.isArray(value) || isRecord(value))) {
    throw notJson(value);
  }
  if (parents.includes(value)) {
    throw new TypeError('value: a circular structure cannot be written as JSON');
  }
  parents.push(value);
  const json = Array.isArray(value) ? stringifyArray(value, parents) : stringifyObject(value, parents);
  parents.pop();
  return json;
}

/** Applies `toJSON`, and unwraps a boxed primitive. */
function converted(given: object, name: string | number): unknown {
  const prototype: unknown = Object.getPrototypeOf(given);
  // The tests of `types` are native calls, which most objects don't need.
  if ((prototype === Object.prototype || prototype === Array.prototype) && !hasToJson(given)) {
    return given;
  }
  // Their `toJSON` gives an object of numbers, and `null`.
  if (Buffer.isBuffer(given) || (types.isDate(given) && Number.isNaN(given.getTime()))) {
    throw notJson(given);
  }
  const value = hasToJson(given) ? given.toJSON(String(name)) : given;
  return types.isBoxedPrimitive(value) ? value.valueOf() : value;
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

function stringifyString(value: string): string {
  return MAY_BE_ESCAPED.test(value) ? JSON.stringify(value) : `"${value}"`;
}

function stringifyArray(items: readonly unknown[], parents: object[]): string {
  let json = '[';
  for (let at = 0; at < items.length; at += 1) {
    json += `${at === 0 ? '' : ','}${stringifyDefined(items[at], at, parents)}`;
  }
  return `${json}]`;
}

function stringifyObject(object: object, parents: object[]): string {
  let members = '';
  for (const name of Object.keys(object).sort(byCodePoint)) {
    const json = stringify((object as Record<string, unknown>)[name], name, parents);
    if (json !== undefined) {
      members += `${members === '' ? '' : ','}${stringifyString(name)}:${json}`;
    }
  }
  return `{${members}}`;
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
