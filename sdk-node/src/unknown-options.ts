/**
 * Checks the names of options; `options.ts` checks their values. An unknown option is a `TypeError` if ignoring it would change
 * what is stored, returned or encrypted. Any other causes one warning, because programs pass objects that have other uses too.
 */

import { types } from 'node:util';

import { Context } from './context.js';
import { CLIENT_OPTION_NAMES } from './generated/options.js';
import { wrongType } from './options.js';

/** Something that must not be ignored: its names as {@link normalised} returns them, and the options that provide it. */
interface Feature {
  readonly names: RegExp;
  readonly options: readonly string[];
  /** What to do where the method has none of these options. */
  readonly advice: string;
  /** Recognizes the feature by its value, whatever its name. */
  readonly matches?: (value: unknown) => boolean;
}

/** The most names that are warned about, since an application may generate them without end. */
const WARNINGS_MAX = 100;

const warned = new Set<string>();

/** The options that a method takes, and the features that it must not ignore. */
export class OptionNames {
  readonly #known: ReadonlySet<string>;

  constructor(
    known: string,
    private readonly features: readonly Feature[],
    private readonly warns = true,
  ) {
    this.#known = new Set(known.split(' '));
  }

  /** Throws or warns if there are unknown options. */
  check(options: unknown): void {
    if (options === undefined || options === null) {
      return;
    }
    if (typeof options !== 'object' || options instanceof Context || isData(options)) {
      throw wrongType('options', 'an object', options);
    }
    for (const name in options) {
      if (!this.#known.has(name)) {
        this.#checkUnknown(name, options as Record<string, unknown>);
      }
    }
  }

  #checkUnknown(name: string, given: Record<string, unknown>): void {
    const value = given[name];
    if (value === undefined || value === null) {
      return;
    }
    const plain = normalised(name);
    const feature = this.features.find((each) => each.matches?.(value) ?? each.names.test(plain));
    // A value such as `tls: false` asks for nothing, and `tls: true` beside `tlsCa` for nothing more.
    if (feature !== undefined && (value || feature === BOUNDS)) {
      const instead = feature.options.filter((option) => this.#known.has(option));
      if (!instead.some((option) => given[option])) {
        throw new TypeError(
          `${name}: unsupported option; ${instead.length > 0 ? `use ${instead.join(' or ')}` : feature.advice}`,
        );
      }
    }
    if (this.warns && !warned.has(name) && warned.size < WARNINGS_MAX) {
      warned.add(name);
      const message = `${name}: Quorate ignores this option here; the options are ${[...this.#known].join(', ')}`;
      process.emitWarning(message, { code: 'QUORATE_UNKNOWN_OPTION' });
    }
  }
}

/** The options of a call that deletes a whole collection. An object without any option probably names what to delete. */
class DeleteAllOptionNames extends OptionNames {
  override check(options: unknown): void {
    const entries = typeof options === 'object' && options !== null && !isData(options) ? Object.entries(options) : [];
    const names = entries.filter(([, value]) => value !== undefined && value !== null).map(([name]) => name);
    const known = `${CALL} ${BUCKET}`.split(' ').map(normalised);
    if (names.length > 0 && !names.some((name) => known.includes(normalised(name)))) {
      throw new TypeError(`${names[0]}: unsupported option; ${SELECTION.advice}`);
    }
    super.check(options);
  }
}

/** Refuses any unknown option, because it may be meant to select items, or to add a condition or a change. */
class ExactOptionNames extends OptionNames {
  readonly #names: readonly string[];

  constructor(known: string) {
    super(known, [], false);
    this.#names = known.split(' ');
  }

  override check(options: unknown): void {
    super.check(options);
    for (const name in options as object) {
      if (!this.#names.includes(name)) {
        throw new TypeError(`${name}: unsupported option; the options are ${this.#names.join(', ')}`);
      }
    }
  }
}

/** Whether an object is data that was passed in place of options, such as the members in `set.delete(['ann'])`. */
function isData(value: object): boolean {
  if (Object.getPrototypeOf(value) === Object.prototype) {
    return Symbol.iterator in value;
  }
  const kinds = [types.isPromise, types.isRegExp, types.isDate, types.isAnyArrayBuffer];
  return Symbol.iterator in value || Symbol.asyncIterator in value || kinds.some((isKind) => isKind(value));
}

/** A name without case, separators and a unit of time: `ttl` for `TTL_SECONDS`. */
function normalised(name: string): string {
  return name
    .toLowerCase()
    .replaceAll(/[_-]/g, '')
    .replace(/(?<=..)(ms|millis|(milli)?sec(ond)?s?)$/, '');
}

function feature(names: string, options: string[], advice = 'remove it'): Feature {
  return { names: new RegExp(`^(${names.replaceAll(' ', '|')})$`), options, advice };
}

const TTL = feature('ttls? timetolive', ['ttlMs'], 'set ttlMs on the bucket');
const EXPIRY = feature('expir.* maxage [ep]x', ['ttlMs', 'expiresAt'], 'set ttlMs on the bucket');
const LEVELS = feature('level consistency(level)?', ['level']);
const CONDITION = feature(
  'if(not)?(absent|exists|match|value) [nx]x assibling',
  ['context'],
  'use put with a context, or compareAndSet',
);
/** Recognised by the class of its value, because applications have other things called `context`. */
const VERSIONS: Feature = {
  ...feature('', ['context'], 'only put, delete and the entries of batches take a context'),
  matches: (value) => value instanceof Context,
};
const EACH_QUORUM: Feature = {
  ...feature('', [], 'set each_quorum on the client'),
  matches: (value) => value === 'each_quorum',
};
const PART = feature('fields? members? dryrun', [], 'this call deletes the whole key');
const SELECTION = feature(
  'fields? members? keys? values? items? remove only except group (key)?prefix startswith start end match pattern ' +
    'filter where limit segment before olderthan dryrun',
  [],
  'this call deletes everything; use remove for members and fields, or deleteMany for keys',
);
const BOUNDS = feature('min(imum)? max(imum)?', [], 'only increment in a strong bucket takes minimum and maximum');
const PREFIX = feature('(key)?prefix startswith', ['prefix']);
const VALUES = feature('(with|include)values', ['values']);

const CALL = 'level r w n timeoutMs signal session';
const BUCKET = 'level r w timeoutMs ttlMs codec resolver traceparent session maxStalenessMs';
const IDEMPOTENCY = feature('idempoten.*', ['idempotencyKey'], 'only add, increment and edit take an idempotencyKey');
const WRITE = [LEVELS, CONDITION, VERSIONS, IDEMPOTENCY];
const EXPIRING = [TTL, EXPIRY];

export const CALL_OPTIONS = new OptionNames(CALL, [LEVELS]);
export const VIEW_OPTIONS = new OptionNames(`${CALL} bigint numbers`, [LEVELS]);
export const GET_OPTIONS = new OptionNames(`${CALL} renewMs`, [LEVELS, feature('renew touch sliding', ['renewMs'])]);
export const WAIT_OPTIONS = new OptionNames('timeoutMs signal', []);
export const PUT_OPTIONS = new OptionNames(`${CALL} context ttlMs expiresAt`, [...WRITE, ...EXPIRING]);
export const DELETE_OPTIONS = new OptionNames(`${CALL} context`, [...WRITE, PART]);
export const GET_MANY_OPTIONS = new OptionNames(`${CALL} returnErrors`, [LEVELS]);
export const PUT_MANY_OPTIONS = new OptionNames(`${CALL} ttlMs returnErrors`, [...WRITE, ...EXPIRING, BOUNDS]);
export const DELETE_MANY_OPTIONS = new OptionNames(`${CALL} returnErrors`, [...WRITE, PART]);
export const DELETE_ENTRY = new OptionNames('key context', [VERSIONS, EACH_QUORUM], false);
/** For deleting a counter, set or map. */
export const CLEAR_OPTIONS: OptionNames = new DeleteAllOptionNames(CALL, [...WRITE, SELECTION]);
export const EMPTY_BUCKET_OPTIONS = new OptionNames('timeoutMs signal', [SELECTION, EACH_QUORUM]);
/** Of `update`, `compareAndSet`, and setting scores. */
export const CHANGE_OPTIONS = new OptionNames(`${CALL} ttlMs`, [...WRITE, ...EXPIRING, BOUNDS]);
/** Of the changes of counters, sets and maps. */
export const EDIT_OPTIONS = new OptionNames(`${CALL} ttlMs idempotencyKey`, [...WRITE, ...EXPIRING, BOUNDS]);
export const INCREMENT_OPTIONS = new OptionNames(`${CALL} ttlMs minimum maximum idempotencyKey`, [
  ...WRITE,
  ...EXPIRING,
  BOUNDS,
]);
export const EXPIRE_OPTIONS: OptionNames = new ExactOptionNames(CALL);
export const MAP_CHANGES: OptionNames = new ExactOptionNames('put increment remove');
/** Entries are often records of the application, with any other fields. */
export const PUT_ENTRY = new OptionNames(
  'key value context ttlMs',
  [...EXPIRING, CONDITION, VERSIONS, EACH_QUORUM],
  false,
);
export const LOCK_OPTIONS = new OptionNames('ttlMs waitMs holder autoRenew timeoutMs signal', [
  EACH_QUORUM,
  feature('wait', ['waitMs']),
  feature('(auto)?renew keepalive', ['autoRenew']),
]);
export const SCAN_OPTIONS = new OptionNames(`${CALL} values prefix segment after limit`, [
  LEVELS,
  PREFIX,
  VALUES,
  feature('start(after)? end reverse match', [], 'a scan has no order; to list keys in order, put them in a group'),
]);
export const LIST_OPTIONS = new OptionNames(`${CALL} values prefix start end after limit reverse`, [
  LEVELS,
  PREFIX,
  VALUES,
  feature('from gte? min', ['start']),
  feature('to until before lte? max', ['end']),
  feature('cursor next (page)?token startafter offset', ['after']),
  feature('count (page)?size', ['limit']),
  feature('rev reversed desc(ending)? order', ['reverse']),
]);
export const GROUP_OPTIONS: OptionNames = new ExactOptionNames(CALL);
export const TRIM_OPTIONS: OptionNames = new ExactOptionNames(`${CALL} keepLast`);
export const TOP_OPTIONS: OptionNames = new ExactOptionNames(`${CALL} after bigint`);
export const FEED_OPTIONS: OptionNames = new ExactOptionNames('since existing segment timeoutMs signal');
export const WATCH_OPTIONS = new OptionNames('prefix segment since resync timeoutMs signal', [
  PREFIX,
  feature('key', ['prefix']),
  feature('(resume)?token from after (start)?revision', ['since']),
]);
const PROPERTY = feature(
  '(conflict)?rule strong maxbytes whenfull compression feed (delet(e|ion))?protect(ion|ed)?',
  [],
  'set the properties of a bucket with ensureBucket',
);
export const BUCKET_OPTIONS = new OptionNames(BUCKET, [LEVELS, ...EXPIRING, PROPERTY, IDEMPOTENCY]);
/** `map(key, { field }).delete()` must not delete the whole map. */
const HANDLE = [
  LEVELS,
  ...EXPIRING,
  BOUNDS,
  IDEMPOTENCY,
  { ...SELECTION, advice: 'a handle covers the whole key or group' },
];
export const HANDLE_OPTIONS = new OptionNames(BUCKET.replace(' codec resolver', ''), HANDLE);
export const GROUP_HANDLE_OPTIONS = new OptionNames(`${BUCKET} expiresAt`, HANDLE);
export const ENSURE_BUCKET_OPTIONS = new OptionNames(
  `${BUCKET} conflictRule maxBytes whenFull compression feed deletionProtection signal`,
  [
    LEVELS,
    ...EXPIRING,
    feature('(conflict)?rule strong', ['conflictRule']),
    feature('(delet(e|ion))?protect(ion|ed)?', ['deletionProtection']),
    feature('max(bytes|size) quota', ['maxBytes']),
    feature('whenfull evict(ion)?', ['whenFull']),
    feature('changefeed', ['feed']),
  ],
);
export const CLIENT_OPTIONS = new OptionNames(CLIENT_OPTION_NAMES, [
  LEVELS,
  feature('(use)?(tls|ssl) secure (tls|ssl)?ca(cert)?(file)?', ['tlsCa']),
  feature('(tls|ssl)?cert(ificate)?(file)?', ['tlsCertificate']),
  feature('(tls|ssl)key(file)?', ['tlsKey']),
  feature('tlsservername', ['tlsServerName']),
  feature('(auth)?token(file)? password', ['token', 'tokenFile']),
]);
