/** Transactions: changes of several strong keys that take effect together or not at all. */

import { inspect } from 'node:util';

import { ask, type Scope } from './ask.js';
import { Keyspace } from './bucket.js';
import { flag } from './client-options.js';
import { Context } from './context.js';
import { idempotencyKeyOf } from './data-types.js';
import { ConditionError } from './errors.js';
import { Opcode, Verb } from './generated/codes.js';
import { bound, contextBytes, integer, milliseconds, wrongType } from './options.js';
import type { Input, Key, WaitOptions } from './options.js';
import { type Action, kept, textOf } from './request.js';
import * as names from './unknown-options.js';

/** Options for `transaction`. */
export interface TransactionOptions {
  /**
   * Makes the commit safe to repeat for a day, even from another process: a repeat has no effect, and reports the first
   * outcome. Other actions under the same key are an error.
   */
  readonly idempotencyKey?: Key | undefined;
}

/** Options for a transaction's `delete`. */
export interface DeleteActionOptions {
  /** Requires that the key is as the read that returned this context found it. */
  readonly context?: Context | undefined;
}

/** Options for a transaction's `put`. */
export interface PutActionOptions extends DeleteActionOptions {
  /** Requires that the key has no value. */
  readonly ifAbsent?: boolean | undefined;
  /** The value's TTL in milliseconds. Defaults to the bucket's. */
  readonly ttlMs?: number | undefined;
}

/** Options for a transaction's `increment`. */
export interface IncrementActionOptions {
  /** Requires that the sum is at least this. */
  readonly minimum?: number | bigint | undefined;
  /** Requires that the sum is at most this. */
  readonly maximum?: number | bigint | undefined;
  /** The TTL in milliseconds, if the increment creates the key. Defaults to the bucket's. */
  readonly ttlMs?: number | undefined;
}

/** The condition of a transaction's `check`: that the key is as a read found it, or that it has no value. */
export type CheckCondition =
  { readonly context: Context; readonly absent?: never } | { readonly absent: true; readonly context?: never };

/** Options for `commit`. */
export interface CommitOptions extends WaitOptions {
  /** With `each_quorum`, the commit waits for every region, so that it stays whole if the primary region is lost. */
  readonly level?: 'quorum' | 'each_quorum' | undefined;
}

/**
 * Checks, puts, deletes and increments of up to 100 distinct keys in strong buckets or their groups. Created by
 * `Client.transaction`.
 *
 * Each method adds an action and returns the same transaction. Nothing is sent before {@link Transaction.commit}.
 */
export class Transaction {
  readonly #client: Scope;
  readonly #idempotencyKey: Key | undefined;
  readonly #actions: Action[] = [];

  /** @internal */
  constructor(client: Scope, options: TransactionOptions | undefined) {
    names.TRANSACTION_OPTIONS.check(options);
    this.#client = client;
    this.#idempotencyKey = idempotencyKeyOf(options);
  }

  /** Writes a value, which is encoded at once with the bucket's codec. */
  put<T>(bucket: Keyspace<T>, key: Key, value: NoInfer<Input<T>>, options?: PutActionOptions): this {
    names.PUT_ACTION.check(options);
    flag('ifAbsent', options?.ifAbsent);
    this.#actions.push({
      ...this.#action(Verb.Put, bucket, key, options?.context),
      value: kept(bucket.format.encode('value', value)),
      ifAbsent: options?.ifAbsent === true,
      ttlMs: milliseconds('ttlMs', options?.ttlMs) || bucket.defaults.ttlMs,
    });
    return this;
  }

  /** Deletes a key. */
  delete<T>(bucket: Keyspace<T>, key: Key, options?: DeleteActionOptions): this {
    names.DELETE_ACTION.check(options);
    this.#actions.push(this.#action(Verb.Delete, bucket, key, options?.context));
    return this;
  }

  /**
   * Adds to a number, like `Bucket.increment`, but returns no sum. An existing number keeps its expiry. Transactions that
   * increment the same key don't wait for each other.
   */
  increment<T>(bucket: Keyspace<T>, key: Key, by: number | bigint = 1, options?: IncrementActionOptions): this {
    names.INCREMENT_ACTION.check(options);
    this.#actions.push({
      ...this.#action(Verb.Increment, bucket, key, undefined),
      increment: {
        by: integer('by', by),
        bounds: [bound('minimum', options?.minimum), bound('maximum', options?.maximum)],
      },
      ttlMs: milliseconds('ttlMs', options?.ttlMs) || bucket.defaults.ttlMs,
    });
    return this;
  }

  /** Changes nothing, but requires that the key is as a read found it, or that it has no value. */
  check<T>(bucket: Keyspace<T>, key: Key, condition: CheckCondition): this {
    names.CHECK_ACTION.check(condition);
    flag('absent', condition?.absent);
    this.#actions.push({
      ...this.#action(Verb.Check, bucket, key, condition?.context),
      ifAbsent: condition?.absent === true,
    });
    return this;
  }

  /**
   * Applies all actions at one instant at which all conditions hold. If one is false, it fails with a {@link ConditionError}.
   *
   * After an error that is `maybeApplied`, the transaction takes effect wholly or not at all. Other errors have no effect.
   * Calling this again repeats the transaction, which is harmless only with an idempotency key.
   *
   * A commit is not ordered among the client's other calls on its keys: await those first, and the commit before later ones.
   */
  async commit(options?: CommitOptions): Promise<void> {
    try {
      await ask(
        this.#client,
        Opcode.Commit,
        names.COMMIT_OPTIONS,
        options,
        () => {},
        () => [this.#actions, this.#idempotencyKey],
      );
    } catch (error) {
      throw error instanceof ConditionError ? this.#withKey(error) : error;
    }
  }

  [inspect.custom](): string {
    return `Transaction(${this.#actions.length} actions)`;
  }

  #action<T>(verb: Verb, bucket: Keyspace<T>, key: Key, context: Context | undefined): Action {
    if (!(bucket instanceof Keyspace)) {
      throw wrongType('bucket', 'a Bucket or a Group', bucket);
    }
    if (bucket.bridge !== this.#client.bridge) {
      throw new TypeError('bucket: it belongs to another client than the transaction');
    }
    const condition = contextBytes(context && Context.condition(context));
    return {
      verb,
      bucket: bucket.defaults,
      key: kept(textOf('key', key)),
      context: condition,
      ifAbsent: false,
      ttlMs: 0,
    };
  }

  #withKey(error: ConditionError): ConditionError {
    const action = this.#actions[error.index];
    if (action === undefined) {
      return error;
    }
    const { bucket, key } = action;
    const group = bucket.group && Buffer.from(bucket.group);
    return new ConditionError(error.message, {
      ...error,
      bucket: bucket.name.toString(),
      group,
      key: typeof key === 'string' ? key : Buffer.from(key),
    });
  }
}
