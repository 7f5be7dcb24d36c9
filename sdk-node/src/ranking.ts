/** Rankings: groups that the nodes keep in the order of their scores. This file converts arguments and results. */

import { inspect } from 'node:util';

import { ask, type Scope } from './ask.js';
import type { Group } from './bucket.js';
import { pairs } from './content.js';
import { type AsBigInt, type AsNumber, Counter, TypedKey, type ViewOptions } from './data-types.js';
import { readStored, type Stored } from './found.js';
import { Opcode } from './generated/codes.js';
import { integer, itemCount, milliseconds, wellFormed } from './options.js';
import type { EditOptions, PutManyOptions, ReadOptions, WriteOptions } from './options.js';
import { type Reply, readCount, readTexts } from './reply.js';
import { CALL_OPTIONS, CHANGE_OPTIONS, GROUP_OPTIONS, TOP_OPTIONS, VIEW_OPTIONS } from './unknown-options.js';

/** Consecutive members of a ranking with their scores, the highest first. */
export interface RankingPage<Score = number> extends Array<[member: string, score: Score]> {
  /** The token to pass as `after` for the next page, or `null` on the last page. It works in every language. */
  readonly next: string | null;
}

/** A member of a ranking and its neighbors. */
export interface Neighbors<Score = number> extends RankingPage<Score> {
  /** The rank of the first entry, or `null` if there is none. */
  readonly firstRank: number | null;
}

/** Options for `ranking.top`. */
export interface TopOptions extends ViewOptions {
  /** The `next` of the previous page. */
  readonly after?: string | null | undefined;
}

type Members = Pick<Group, 'name' | 'bucketName'> & Scope;
type NewScore = [member: string, score: bigint, ttlMs: number];

/**
 * Members ordered by their scores, created by `bucket.ranking(name)`.
 *
 * A ranking is the group of the same name, with one item per member. Members are non-empty strings. Change its scores
 * with only one of `add`, `set` and `setBest`. `top`, `around`, `rank` and `count` fail with `InvalidRequestError` if
 * the group has any other item, and with `TooLargeError` if it exceeds a node's memory for rankings. Reading a score
 * beyond `Number.MAX_SAFE_INTEGER` needs the option `bigint`.
 */
export class Ranking {
  readonly #group: Members;

  /** @internal */
  constructor(group: Members) {
    this.#group = group;
  }

  /** Adds `by`, which may be negative, to a member's score. A new member starts at 0. */
  async add(member: string, by: number | bigint = 1, options?: EditOptions): Promise<Stored> {
    return await new Counter(this.#key(member)).add(by, options);
  }

  /** Sets a member's score. Of concurrent calls, the last one wins. */
  set(member: string, score: number | bigint, options?: PutManyOptions): Promise<Stored> {
    const wanted = (): NewScore => this.#newScore(member, score, options);
    return ask(this.#group, Opcode.RankingSet, CHANGE_OPTIONS, options, readStored, wanted);
  }

  /** Sets a member's score unless it has a higher one, even from a concurrent call. Returns its best score. */
  setBest(member: string, score: number, options?: PutManyOptions): Promise<number>;
  /** The same with `bigint`s. */
  setBest(member: string, score: bigint, options?: PutManyOptions): Promise<bigint>;
  setBest(member: string, score: number | bigint, options?: PutManyOptions): Promise<number | bigint> {
    const read = (reply: Reply): number | bigint =>
      this.#key(member).integer(readTexts(reply).join(''), { bigint: typeof score === 'bigint' });
    const wanted = (): NewScore => this.#newScore(member, score, options);
    return ask(this.#group, Opcode.RankingSetBest, CHANGE_OPTIONS, options, read, wanted);
  }

  /** Removes a member. Concurrent changes survive. */
  remove(member: string, options?: WriteOptions): Promise<Stored> {
    const wanted = (): [string] => [wellFormed('member', member)];
    return ask(this.#group, Opcode.RankingRemove, CALL_OPTIONS, options, readStored, wanted);
  }

  /** Reads a member's score, or `null` if it is not a member. */
  score(member: string, options?: AsNumber): Promise<number | null>;
  /** Reads a member's score as a `bigint`. */
  score(member: string, options: AsBigInt): Promise<bigint | null>;
  score(member: string, options?: ViewOptions): Promise<number | bigint | null>;
  score(member: string, options?: ViewOptions): Promise<number | bigint | null> {
    const read = (reply: Reply): number | bigint | null => {
      const [score] = readTexts(reply);
      return score === undefined ? null : this.#key(member).integer(score, options);
    };
    return ask(this.#group, Opcode.RankingScore, VIEW_OPTIONS, options, read, () => [wellFormed('member', member)]);
  }

  /** Reads up to `limit` members (1 to 1,000) with their scores, the highest first. Ties are in byte order. */
  top(limit: number, options?: TopOptions & AsNumber): Promise<RankingPage>;
  /** Reads the highest scores as `bigint`s. */
  top(limit: number, options: TopOptions & AsBigInt): Promise<RankingPage<bigint>>;
  top(limit: number, options?: TopOptions): Promise<RankingPage<number | bigint>>;
  top(limit: number, options?: TopOptions): Promise<RankingPage<number | bigint>> {
    const read = (reply: Reply): RankingPage<number | bigint> => this.#page(readTexts(reply), options);
    const wanted = (): [number, string] => [itemCount('limit', limit), wellFormed('after', options?.after ?? '')];
    return ask(this.#group, Opcode.RankingTop, TOP_OPTIONS, options, read, wanted);
  }

  /**
   * Reads a member together with up to `count` members (1 to 1,000; 5 by default) on each side of it, in the order of
   * `top`. The result is empty if it is not a member.
   */
  around(member: string, count?: number, options?: AsNumber): Promise<Neighbors>;
  /** Reads the scores around a member as `bigint`s. */
  around(member: string, count: number, options: AsBigInt): Promise<Neighbors<bigint>>;
  around(member: string, count?: number, options?: ViewOptions): Promise<Neighbors<number | bigint>>;
  around(member: string, count = 5, options?: ViewOptions): Promise<Neighbors<number | bigint>> {
    const read = (reply: Reply): Neighbors<number | bigint> => {
      const [rank, ...texts] = readTexts(reply);
      const value = Number(rank) || null;
      return Object.defineProperty(this.#page(texts, options), 'firstRank', { value }) as Neighbors<number | bigint>;
    };
    const wanted = (): [string, number] => [wellFormed('member', member), itemCount('count', count)];
    return ask(this.#group, Opcode.RankingAround, VIEW_OPTIONS, options, read, wanted);
  }

  /** Reads a member's position in the order of `top`, counted from 1, or `null` if it is not a member. */
  rank(member: string, options?: ReadOptions): Promise<number | null> {
    const read = (reply: Reply): number | null => {
      const [rank] = readTexts(reply);
      return rank === undefined ? null : Number(rank);
    };
    return ask(this.#group, Opcode.RankingRank, CALL_OPTIONS, options, read, () => [wellFormed('member', member)]);
  }

  /** Reads the number of members, without listing them. */
  count(options?: ReadOptions): Promise<number> {
    return ask(this.#group, Opcode.RankingCount, GROUP_OPTIONS, options, readCount, () => []);
  }

  /** Removes all members, and returns their number. See {@link Group.clear}. */
  clear(options?: WriteOptions): Promise<number> {
    return ask(this.#group, Opcode.RankingClear, GROUP_OPTIONS, options, readCount, () => []);
  }

  [inspect.custom](): string {
    return `Ranking(${inspect(this.#group.bucketName)}, ${inspect(this.#group.name.toString())})`;
  }

  #page([token, ...texts]: string[], options: ViewOptions | undefined): RankingPage<number | bigint> {
    const entries = pairs(texts, (score, member) => this.#key(member).integer(score, options));
    // Not enumerable, so that a page equals a plain array of its entries.
    return Object.defineProperty(entries, 'next', { value: token || null }) as RankingPage<number | bigint>;
  }

  #newScore(member: string, score: number | bigint, options: PutManyOptions | undefined): NewScore {
    const ttlMs = milliseconds('ttlMs', options?.ttlMs) || this.#group.defaults.ttlMs;
    return [wellFormed('member', member), integer('score', score), ttlMs];
  }

  #key(member: string): TypedKey {
    return new TypedKey(this.#group, wellFormed('member', member), 'Counter');
  }
}
