/** The arithmetic of `increment`. A counter is a signed integer of 64 bits, stored as decimal text. */

import { InvalidRequestError } from './errors.js';
import { wrongType } from './options.js';

/** The amount to add, checked. */
export function addendOf(by: number | bigint): bigint {
  if (typeof by === 'bigint' ? !isInt64(by) : !Number.isSafeInteger(by)) {
    throw wrongType('by', 'a whole number below 2^53, or a bigint of at most 64 bits', by);
  }
  return BigInt(by);
}

/** The next value of a counter, in the type of `by`. Throws if that type or the counter can't hold it exactly. */
export function sum(value: Buffer | undefined, by: number | bigint): number | bigint {
  // A file or a shell may have added a line end.
  const text = value?.toString().trim() ?? '0';
  if (!/^[+-]?\d+$/.test(text) || !isInt64(BigInt(text))) {
    throw refusal(
      'the value of the key is not a whole number of at most 64 bits; nothing was written: put a number first',
    );
  }
  const total = BigInt(text) + BigInt(by);
  if (!isInt64(total)) {
    throw refusal(`${text} and ${by} together have more than 64 bits; nothing was written`);
  }
  if (typeof by === 'bigint') {
    return total;
  }
  if (!Number.isSafeInteger(Number(total))) {
    throw refusal(`${total} is not a safe integer; nothing was written: increment by a bigint, such as ${by}n`);
  }
  return Number(total);
}

function isInt64(integer: bigint): boolean {
  return BigInt.asIntN(64, integer) === integer;
}

function refusal(message: string): InvalidRequestError {
  return new InvalidRequestError(message, { code: 'invalid_request' });
}
