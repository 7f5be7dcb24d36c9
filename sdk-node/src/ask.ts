/** Makes a call on a bucket or group: checks its arguments, encodes the request and decodes the reply. */

import type { Bridge, Read } from './bridge.js';
import type { Format } from './format.js';
import type { Opcode } from './generated/codes.js';
import type { Arguments } from './generated/requests.js';
import type { CallOptions } from './options.js';
import { type Defaults, settingsOf } from './request.js';
import type { OptionNames } from './unknown-options.js';

/** The bucket or group that a call is made on. */
export interface Scope {
  readonly bridge: Bridge;
  readonly defaults: Defaults;
  readonly format: Pick<Format<unknown>, 'undecodable'>;
}

/**
 * `wanted` reads all arguments before the request is written, because the application's getters, iterators and
 * codecs may make calls themselves.
 */
export function ask<T, O extends Opcode>(
  { bridge, defaults }: Scope,
  opcode: O,
  known: OptionNames,
  options: CallOptions | undefined,
  read: Read<T>,
  wanted: () => Arguments[O],
): Promise<T> {
  try {
    known.check(options);
    const [settings, signal, args] = [settingsOf(defaults, options), options?.signal, wanted()];
    return bridge.ask(opcode, settings, args, read, signal);
  } catch (error) {
    return Promise.reject(error);
  }
}
