/** What the function of an `update` can return instead of a value, and the result of an update. */

import type { Read } from './bridge.js';
import { SiblingsError } from './errors.js';
import { type NodeNames, Stored } from './found.js';
import { ErrorCode, Kind } from './generated/codes.js';
import { type Reply, readValues } from './reply.js';

/** Makes an `update` delete the values that its function received. */
export const DELETE: unique symbol = Symbol.for('quorate.DELETE');

/** Makes an `update` write nothing, so the key also keeps its expiry time and its siblings. */
export const UNCHANGED: unique symbol = Symbol.for('quorate.UNCHANGED');

/** What the function of an `update` can return instead of a value. */
export type UpdateAction = typeof DELETE | typeof UNCHANGED;

/** The result of an update: that of its write, and the values that it has left. */
export class Updated<T = Buffer> extends Stored {
  readonly #decode: () => T[];

  /** @internal */
  constructor(stored: Reply, names: NodeNames, decode: () => T[]) {
    super(stored, names);
    this.#decode = decode;
  }

  /** The resulting value, or `undefined` if the key has none. Throws a `SiblingsError` if several were left unchanged. */
  get value(): T | undefined {
    const { values } = this;
    if (values.length > 1) {
      throw new SiblingsError(`siblings: ${values.length} concurrent values; use \`values\``, {
        code: ErrorCode.Siblings,
      });
    }
    return values[0];
  }

  /** The value that the update wrote, none after a delete, or the values that it left unchanged. */
  get values(): T[] {
    return this.#decode();
  }
}

/** Reads the result of a round: `undefined` if the update must read again. */
export function readUpdated<T>(decode: (bytes: Buffer) => T): Read<Updated<T> | undefined> {
  return (reply, kind, bridge) => {
    if (kind === Kind.Again) {
      return undefined;
    }
    const [, stored] = reply.part();
    const values = readValues(reply);
    return new Updated(stored, bridge.nodeNames, () => values.map(decode));
  };
}
