/** Checks and converts each type of client option, for `generated/options.ts`. */

import { type ClientOptions, type Level, levelNumber, wrongType } from './options.js';

export { milliseconds } from './options.js';

/** The highest count in the settings. */
const COUNT_MAX = 0xffff_ffff;

export function level(_name: string, level: Level | undefined): number {
  return levelNumber(level);
}

export function addresses(endpoints: string | Iterable<string>): string {
  if (typeof endpoints === 'string') {
    return endpoints;
  }
  if (typeof endpoints?.[Symbol.iterator] !== 'function') {
    throw wrongType('endpoints', "an address like '127.0.0.1:7601', or several", endpoints);
  }
  return [...endpoints].map((endpoint) => text('endpoint', endpoint)).join(',');
}

/** The addresses of each region. A string is one region. */
export function regions(name: string, given: ClientOptions['failover']): string[] {
  const failover = given ?? [];
  if (typeof failover[Symbol.iterator] !== 'function') {
    throw wrongType(name, 'a list with the addresses of each region', failover);
  }
  return typeof failover === 'string' ? [failover] : [...failover].map(addresses);
}

/** A count; 0 for the Rust client's default. */
export function count(name: string, count: number | undefined): number {
  if (count === undefined) {
    return 0;
  }
  if (!Number.isInteger(count) || count < 1 || count > COUNT_MAX) {
    throw wrongType(name, 'a positive integer', count);
  }
  return count;
}

/** A flag as a field to spread, so that an unset one does not override the URL. */
export function flag(name: string, flag: boolean | undefined): Record<string, boolean> {
  if (flag !== undefined && typeof flag !== 'boolean') {
    throw wrongType(name, 'true or false', flag);
  }
  return flag === undefined ? {} : { [name]: flag };
}

/** Text; empty for the Rust client's default. */
export function text(name: string, text: string | undefined): string {
  if (text !== undefined && typeof text !== 'string') {
    throw wrongType(name, 'a string', text);
  }
  return text ?? '';
}
