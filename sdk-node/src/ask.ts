/** Makes a call on a bucket or group: checks its arguments, encodes the request and decodes the reply. */

import type { Bridge, Read } from './bridge.js';
import type { Format } from './format.js';
import type { CallOptions } from './options.js';
import { type Ask, type Defaults, type RequestWriter, settingsOf } from './request.js';
import type { OptionNames } from './unknown-options.js';

/** The bucket or group that a call is made on. */
export interface Scope {
  readonly bridge: Bridge;
  readonly defaults: Defaults;
  readonly format: Pick<Format<unknown>, 'decodeWith'>;
}

/**
 * `wanted` reads all arguments before `write` starts the request, because the application's getters, iterators and
 * codecs may make calls themselves.
 */
export function ask<T, W>(
  { bridge, defaults }: Scope,
  kind: Ask,
  known: OptionNames,
  options: CallOptions | undefined,
  read: Read<T>,
  wanted: () => W,
  write: (request: RequestWriter, wanted: W) => void,
  flags = 0,
): Promise<T> {
  try {
    known.check(options);
    const [settings, signal, what] = [settingsOf(defaults, options), options?.signal, wanted()];
    return bridge.ask(kind, settings, read, signal, (request) => write(request, what), flags);
  } catch (error) {
    return Promise.reject(error);
  }
}
