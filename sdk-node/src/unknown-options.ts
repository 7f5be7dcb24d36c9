/** Refuses unknown options, because ignoring one could change what a call does. `options.ts` checks the values. */

import { types } from 'node:util';

import { Context } from './context.js';
import { CLIENT_OPTION_NAMES } from './generated/options.js';
import { wrongType } from './options.js';

/** The options that a method takes. */
export class OptionNames {
  readonly #known: ReadonlySet<string>;

  /** With `refusesUnset`, even `undefined` counts: `{ prefix: undefined }` must not make a call delete everything. */
  constructor(
    known: string,
    private readonly refusesUnset = false,
  ) {
    this.#known = new Set(known.split(' '));
  }

  /** Throws a `TypeError` if there are unknown options. */
  check(options: unknown): void {
    if (options === undefined || options === null) {
      return;
    }
    if (typeof options !== 'object' || options instanceof Context || isData(options)) {
      throw wrongType('options', 'an object', options);
    }
    for (const name in options) {
      if (!this.#known.has(name) && (this.refusesUnset || (Reflect.get(options, name) ?? null) !== null)) {
        throw new TypeError(`${name}: unsupported option; the options are ${[...this.#known].join(', ')}`);
      }
    }
  }
}

/** An entry of `deleteMany` may have any other fields, as the items of a scan do, but no context under another name. */
export function checkDeleteEntry(entry: object): void {
  for (const [name, value] of Object.entries(entry)) {
    if (name !== 'context' && value instanceof Context) {
      throw new TypeError(`${name}: unsupported option; use context`);
    }
  }
}

/** Whether an object is data that was passed in place of options, such as the members in `set.delete(['ann'])`. */
function isData(value: object): boolean {
  if (Object.getPrototypeOf(value) === Object.prototype) {
    return Symbol.iterator in value;
  }
  const kinds = [types.isPromise, types.isRegExp, types.isDate, types.isAnyArrayBuffer];
  return Symbol.iterator in value || Symbol.asyncIterator in value || kinds.some((isKind) => isKind(value));
}

const CALL = 'level r w n timeoutMs signal session';
const INDEX_RANGE = 'equal start end level timeoutMs signal';
const HANDLE = 'level r w timeoutMs ttlMs traceparent session maxStalenessMs';
const BUCKET = `${HANDLE} codec resolver`;

export const CALL_OPTIONS = new OptionNames(CALL);
export const VIEW_OPTIONS = new OptionNames(`${CALL} bigint numbers`);
export const GET_OPTIONS = new OptionNames(`${CALL} renewMs`);
export const WAIT_OPTIONS = new OptionNames('timeoutMs signal');
export const PUT_OPTIONS = new OptionNames(`${CALL} context ttlMs expiresAt`);
export const DELETE_OPTIONS = new OptionNames(`${CALL} context`);
export const BATCH_OPTIONS = new OptionNames(`${CALL} returnErrors`);
export const PUT_MANY_OPTIONS = new OptionNames(`${CALL} ttlMs returnErrors`);
export const PUT_ENTRY = new OptionNames('key value context ttlMs');
/** Of `update`, `compareAndSet`, and setting scores. */
export const CHANGE_OPTIONS = new OptionNames(`${CALL} ttlMs`);
/** Of the changes of counters, sets and maps. */
export const EDIT_OPTIONS = new OptionNames(`${CALL} ttlMs idempotencyKey`);
export const INCREMENT_OPTIONS = new OptionNames(`${CALL} ttlMs minimum maximum idempotencyKey`);
export const MAP_CHANGES = new OptionNames('put increment remove', true);
export const LOCK_OPTIONS = new OptionNames('ttlMs waitMs holder autoRenew timeoutMs signal');
export const SCAN_OPTIONS = new OptionNames(`${CALL} values prefix segment after limit`);
export const LIST_OPTIONS = new OptionNames(`${CALL} values prefix start end after limit reverse`);
export const ITERATE_OPTIONS = new OptionNames(`${CALL} values prefix start end pageSize reverse`);
export const INDEX_LIST_OPTIONS = new OptionNames(`${INDEX_RANGE} after limit reverse`);
export const INDEX_ITERATE_OPTIONS = new OptionNames(`${INDEX_RANGE} pageSize reverse`);
export const INDEX_COUNT_OPTIONS = new OptionNames(INDEX_RANGE);
export const GROUP_OPTIONS = new OptionNames(CALL, true);
export const TRIM_OPTIONS = new OptionNames(`${CALL} keepLast`, true);
export const TOP_OPTIONS = new OptionNames(`${CALL} after bigint numbers`);
export const TRANSACTION_OPTIONS = new OptionNames('idempotencyKey');
export const PUT_ACTION = new OptionNames('ifAbsent context ttlMs');
export const DELETE_ACTION = new OptionNames('context');
export const INCREMENT_ACTION = new OptionNames('minimum maximum ttlMs');
export const CHECK_ACTION = new OptionNames('context absent');
export const COMMIT_OPTIONS = new OptionNames('level timeoutMs signal');
export const FEED_OPTIONS = new OptionNames('since existing segment timeoutMs signal');
export const WATCH_OPTIONS = new OptionNames('prefix segment since resync timeoutMs signal');
export const BUCKET_OPTIONS = new OptionNames(BUCKET);
export const HANDLE_OPTIONS = new OptionNames(HANDLE);
export const GROUP_HANDLE_OPTIONS = new OptionNames(`${BUCKET} expiresAt`);
export const ENSURE_BUCKET_OPTIONS = new OptionNames(
  `${BUCKET} conflictRule maxBytes whenFull compression feed deletionProtection indexes groupIndexes signal`,
);
export const CLIENT_OPTIONS = new OptionNames(CLIENT_OPTION_NAMES);
