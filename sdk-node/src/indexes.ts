/** Secondary indexes: queries by the fields of JSON values. This file converts arguments and results. */

import { inspect, types } from 'node:util';

import { ask, type Scope } from './ask.js';
import { Decimal } from './decimal.js';
import type { Format } from './format.js';
import { Opcode } from './generated/codes.js';
import { stringifyJson } from './json.js';
import type { CallOptions, Codec, EnsureBucketOptions, IndexFields, Paging } from './options.js';
import { wellFormed, wrongType } from './options.js';
import { itemsOfPages, type Page, readPage, type ScannedValue } from './page.js';
import { type Reply, readCount, readTexts } from './reply.js';
import { rangeOf } from './request.js';
import { INDEX_COUNT_OPTIONS, INDEX_ITERATE_OPTIONS, INDEX_LIST_OPTIONS } from './unknown-options.js';

/**
 * A JSON scalar, with which a query compares a field. A `Date` is its ISO string, as `codecs.json` stores it. With a
 * codec of your own, a `Date` is refused.
 */
export type FieldValue = string | number | bigint | boolean | null | Decimal | Date;

/** Options for `index.count`: the entries that a query matches. */
export interface IndexRange extends Pick<CallOptions, 'level' | 'timeoutMs' | 'signal'> {
  /** The values of the index's leading fields. `null` matches JSON's `null`. */
  readonly equal?: readonly FieldValue[] | undefined;
  /** The lowest value of the next field that is included, in either direction. `null` is no bound. */
  readonly start?: FieldValue | undefined;
  /** The lowest value of the next field that is not included, in either direction. `null` is no bound. */
  readonly end?: FieldValue | undefined;
}

/** Options for `index.list`. */
export interface IndexListOptions extends IndexRange {
  /** Lists the highest entry first. */
  readonly reverse?: boolean | undefined;
  /** The maximum number of matches. The default is 100, and no page has more than 1,000. */
  readonly limit?: number | undefined;
  /** Continues after the page with this `next` token. Repeat that page's range and direction. */
  readonly after?: string | null | undefined;
}

/** Options for `index.iterate`. */
export interface IndexIterateOptions extends Omit<IndexListOptions, 'limit' | 'after'>, Paging {}

/** A secondary index and the state of its build, as returned by `bucket.indexes`. */
export interface IndexInfo {
  readonly name: string;
  readonly fields: readonly string[];
  /** Whether it is queried within a group. */
  readonly isGrouped: boolean;
  /** Whether it is built. */
  readonly isReady: boolean;
  /** The progress of the slowest node's build, from 0 to 1. */
  readonly progress: number;
}

type Indexed<T> = Scope & { readonly format: Format<T> };
type Query = [name: string, equal: string[], start: string | undefined, end: string | undefined];

/**
 * A secondary index, created by `bucket.index(name)` or `group.index(name)`. Define it with `ensureBucket`.
 *
 * A query finds every value that a majority of its owners has acknowledged, or fails. Its pages are not a snapshot.
 */
export class Index<T = Buffer> {
  /** The index's name. */
  readonly name: string;
  readonly #scope: Indexed<T>;

  /** @internal */
  constructor(scope: Indexed<T>, name: string) {
    this.name = wellFormed('index', name);
    this.#scope = scope;
  }

  /**
   * Lists a page of matches with their values, in the order of the index's fields. A key appears once for each of its
   * entries in the range, so an array can repeat it.
   */
  list(options?: IndexListOptions): Promise<Page<T, ScannedValue<T>>> {
    const { bridge, format } = this.#scope;
    const read = (reply: Reply) => readPage(reply, bridge, format) as Page<T, ScannedValue<T>>;
    return ask(this.#scope, Opcode.IndexPage, INDEX_LIST_OPTIONS, options, read, () => {
      const { after, limit } = rangeOf(options);
      return [...this.#query(options), after, limit, Boolean(options?.reverse)];
    });
  }

  /** Iterates over the matches of all pages of `list`. The timeout applies to each page. */
  iterate(options?: IndexIterateOptions): AsyncGenerator<ScannedValue<T>, void, void> {
    INDEX_ITERATE_OPTIONS.check(options);
    const { pageSize: limit, ...range } = options ?? {};
    return itemsOfPages((after) => this.list({ ...range, limit, after }));
  }

  /** Counts the matches, at a cost in proportion to their number. The timeout applies to each page. */
  count(options?: IndexRange): Promise<number> {
    return ask(this.#scope, Opcode.IndexCount, INDEX_COUNT_OPTIONS, options, readCount, () => this.#query(options));
  }

  [inspect.custom](): string {
    return `Index(${inspect(this.#scope.format.bucket)}, ${inspect(this.name)})`;
  }

  #query({ equal = [], start, end }: IndexRange = {}): Query {
    // Taking `equal: null` for no condition would match everything.
    if (!Array.isArray(equal)) {
      throw wrongType('equal', 'an array of values', equal);
    }
    const { codec } = this.#scope.format;
    const values = Array.from(equal, (value) => scalar('equal', value, codec));
    return [this.name, values, bound('start', start, codec), bound('end', end, codec)];
  }
}

/**
 * The definitions of the indexes as JSON, or `undefined` if there are none.
 *
 * @internal
 */
export function specsOf<T>(options: EnsureBucketOptions<T>, codec: Codec<T> | undefined): string | undefined {
  const specs = [...named('indexes', options.indexes, false), ...named('groupIndexes', options.groupIndexes, true)];
  if (specs.length === 0) {
    return undefined;
  }
  if (codec !== undefined && codec.storesJson !== true) {
    throw new TypeError(
      'codec: indexes need JSON values; use codecs.json(), or set storesJson on a codec of your own that stores JSON',
    );
  }
  return JSON.stringify(specs);
}

/** @internal */
export function readIndexes(reply: Reply): IndexInfo[] {
  type Listed = Omit<IndexInfo, 'isGrouped' | 'isReady'> & { is_grouped: boolean; is_ready: boolean };
  const listed: Listed[] = JSON.parse(readTexts(reply).join(''));
  return listed.map(({ is_grouped: isGrouped, is_ready: isReady, ...rest }) => ({ ...rest, isGrouped, isReady }));
}

function named(option: string, indexes: IndexFields | undefined, isGrouped: boolean): object[] {
  if (indexes === undefined || indexes === null) {
    return [];
  }
  if (typeof indexes !== 'object' || Symbol.iterator in indexes) {
    throw wrongType(option, "an object such as { mine: ['user', 'at'] }", indexes);
  }
  return Object.entries(indexes).map(([name, fields]) => {
    if (!Array.isArray(fields) || !fields.every((field) => typeof field === 'string')) {
      throw wrongType(`index ${name}`, 'an array of field names', fields);
    }
    return { name, fields, is_grouped: isGrouped };
  });
}

function bound<T>(name: string, value: FieldValue | undefined, codec: Codec<T> | undefined): string | undefined {
  return value === undefined || value === null ? undefined : scalar(name, value, codec);
}

function scalar<T>(name: string, value: unknown, codec: Codec<T> | undefined): string {
  if (types.isDate(value) && codec !== undefined && codec.encode !== stringifyJson) {
    throw new TypeError(`${name}: it is unknown how this codec stores a Date; pass the field as it is stored`);
  }
  const isScalar =
    value === null ||
    ['string', 'boolean', 'bigint'].includes(typeof value) ||
    value instanceof Decimal ||
    Number.isFinite(types.isDate(value) ? value.getTime() : value);
  if (!isScalar) {
    throw wrongType(name, 'a string, a finite number, a boolean, a valid Date or null', value);
  }
  return stringifyJson(value);
}
