/**
 * Checks the names of options; `options.ts` checks their values. An unknown option is a `TypeError` if ignoring it
 * would change the result. Any other causes one warning, because programs pass objects that also have other uses.
 */

import { types } from 'node:util';

import { Context } from './context.js';
import type * as options from './options.js';
import { isLevel, wrongType } from './options.js';
import { Session } from './session.js';
import type { LocalClusterOptions } from './testing.js';

type Fields = Readonly<Record<string, unknown>>;

/** Something that a caller may ask for under several names, and that changes the result. */
interface Feature {
  /** This client's option for it, if there is one. Its misspellings are recognised too. */
  readonly option?: string;
  /** Its names in other clients, in the form that {@link normalised} returns. */
  readonly aliases?: RegExp;
  /** The class of its values, which identifies it under any name. */
  readonly type?: { [Symbol.hasInstance](value: unknown): boolean };
  /** What to do where the method does not take `option`. */
  readonly advice?: string;
  /** Whether a value that is not of `type` asks for anything. Unless set, every truthy value does. */
  readonly matters?: (value: unknown, name: string, defaults: Fields) => boolean;
}

/** The most names that are remembered, since an application may generate them without end. */
const NAMES_MAX = 1024;

/** Shorter names are one typo away from too many unrelated words. */
const TYPO_LENGTH_MIN = 5;

const warned = new Set<string>();

/** The options that a method takes, and the features that it must not ignore. */
export class OptionNames<T = object> {
  readonly #known: ReadonlySet<string>;
  readonly #features: readonly Feature[];
  readonly #featuresByName = new Map<string, readonly Feature[]>();

  /** The type of `known` makes the compiler report an option that is missing here. */
  constructor(known: Record<keyof T, true>, features: readonly Feature[]) {
    this.#known = new Set(Object.keys(known));
    this.#features = features;
  }

  /** Throws or warns if there are unknown options. One that repeats a value of `defaults` is in effect already. */
  check(options: unknown, defaults?: object): void {
    if (options === undefined) {
      return;
    }
    if (typeof options !== 'object' || options === null || (options.constructor !== Object && isValue(options))) {
      throw wrongType('options', 'an object', options);
    }
    for (const name in options) {
      if (!this.#known.has(name)) {
        this.#checkUnknown(name, options as Fields, (defaults ?? {}) as Fields);
      }
    }
  }

  #checkUnknown(name: string, options: Fields, defaults: Fields): void {
    const value = options[name];
    if (value === undefined || value === null) {
      return;
    }
    const typed = typeof value === 'object' ? this.#features.filter(({ type }) => type && value instanceof type) : [];
    for (const { option, advice, matters = Boolean } of typed.length > 0 ? typed : this.#featuresNamed(name)) {
      const isTaken = option !== undefined && this.#known.has(option);
      const isInEffect = (isTaken && (options[option] ?? '') !== '') || value === defaults[name];
      if (!isInEffect && (typed.length > 0 || matters(value, name, defaults))) {
        throw new TypeError(`${name}: unsupported option; ${isTaken ? `use ${option}` : (advice ?? 'remove it')}`);
      }
    }
    if (!warned.has(name) && warned.size < NAMES_MAX) {
      warned.add(name);
      const message = `${name}: Quorate ignores this option here; the options are ${[...this.#known].join(', ')}`;
      process.emitWarning(message, { code: 'QUORATE_UNKNOWN_OPTION' });
    }
  }

  #featuresNamed(name: string): readonly Feature[] {
    let features = this.#featuresByName.get(name);
    if (features === undefined) {
      features = this.#features.filter((feature) => isNameOf(feature, name));
      if (this.#featuresByName.size < NAMES_MAX) {
        this.#featuresByName.set(name, features);
      }
    }
    return features;
  }
}

/** Whether this is the value of one option, passed in the place of all. */
function isValue(value: object): boolean {
  const isBuiltIn = types.isUint8Array(value) || types.isDate(value) || types.isMap(value) || types.isRegExp(value);
  const isOwn = value instanceof Context || value instanceof Session;
  return isBuiltIn || isOwn || value instanceof AbortSignal || (Array.isArray(value) && value.length > 0);
}

function isNameOf({ option, aliases }: Feature, name: string): boolean {
  const plain = normalised(name);
  if (aliases?.test(plain)) {
    return true;
  }
  if (option === undefined) {
    return false;
  }
  return plain === normalised(option) || isTypoOf(normalised(option), plain) || isTypoOf(folded(option), folded(name));
}

/** A name without case, separators and a unit of time: `ttl` for `TTL_SECONDS`. */
function normalised(name: string): string {
  const withoutSeconds = name.replace(/(?<=[a-z])(_s|S)$/, '');
  return folded(withoutSeconds).replace(/(?<=..)(in)?(ms|millis|(milli)?sec(ond)?s?|min(ute)?s|hours|days)$/, '');
}

function folded(name: string): string {
  return name.toLowerCase().replaceAll(/[^a-z0-9]/g, '');
}

/** Whether one insertion, deletion, substitution or transposition turns `word` into `typo`. */
function isTypoOf(word: string, typo: string): boolean {
  if (word.length < TYPO_LENGTH_MIN) {
    return false;
  }
  let at = 0;
  while (at < word.length && word[at] === typo[at]) {
    at += 1;
  }
  const [right, wrong] = [word.slice(at), typo.slice(at)];
  const transposed = right.charAt(1) + right.charAt(0) + right.slice(2);
  return [wrong, wrong.slice(1)].includes(right.slice(1)) || right === wrong.slice(1) || transposed === wrong;
}

/** A pattern for whole names. Each of the alternatives, which spaces separate, is a regular expression. */
function anyOf(...alternatives: string[]): RegExp {
  return new RegExp(`^(${alternatives.join(' ').replaceAll(' ', '|')})$`);
}

const ON_BUCKET = 'set it in the options of the bucket';
const IN_KEYS = 'use a bucket, or make it part of the keys';

const TTL: Feature = {
  option: 'ttlMs',
  aliases: anyOf('(default|keep|expiration)?ttls? tll tttl timetolive lifetime maxage lease [ep]x(at)? exp expir.*'),
  advice: 'set ttlMs in the options of the bucket or of a put',
};
const TIMEOUT: Feature = {
  option: 'timeoutMs',
  aliases: anyOf('(request|call|command|operation|op|query|read|write|socket|total)timeout deadline maxtime'),
};
const SIGNAL: Feature = {
  option: 'signal',
  aliases: anyOf('abort(signal|controller)? cancel(l?ation)?(token|signal)?'),
  type: AbortSignal,
  advice: 'pass a signal to each call',
};
const LEVEL: Feature = {
  option: 'level',
  aliases: anyOf(
    '(read|write)?(consistency(level)?|quorum) (read|write)(level|concern) consistent(read)? atomic strong linearizable',
  ),
};
const QUORUMS: readonly Feature[] = [
  { option: 'r', aliases: anyOf('pr'), advice: ON_BUCKET },
  { option: 'w', aliases: anyOf('pw dw'), advice: ON_BUCKET },
  { option: 'n', aliases: anyOf('nval replicas'), advice: ON_BUCKET },
];
const SESSION: Feature = {
  option: 'session',
  type: Session,
  advice: 'set a Session in the options of the bucket',
};
const RESOLVER: Feature = {
  option: 'resolver',
  aliases: anyOf('resolve conflictresolver merge'),
  advice: ON_BUCKET,
  matters: (value) => typeof value === 'function',
};
/** A result that is fresher than required is still correct. */
const STALENESS: Feature = {
  option: 'maxStalenessMs',
  advice: ON_BUCKET,
  matters: (value, _name, { maxStalenessMs }) => Number(value) < Number(maxStalenessMs),
};
const ENCODING: Feature = {
  aliases: anyOf('(key|value)?encoding'),
  advice: 'strings are stored as UTF-8, and reads return a Buffer',
  matters: (value) => !/^(utf-?8|buffer)$/i.test(String(value)),
};
const CONTEXT: Feature = {
  option: 'context',
  aliases: anyOf('ctx causalcontext vclock vectorclock'),
  type: Context,
  advice: 'only put, delete and the entries of batches take a context',
  // Applications use these names for the context of a request, too, and `content` is one typo away.
  matters: (value, name) => name !== 'content' && (typeof value === 'string' || types.isUint8Array(value)),
};
const CONDITION: Feature = {
  aliases: anyOf(
    'if(not)?(absent|exists|present|match|nonematch|version|equal) [nx]x cas assibling onlyif.* createonly',
  ),
  advice: 'use a context, Context.ABSENT or compareAndSet',
};
const OVERWRITE: Feature = {
  aliases: anyOf('overwrite replace prevexists?'),
  advice: 'use Context.ABSENT',
  matters: (value, name) => value === false || name.startsWith('prev'),
};
/** Not for entries of batches, where these are usually fields of the application's records. */
const VERSION: Feature = {
  aliases: anyOf('version revision etag condition expect(ed)?(value|version|revision)? prev(value|index)'),
  advice: 'use a context or compareAndSet',
  matters: (value) => value !== false,
};
const BUCKET: Feature = { aliases: anyOf('bucket(name)? namespace keyprefix'), advice: IN_KEYS };
const NAMESPACE: Feature = { aliases: anyOf('(key)?prefix namespace'), advice: IN_KEYS };
/** etcd's flags that turn a key into a range. A prefix as text is for the scans and watches that share the options. */
const RECURSIVE: Feature = {
  aliases: anyOf('(with)?prefix recursive recurse'),
  advice: 'scan with a prefix, and pass the keys',
  matters: (value) => value === true,
};
const PREFIX: Feature = { option: 'prefix', aliases: anyOf('(key|with)prefix prefixes (starts|begins)with') };
const FILTER: Feature = {
  aliases: anyOf('key match pattern glob regexp? filters? where suffix range(end)? [gl]te? (end|stop)(key)? to before'),
  advice: 'keys can only be selected by prefix',
};
const ALL_BUCKETS: Feature = { aliases: anyOf('(all)?buckets'), advice: 'use scanAll or watchAll' };
const TLS: Feature = { option: 'tlsCa', aliases: anyOf('(use|enable)?(tls|ssl)(enabled|options|config|mode)? secure') };

const CALL = { level: true, n: true, timeoutMs: true, signal: true } as const;
/** Reads and writes often share one object, so both take `r` and `w`. */
const KEY_CALL = { ...CALL, r: true, w: true } as const;

const TIMING = [TIMEOUT, SIGNAL];
const OF_STRONG_KEY = [...TIMING, BUCKET, ENCODING];
const OF_KEY = [...OF_STRONG_KEY, LEVEL, ...QUORUMS, SESSION, RECURSIVE];
const CONDITIONS = [CONTEXT, CONDITION, OVERWRITE];
const OF_WRITE = [...OF_KEY, ...CONDITIONS, VERSION];
const OF_ENTRY = [
  ...CONDITIONS,
  { option: 'level', aliases: anyOf('consistency'), advice: 'set it in the options of the batch', matters: isLevel },
];

export const CALL_OPTIONS = new OptionNames<options.CallOptions>(KEY_CALL, TIMING);
export const EXPLAIN_OPTIONS = new OptionNames<options.CallOptions>(KEY_CALL, [...TIMING, BUCKET]);
export const READ_OPTIONS = new OptionNames<options.ReadOptions>(KEY_CALL, [...OF_KEY, RESOLVER, STALENESS]);
export const PUT_OPTIONS = new OptionNames<options.PutOptions>({ ...KEY_CALL, context: true, ttlMs: true }, [
  ...OF_WRITE,
  TTL,
]);
export const PUT_MANY_OPTIONS = new OptionNames<options.PutManyOptions>({ ...KEY_CALL, ttlMs: true }, [
  ...OF_WRITE,
  TTL,
]);
export const UPDATE_OPTIONS: OptionNames<options.UpdateOptions> = PUT_MANY_OPTIONS;
export const DELETE_OPTIONS = new OptionNames<options.DeleteOptions>({ ...KEY_CALL, context: true }, OF_WRITE);
export const DELETE_MANY_OPTIONS = new OptionNames<options.WriteOptions>(KEY_CALL, OF_WRITE);

const ENTRY = { key: true, value: true, context: true, ttlMs: true } as const;
export const PUT_ENTRY = new OptionNames<options.PutEntry>(ENTRY, [...OF_ENTRY, TTL]);
/** The entries that were put can be deleted as they are. */
export const DELETE_ENTRY = new OptionNames<options.DeleteEntry>(ENTRY, OF_ENTRY);
/** An object after the key and the value of a pair. */
export const PAIR_OPTIONS = new OptionNames(
  {},
  [...OF_ENTRY, TTL].map((feature) => ({ ...feature, advice: 'write the entry as { key, value, context, ttlMs }' })),
);

export const INCREMENT_OPTIONS = new OptionNames<options.CallOptions>(KEY_CALL, [
  ...OF_STRONG_KEY,
  ...CONDITIONS,
  TTL,
  {
    aliases: anyOf('by delta amount initial(value)? default(value)? min max limit'),
    advice: 'increment only adds `by`',
  },
]);
export const COMPARE_AND_SET_OPTIONS = new OptionNames<options.CompareAndSetOptions>({ ...CALL, ttlMs: true }, [
  ...OF_STRONG_KEY,
  ...CONDITIONS,
  TTL,
]);
export const LOCK_OPTIONS = new OptionNames<options.LockOptions>(
  { ttlMs: true, waitMs: true, holder: true, timeoutMs: true, signal: true },
  [
    ...OF_STRONG_KEY,
    TTL,
    {
      option: 'waitMs',
      aliases: anyOf('(wait|acquire|lock|blocking)time(out)? maxwait block(ing)? retr(y|ies|ycount)'),
    },
    { option: 'holder', aliases: anyOf('owner value') },
    { aliases: anyOf('(auto)?(renew|extend|refresh) keepalive'), advice: 'call renew on the lock' },
  ],
);

export const SCAN_OPTIONS = new OptionNames<options.ScanOptions>({ ...KEY_CALL, prefix: true, values: true }, [
  PREFIX,
  ...OF_STRONG_KEY,
  LEVEL,
  ...QUORUMS,
  SESSION,
  RESOLVER,
  FILTER,
  ALL_BUCKETS,
  { option: 'values', aliases: anyOf('(with|include|fetch)values?') },
  { aliases: anyOf('limit max(keys|results|items|count)? take first'), advice: 'leave the loop instead' },
  {
    aliases: anyOf(
      'start(key|after|at)? from after since cursor offset skip reverse sort(ed|by)? order(by)? (include)?deleted',
    ),
    advice: 'a scan lists all live keys, in no particular order',
  },
]);
export const WATCH_OPTIONS = new OptionNames<options.WatchOptions>(
  { prefix: true, since: true, timeoutMs: true, signal: true },
  [
    PREFIX,
    ...OF_STRONG_KEY,
    FILTER,
    ALL_BUCKETS,
    {
      option: 'since',
      aliases: anyOf('(start|from)?rev(ision)? (resume)?token resume(after|from)? start(after|at)? from after cursor'),
    },
    {
      aliases: anyOf('keys limit resync (include)?(initial|existing) prevkv'),
      advice: 'a watch shows every later change',
    },
  ],
);

export const BUCKET_OPTIONS = new OptionNames<options.BucketOptions>(
  {
    level: true,
    r: true,
    w: true,
    n: true,
    timeoutMs: true,
    ttlMs: true,
    resolver: true,
    traceparent: true,
    session: true,
    maxStalenessMs: true,
  },
  [
    ...TIMING,
    LEVEL,
    ...QUORUMS,
    TTL,
    SESSION,
    RESOLVER,
    ENCODING,
    NAMESPACE,
    { aliases: anyOf('conflictrule'), advice: 'set it with `quorate bucket create`' },
  ],
);

export const CLIENT_OPTIONS = new OptionNames<options.ClientOptions>(
  {
    endpoints: true,
    level: true,
    timeoutMs: true,
    attemptTimeoutMs: true,
    connectTimeoutMs: true,
    attempts: true,
    failFast: true,
    inFlight: true,
    waiting: true,
    ioThreads: true,
    zone: true,
    name: true,
    tlsCa: true,
    tlsCertificate: true,
    tlsKey: true,
    tlsServerName: true,
    token: true,
    tokenFile: true,
    tracesEndpoint: true,
    signal: true,
  },
  [
    ...TIMING,
    LEVEL,
    ...QUORUMS,
    TTL,
    RESOLVER,
    ENCODING,
    NAMESPACE,
    TLS,
    { type: Session, advice: ON_BUCKET },
    { option: 'endpoints', aliases: anyOf('hosts? address(es)? urls? servers seeds') },
    { option: 'attemptTimeoutMs' },
    { option: 'connectTimeoutMs', aliases: anyOf('(connection|dial)timeout') },
    { option: 'attempts', aliases: anyOf('maxattempts (max)?retries retry'), matters: (value) => value !== true },
    { option: 'failFast' },
    { option: 'waiting' },
    { option: 'tlsCa', aliases: anyOf('(tls|ssl)?(ca(cert)?|rootcert(ificate)?s?)(file|path)?') },
    { option: 'tlsCertificate', aliases: anyOf('(tls|ssl|client)?cert(ificate)?(file|path)? pfx') },
    { option: 'tlsKey', aliases: anyOf('(tls|ssl|client|private)key(file|path)? key(file|path)') },
    { option: 'tlsServerName', aliases: anyOf('(ssl)?servername sni') },
    { option: 'token', aliases: anyOf('(auth|access|api|bearer)token auth(orization)? credentials password apikey') },
    { option: 'tokenFile', aliases: anyOf('tokenpath') },
  ],
);

export const CLUSTER_OPTIONS = new OptionNames<LocalClusterOptions>(
  { nodes: true, replicas: true, settings: true, directory: true, executable: true },
  [
    { option: 'nodes', aliases: anyOf('size count nodecount num(berof)?nodes') },
    { option: 'replicas', aliases: anyOf('n nval replication(factor)?') },
    { option: 'settings', aliases: anyOf('set config(uration)?') },
    { option: 'directory', aliases: anyOf('(data)?(dir|path|folder) data(directory)?') },
    { option: 'executable', aliases: anyOf('bin(ary)?(path)? exe') },
    {
      aliases: anyOf('tls ssl auth buckets zones partitions (base)?ports?'),
      advice: 'nodes are configured by `settings`',
    },
  ],
);
export const PARTITION_OPTIONS = new OptionNames({ clients: true }, [
  { option: 'clients', aliases: anyOf('clients?(group|side)') },
]);
