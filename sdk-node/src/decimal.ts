/** Exact JSON numbers, for those that a `number` would round. There is no arithmetic on them. */

import { wrongType } from './options.js';

const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;

/** A JSON number with all of its digits. To calculate with it, pass its `text` to a decimal library. */
export class Decimal {
  /** The number as JSON writes it, such as `0.1234567890123456789`. */
  readonly text: string;

  constructor(text: string) {
    if (typeof text !== 'string' || !NUMBER.test(text)) {
      throw wrongType('text', 'a string with a JSON number', text);
    }
    this.text = text;
    Object.freeze(this);
  }

  toString(): string {
    return this.text;
  }

  /** The text, so that `JSON.stringify` loses no digits. The JSON codec writes a number. */
  toJSON(): string {
    return this.text;
  }

  /** Throws, because operators would round the number or concatenate its text. */
  valueOf(): never {
    throw new TypeError(`the Decimal ${this.text} has no arithmetic; pass its text to a decimal library or to Number`);
  }
}
