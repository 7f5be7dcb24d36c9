/** The bucket of a framework adapter: claims it at the first call, and makes the deletes that the claim allows. */

import type { Bucket } from './bucket.js';
import type { Client } from './client.js';
import { Opcode } from './generated/codes.js';
import type { EnsureBucketOptions } from './options.js';
import { readValues } from './reply.js';
import { settingsOf } from './request.js';
import { lastWritten } from './resolvers.js';

/** The native client's name for Keyv's values. */
const CACHE_FORMAT = 'text';

type Options = Pick<EnsureBucketOptions, 'conflictRule' | 'maxBytes' | 'whenFull'>;

/** A bucket that is created and claimed at the first call, and again at the next if that fails. */
export class AdapterBucket {
  readonly #claims = new Map<string, Promise<Bucket>>();

  constructor(
    private readonly client: Client,
    private readonly name: string,
    private readonly purpose: 'cache' | 'sessions',
    private readonly options: Options,
  ) {}

  /** Returns the bucket once the keys with this prefix are claimed. */
  open(prefix: string): Promise<Bucket> {
    let claim = this.#claims.get(prefix);
    if (claim === undefined) {
      claim = this.#claim(prefix).catch((error: unknown) => {
        this.#claims.delete(prefix);
        throw error;
      });
      this.#claims.set(prefix, claim);
    }
    return claim;
  }

  /** Deletes a cache's entries. */
  async clear(prefix: string): Promise<void> {
    const { bridge, defaults } = await this.open(prefix);
    await bridge.ask(Opcode.ClearCache, settingsOf(defaults, undefined), [CACHE_FORMAT, prefix], readValues);
  }

  /** Deletes the entry that a refused write should have replaced, if it expires or the bucket evicts. */
  async discard(prefix: string, key: Buffer): Promise<void> {
    const { bridge, defaults } = await this.open(prefix);
    await bridge.ask(Opcode.DiscardEntry, settingsOf(defaults, undefined), [key], () => undefined);
  }

  async #claim(prefix: string): Promise<Bucket> {
    const { conflictRule = 'strong', maxBytes, whenFull } = this.options;
    const { bridge, defaults } = this.client.bucket(this.name);
    const format = this.purpose === 'cache' ? CACHE_FORMAT : undefined;
    const reasons = await bridge.ask(
      Opcode.ClaimBucket,
      settingsOf(defaults, undefined),
      [conflictRule, format, prefix, maxBytes?.toString(), whenFull],
      readValues,
    );
    for (const reason of reasons) {
      const warning = `the cache ${this.name} ignores maxBytes and whenFull until it restarts: ${reason}`;
      process.emitWarning(warning, 'QuorateWarning');
    }
    // A user's next request must find the last write, whichever server handles it.
    const options = conflictRule === 'strong' ? {} : { level: this.client.majorityLevel(), resolver: latest };
    return this.client.bucket(this.name, options);
  }
}

/** The bucket that the client's URL names, if any. */
export function bucketInUrl(client: Client): string | undefined {
  return client.name === 'default' ? undefined : client.name;
}

/** Of concurrent values, a delete marker or else the last one. */
export function latest(values: readonly Buffer[]): Buffer {
  return values.find((value) => value.length === 0) ?? lastWritten(values);
}
