/**
 * Counters, sets and maps that merge by themselves. The nodes apply their changes and the Rust client merges their
 * siblings; this file converts arguments and results.
 */

import { inspect, types } from 'node:util';

import { ask, type Scope } from './ask.js';
import { pairs } from './content.js';
import { readStored, type Stored } from './found.js';
import { Change, DataType, Opcode } from './generated/codes.js';
import { type Json, type JsonOptions, parseJson, stringifyJson } from './json.js';
import { integer, itemCount, milliseconds, wellFormed, wrongType } from './options.js';
import type { EditOptions, IdempotencyOptions, Key, ReadOptions, WriteOptions } from './options.js';
import { type Reply, readTexts } from './reply.js';
import { type Edit, itemsOf, kept, textOf } from './request.js';
import { CALL_OPTIONS, EDIT_OPTIONS, MAP_CHANGES, type OptionNames, VIEW_OPTIONS } from './unknown-options.js';

/** Options for reading a counter or a map. */
export interface ViewOptions extends ReadOptions, JsonOptions {}

/** The changes of `map.edit`. */
export interface MapChanges<T = Json> {
  readonly put?: Readonly<Record<string, T>> | ReadonlyMap<string, T> | undefined;
  readonly increment?: Readonly<Record<string, number | bigint>> | ReadonlyMap<string, number | bigint> | undefined;
  /** A string is one field. */
  readonly remove?: string | Iterable<string> | undefined;
}

export type AsNumber = ReadOptions & { readonly bigint?: false | undefined };
export type AsBigInt = ReadOptions & { readonly bigint: true };

/** A 64-bit counter, created by `bucket.counter(key)`. To enforce a limit, use `increment` in a strong bucket. */
export class Counter {
  readonly #key: TypedKey;

  /** @internal */
  constructor(key: TypedKey) {
    this.#key = key;
  }

  /** Adds `by`, which may be negative. It counts once, even if the client has to retry it. */
  add(by: number | bigint = 1, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => [[Change.Increment, '', integer('by', by)]]);
  }

  /** Reads the total, which is 0 for an absent key. Fails with `DecodeError` beyond `Number.MAX_SAFE_INTEGER`. */
  get(options?: AsNumber): Promise<number>;
  /** Reads the total as a `bigint`. */
  get(options: AsBigInt): Promise<bigint>;
  get(options?: ViewOptions): Promise<number | bigint>;
  get(options?: ViewOptions): Promise<number | bigint> {
    return this.#key.view(options, ([total = '0']) => this.#key.integer(total, options));
  }

  /** Deletes the counter. Concurrent increments survive. */
  delete(options?: WriteOptions): Promise<Stored> {
    return this.#key.clear(options);
  }

  [inspect.custom](): string {
    return `Counter(${inspect(this.#key.key)})`;
  }
}

/** A set of strings, created by `bucket.set(key)`. An addition wins over a concurrent removal. */
export class ReplicatedSet {
  readonly #key: TypedKey;

  /** @internal */
  constructor(key: TypedKey) {
    this.#key = key;
  }

  /** Adds members. A string is one member. */
  add(members: string | Iterable<string>, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => editsOf(Change.Add, 'member', members));
  }

  /** Removes members, as far as a read at the same consistency level finds them. A string is one member. */
  remove(members: string | Iterable<string>, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => editsOf(Change.Remove, 'member', members));
  }

  /** Reads the members, in byte order. An absent key is an empty set. */
  get(options?: ReadOptions): Promise<Set<string>> {
    return this.#key.view(options, (members) => new Set(members));
  }

  /** Deletes the set. Concurrent additions survive. */
  delete(options?: WriteOptions): Promise<Stored> {
    return this.#key.clear(options);
  }

  [inspect.custom](): string {
    return `ReplicatedSet(${inspect(this.#key.key)})`;
  }
}

/**
 * A map from strings to JSON values and counters, created by `bucket.map(key)`. Of concurrent puts of one field, the
 * last one wins. The bucket's codec does not apply, and nothing checks that a stored value is a `T`.
 */
export class ReplicatedMap<T = Json> {
  readonly #key: TypedKey;

  /** @internal */
  constructor(key: TypedKey) {
    this.#key = key;
  }

  /** Sets a field. */
  put(field: string, value: T, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => [[Change.Put, wellFormed('field', field), stringifyJson(value)]]);
  }

  /** Adds `by` to a field that is absent or an integer. */
  increment(field: string, by: number | bigint = 1, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => [[Change.Increment, wellFormed('field', field), integer('by', by)]]);
  }

  /** Removes fields, as far as a read at the same consistency level finds them. A string is one field. */
  remove(fields: string | Iterable<string>, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => editsOf(Change.Remove, 'field', fields));
  }

  /** Changes several fields atomically: removals first, then puts, then increments. */
  edit(changes: MapChanges<T>, options?: EditOptions): Promise<Stored> {
    return this.#key.edit(options, () => {
      MAP_CHANGES.check(changes);
      const puts = fieldsOf<T>('put', changes.put);
      const increments = fieldsOf<number | bigint>('increment', changes.increment);
      return [
        ...editsOf(Change.Remove, 'field', changes.remove ?? []),
        ...puts.map(([field, value]): Edit => [Change.Put, field, stringifyJson(value)]),
        ...increments.map(([field, by]): Edit => [Change.Increment, field, integer('increment', by)]),
      ];
    });
  }

  /** Reads all fields. Fails with `DecodeError` if an integer is beyond `Number.MAX_SAFE_INTEGER`. */
  get(options?: AsNumber): Promise<Map<string, T | number>>;
  /** Reads all fields. With `bigint`, integers beyond `Number.MAX_SAFE_INTEGER` are `bigint`s. */
  get(options?: ViewOptions): Promise<Map<string, T | number | bigint>>;
  get(options?: ViewOptions): Promise<Map<string, unknown>> {
    return this.#key.view(options, (texts) => new Map(pairs(texts, (json) => this.#key.json(json, options))));
  }

  /** Reads the `count` highest integer fields, the highest first. Ties are in the order of their names. */
  top(count: number, options?: AsNumber): Promise<[string, number][]>;
  /** Reads the highest integer fields as `bigint`s. */
  top(count: number, options: AsBigInt): Promise<[string, bigint][]>;
  top(count: number, options?: ViewOptions): Promise<[string, number | bigint][]>;
  top(count: number, options?: ViewOptions): Promise<[string, number | bigint][]> {
    return this.#key.top(count, options);
  }

  /** Deletes the map. Concurrent changes survive. */
  delete(options?: WriteOptions): Promise<Stored> {
    return this.#key.clear(options);
  }

  [inspect.custom](): string {
    return `ReplicatedMap(${inspect(this.#key.key)})`;
  }
}

/**
 * The calls that the three types share.
 *
 * @internal
 */
export class TypedKey {
  readonly key: Key;
  readonly #scope: Scope;
  readonly #type: DataType;

  constructor(scope: Scope, key: Key, type: keyof typeof DataType) {
    this.key = kept(textOf('key', key));
    this.#scope = scope;
    this.#type = DataType[type];
  }

  edit(options: EditOptions | undefined, edits: () => Edit[]): Promise<Stored> {
    const ttlMs = (): number => milliseconds('ttlMs', options?.ttlMs) || this.#scope.defaults.ttlMs;
    return this.#edit(EDIT_OPTIONS, options, () => [edits(), ttlMs()]);
  }

  clear(options: WriteOptions | undefined): Promise<Stored> {
    return this.#edit(CALL_OPTIONS, options, () => [[[Change.Clear]], 0]);
  }

  view<U>(options: ViewOptions | undefined, convert: (texts: string[]) => U): Promise<U> {
    const read = (reply: Reply): U => convert(readTexts(reply));
    return ask(this.#scope, Opcode.View, VIEW_OPTIONS, options, read, () => [this.key, this.#type]);
  }

  top(count: number, options: ViewOptions | undefined): Promise<[string, number | bigint][]> {
    const read = (reply: Reply) => pairs(readTexts(reply), (total) => this.integer(total, options));
    return ask(this.#scope, Opcode.Top, VIEW_OPTIONS, options, read, () => [this.key, itemCount('count', count)]);
  }

  json(json: string, options: JsonOptions | undefined): unknown {
    try {
      return parseJson(json, options);
    } catch (cause) {
      throw this.#scope.format.undecodable(this.key, json, cause);
    }
  }

  integer(digits: string, options: JsonOptions | undefined): number | bigint {
    if (options?.bigint) {
      return BigInt(digits);
    }
    const number = Number(digits);
    return Number.isSafeInteger(number) ? number : Number(this.json(digits, undefined));
  }

  #edit(known: OptionNames, options: EditOptions | undefined, wanted: () => [Edit[], number]): Promise<Stored> {
    return ask(this.#scope, Opcode.Edit, known, options, readStored, () => [
      this.key,
      this.#type,
      ...wanted(),
      idempotencyKeyOf(options),
    ]);
  }
}

/** @internal */
export function idempotencyKeyOf(options: IdempotencyOptions | undefined): Key | undefined {
  const key = options?.idempotencyKey;
  return key === undefined || key === null ? undefined : kept(textOf('idempotencyKey', key));
}

function editsOf(change: Change, what: string, names: string | Iterable<string>): Edit[] {
  return itemsOf(`${what}s`, typeof names === 'string' ? [names] : names, (name) => [change, wellFormed(what, name)]);
}

function fieldsOf<V>(what: string, given: MapChanges<V>['put']): [string, V][] {
  const fields: unknown = given ?? {};
  if (!types.isMap(fields) && Object.prototype.toString.call(fields) !== '[object Object]') {
    throw wrongType(what, 'an object or a Map', fields);
  }
  const entries = (types.isMap(fields) ? [...fields] : Object.entries(fields as object)) as [string, V][];
  return entries.map(([field, value]) => [wellFormed('field', field), value]);
}
