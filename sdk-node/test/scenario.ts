/**
 * The scenarios that every client must pass (`tests/clients/scenarios/` of the repository), as the Node client runs them: an interpreter
 * of their small language. Rust's and Python's stand in their tests; all read the same file and must come to the same results.
 *
 * An invalid step fails: a scenario with a typing error must not pass.
 */

import { setTimeout as sleep } from 'node:timers/promises';

import { Client, codecs, Context, DELETE, Lock, QuorateError, Session, UNCHANGED } from 'quorate';
import type { Bucket, ClientOptions, Codec, ConflictRule, Index, Keyspace, LockOptions, Ranking, Scanned, ScanPosition, Watch } from 'quorate';

import * as pattern from './pattern.js';
import type { Fields, Json } from './pattern.js';
import type { World } from './world.js';

/** How long a step with `until` is repeated, and the pause between. */
const UNTIL_MS = 60_000;
const UNTIL_PAUSE_MS = 20;

const STEP_FIELDS = ['do', 'client', 'bucket', 'group', 'session', 'max_staleness_ms', 'times', 'until', 'within_ms', 'expect', 'save', 'why'];

/** The fields of each call's step besides those of all. */
const CALLS: Record<string, string[]> = {
  get: ['key', 'single', 'renew_ms'],
  get_value: ['key', 'codec'],
  lookup: ['key'],
  exists: ['key'],
  explain: ['key'],
  put: ['key', 'value', 'context', 'ttl_ms', 'expires_at_ms', 'codec'],
  touch: ['key', 'ttl_ms'],
  expire: ['key', 'ttl_ms'],
  delete: ['key', 'context'],
  update: ['key', 'add', 'action', 'ttl_ms'],
  increment: ['key', 'by', 'minimum', 'maximum', 'ttl_ms', 'idempotency_key'],
  transaction: ['actions', 'idempotency_key'],
  compare_and_set: ['key', 'expected', 'value'],
  lock: ['key', 'ttl_ms', 'wait_ms', 'holder', 'auto_renew'],
  wait_lost: ['lock'],
  renew: ['lock'],
  release: ['lock'],
  get_many: ['keys', 'return_errors'],
  put_many: ['entries', 'ttl_ms', 'return_errors'],
  delete_many: ['keys', 'return_errors'],
  counter: ['key', 'call', 'by', 'ttl_ms', 'idempotency_key'],
  set: ['key', 'call', 'members', 'ttl_ms', 'idempotency_key'],
  map: ['key', 'call', 'field', 'fields', 'value', 'by', 'count', 'changes', 'ttl_ms', 'idempotency_key'],
  list: ['prefix', 'start', 'end', 'after', 'limit', 'reverse', 'values'],
  iterate: ['reverse', 'values', 'page_size'],
  index: ['name', 'call', 'equal', 'start', 'end', 'reverse', 'limit', 'after', 'page_size'],
  indexes: [],
  drop_index: ['name'],
  count: [],
  trim: ['keep_last'],
  clear: [],
  ranking: ['key', 'call', 'member', 'by', 'score', 'count', 'limit', 'after', 'expires_at_ms', 'idempotency_key'],
  scan: ['values', 'prefix', 'segment', 'after', 'limit'],
  scan_all: ['values', 'prefix', 'segment', 'after', 'limit'],
  ensure_bucket: ['conflict_rule', 'max_bytes', 'when_full', 'compression', 'feed', 'deletion_protection', 'indexes', 'group_indexes'],
  feed: ['since', 'existing', 'segment'],
  buckets: [],
  empty_bucket: [],
  drop_bucket: [],
  watch: ['prefix', 'segment', 'since', 'resync', 'close'],
  watch_all: ['prefix', 'segment', 'since', 'resync', 'close'],
  changes: ['watch', 'key', 'count'],
  connect: ['settings'],
  ring: [],
  stats: [],
  ping: [],
  close: [],
};

/** Options of a call and settings of a client, as a scenario and as this client name them. */
const OPTIONS: Record<string, string> = {
  level: 'level',
  r: 'r',
  w: 'w',
  n: 'n',
  timeout_ms: 'timeoutMs',
  ttl_ms: 'ttlMs',
  renew_ms: 'renewMs',
  values: 'values',
  limit: 'limit',
  page_size: 'pageSize',
  reverse: 'reverse',
  equal: 'equal',
  idempotency_key: 'idempotencyKey',
  return_errors: 'returnErrors',
};
const CALL_FIELDS = ['level', 'r', 'w', 'n', 'timeout_ms'];
const SETTINGS: Record<string, keyof ClientOptions> = {
  endpoints: 'endpoints',
  level: 'level',
  timeout_ms: 'timeoutMs',
  attempt_timeout_ms: 'attemptTimeoutMs',
  connect_timeout_ms: 'connectTimeoutMs',
  attempts: 'attempts',
  fail_fast: 'failFast',
  background: 'background',
  in_flight: 'inFlight',
  waiting: 'waiting',
  zone: 'zone',
  failover_quorum: 'failoverQuorum',
  idle_timeout_ms: 'idleTimeoutMs',
  max_nodes: 'maxNodes',
};

const CODECS: Record<string, Codec<Json>> = { text: codecs.text, json: codecs.json<Json>() };

export interface Step {
  readonly [field: string]: Json;
}

export interface Play {
  readonly steps: Step[];
  readonly connect?: Fields;
}

/** A step had an unexpected result, or is invalid. */
export class Slip extends Error {}

/** A running scenario. */
export class Scenario {
  readonly #clients = new Map<string, Client>();
  readonly #contexts = new Map([
    ['EMPTY', Context.EMPTY],
    ['ABSENT', Context.ABSENT],
  ]);
  readonly #cursors = new Map<string, string>();
  readonly #locks = new Map<string, Lock>();
  readonly #watches = new Map<string, Watch>();
  readonly #sessions = new Map<string, Session>();

  constructor(
    readonly scenario: Play,
    readonly bucket: string,
    readonly world: World,
  ) {}

  /** Runs it. Returns the result of its last step. */
  async play(): Promise<Fields> {
    try {
      return await this.#play(this.scenario.steps);
    } finally {
      await Promise.all([...this.#clients.values()].map((client) => client.close()));
    }
  }

  async #play(steps: Step[]): Promise<Fields> {
    let last: Fields = { is: 'nothing' };
    for (const [at, step] of steps.entries()) {
      for (let turn = 0; turn < Number(step.times ?? 1); turn += 1) {
        try {
          last = await this.#step(this.#filled(step, turn) as Step);
        } catch (error) {
          throw error instanceof Slip ? new Slip(`step ${at + 1} (${step.do}): ${error.message}`) : error;
        }
      }
    }
    return last;
  }

  /** Runs a step until its result is as expected: once, unless it has `until`. */
  async #step(step: Step): Promise<Fields> {
    const end = performance.now() + UNTIL_MS;
    for (;;) {
      const began = performance.now();
      const result = await this.#once(step);
      const tookMs = performance.now() - began;
      const slip = pattern.mismatch(step.expect ?? { is: { $not: 'error' } }, result, 'result');
      if (slip === undefined) {
        if (tookMs > Number(step.within_ms ?? Infinity)) throw new Slip(`within_ms: ${tookMs.toFixed()} ms`);
        return result;
      }
      if (step.until !== true || performance.now() > end) {
        throw new Slip(result.is === 'error' ? `${slip}, in ${JSON.stringify(result)}` : slip);
      }
      await sleep(UNTIL_PAUSE_MS);
    }
  }

  /** Runs a step once. An error of the client is a result, too. */
  async #once(step: Step): Promise<Fields> {
    const name = String(step.do);
    switch (name) {
      case 'world': {
        check(step, ['ask']);
        const answer = await this.world.ask(step.ask as Fields);
        return { ...answer, is: 'error' in answer ? 'error' : 'answer' };
      }
      case 'sleep':
        check(step, ['ms']);
        await sleep(Number(step.ms));
        return { is: 'slept' };
      case 'together':
        check(step, ['branches']);
        return { is: 'together', items: await Promise.all((step.branches as Step[][]).map((branch) => this.#play(branch))) };
      case 'context':
        check(step, ['text', 'bytes', 'of']);
        return this.#called(step, async () => this.#context(step));
    }
    if (name === 'session') {
      check(step, ['of', 'text']);
      return this.#called({ do: name }, async () => this.#resumeSession(step));
    }
    const own = CALLS[name];
    if (own === undefined) throw new Slip(`no step is called ${name}`);
    check(step, [...own, ...CALL_FIELDS]);
    return this.#called(step, () => this.#call(name, step));
  }

  /** The result of a call in the form of scenarios; a result in that form stays unchanged. */
  async #called(step: Step, call: () => Promise<unknown>): Promise<Fields> {
    try {
      const result = await call();
      if (result instanceof Lock) {
        this.#locks.set(String(step.save), result);
      } else if (step.save !== undefined && !this.#watches.has(String(step.save)) && !this.#cursors.has(String(step.save))) {
        const context = result instanceof Context ? result : (result as { context?: Context }).context;
        if (context === undefined) throw new Slip('there is no context to save');
        this.#contexts.set(String(step.save), context);
      }
      if (step.single === true) return pattern.shown((result as { value: Buffer }).value);
      return pattern.isFields(result as Json) && 'is' in (result as Fields) ? (result as Fields) : pattern.shown(result);
    } catch (error) {
      if (error instanceof QuorateError) return pattern.shown(error);
      throw error;
    }
  }

  async #call(name: string, step: Step): Promise<unknown> {
    const client = await this.#client(step);
    const session = step.session === undefined ? undefined : this.#session(String(step.session));
    const defaults = { session, maxStalenessMs: step.max_staleness_ms as number | undefined };
    const whole = client.bucket(String(step.bucket ?? this.bucket), defaults);
    const group = step.group === undefined ? undefined : pattern.data(step.group);
    const bucket = group === undefined ? whole : whole.group(group);
    const coded = (): Keyspace<Json> => {
      const codec = CODECS[String(step.codec)];
      if (codec === undefined) throw new Slip(`no codec is called ${step.codec}`);
      const typed = client.bucket(whole.name, { ...defaults, codec });
      return group === undefined ? typed : typed.group(group);
    };
    const named = Object.entries(OPTIONS).filter(([field]) => field in step);
    const options: Record<string, unknown> = Object.fromEntries(named.map(([field, option]) => [option, step[field]]));
    if (step.context !== undefined) options.context = this.#saved(String(step.context));
    if (step.expires_at_ms !== undefined) options.expiresAt = new Date(Number(step.expires_at_ms));
    if (step.segment !== undefined) options.segment = step.segment;
    if (step.after !== undefined) options.after = this.#cursor(String(step.after));
    for (const bound of ['prefix', 'start', 'end'].filter((field) => field in step)) {
      options[bound] = name === 'index' ? step[bound] : pattern.data(step[bound]);
    }
    const keys = (): Array<string | Buffer> => (step.keys as Json[]).map(pattern.data);
    const calls: Record<string, () => Promise<unknown>> = {
      get: () => bucket.get(pattern.data(step.key), options),
      lookup: () => bucket.lookup(pattern.data(step.key), options),
      exists: () => bucket.exists(pattern.data(step.key), options),
      explain: async () => pattern.explanation(await bucket.explain(pattern.data(step.key), options)),
      get_value: async () => valued(await coded().getValue(pattern.data(step.key), options)),
      put: () =>
        step.codec === undefined
          ? bucket.put(pattern.data(step.key), pattern.data(step.value), options)
          : coded().put(pattern.data(step.key), step.value ?? null, options),
      touch: () => bucket.touch(pattern.data(step.key), Number(step.ttl_ms), { ...options, ttlMs: undefined } as typeof options),
      expire: () => bucket.expire(pattern.data(step.key), (step.ttl_ms ?? null) as number | null),
      counter: () => dataType(bucket, step, options),
      set: () => dataType(bucket, step, options),
      map: () => dataType(bucket, step, options),
      list: async () => this.#page(await whole.group(pattern.data(step.group)).list(options), step),
      iterate: () => this.#allPages(whole.group(pattern.data(step.group)).iterate(options), step),
      index: () => this.#query(bucket.index(String(step.name)), step, options),
      indexes: async () => {
        const listed = await whole.indexes();
        return valued(listed.map((it) => ({ name: it.name, fields: [...it.fields], is_grouped: it.isGrouped, is_ready: it.isReady })));
      },
      drop_index: () => whole.dropIndex(String(step.name)).then(done),
      count: () => whole.group(pattern.data(step.group)).count(options),
      trim: () => whole.group(pattern.data(step.group)).trim({ ...options, keepLast: Number(step.keep_last) }),
      clear: () => whole.group(pattern.data(step.group)).clear(options),
      ranking: () => {
        const { expiresAt, ...rest } = options;
        return this.#ranking(whole.ranking(pattern.data(step.key), { expiresAt: expiresAt as Date | undefined }), step, rest);
      },
      ensure_bucket: () => {
        const storage: object = {
          maxBytes: step.max_bytes,
          whenFull: step.when_full,
          compression: step.compression,
          feed: step.feed,
          deletionProtection: step.deletion_protection,
          indexes: step.indexes,
          groupIndexes: step.group_indexes,
        };
        return client.ensureBucket(whole.name, { ...options, ...storage, conflictRule: step.conflict_rule as ConflictRule | undefined }).then(done);
      },
      buckets: async () => valued((await client.buckets(options)).find((info) => info.name === whole.name)?.conflictRule ?? null),
      empty_bucket: async () => valued(await client.emptyBucket(whole.name, options)),
      drop_bucket: () => client.dropBucket(whole.name, options).then(done),
      delete: () => bucket.delete(pattern.data(step.key), options),
      update: () => bucket.update(pattern.data(step.key), (values) => (step.action ? (step.action === 'delete' ? DELETE : UNCHANGED) : pattern.union(values, String(step.add))), options),
      increment: () => {
        const { by, minimum, maximum } = step as Record<string, number | undefined>;
        return bucket.increment(pattern.data(step.key), by, { ...options, minimum, maximum });
      },
      transaction: () => this.#commit(client, step, options),
      compare_and_set: () => bucket.compareAndSet(pattern.data(step.key), pattern.data(step.expected), pattern.data(step.value), options),
      lock: () => {
        const { ttl_ms: ttlMs, wait_ms: waitMs, holder, auto_renew: autoRenew } = step;
        return bucket.lock(pattern.data(step.key), { ttlMs, waitMs, holder, autoRenew } as LockOptions);
      },
      renew: async () => this.#lock(step).renew().then(() => ({ is: 'renewed' })),
      release: async () => this.#lock(step).release().then(() => ({ is: 'released' })),
      wait_lost: async () => ({ is: (await this.#lock(step).waitLost()) ? 'lost' : 'released' }),
      get_many: () => bucket.getMany(keys(), options),
      put_many: () => bucket.putMany((step.entries as Json[][]).map((entry) => [pattern.data(entry[0]), pattern.data(entry[1])]), options),
      delete_many: () => bucket.deleteMany(keys(), options),
      scan: () => this.#scan(whole.scan(options), step),
      scan_all: () => this.#scan(client.scanAll(options), step),
      watch: () => this.#watch(bucket.watch(this.#watchOptions(step)), step),
      watch_all: () => this.#watch(client.watchAll(this.#watchOptions(step)), step),
      feed: () => this.#feed(whole, step),
      changes: () => this.#changes(step),
      connect: async () => ({ is: 'connected' }),
      ring: async () => pattern.ring(client.ring),
      stats: async () => pattern.stats(await client.stats(options)),
      ping: async () => pattern.pings(await client.ping(options)),
      close: async () => client.close().then(() => ({ is: 'closed' })),
    };
    return calls[name]?.();
  }

  /** The client that a step names; connected when it is named for the first time. */
  async #client(step: Step): Promise<Client> {
    const name = String(step.client ?? 'a');
    const known = this.#clients.get(name);
    if (known !== undefined) return known;
    const options: Record<string, Json> = { endpoints: this.world.regions.get(name) ?? this.world.endpoints };
    const { url, lazy, ...settings } = (step.settings as Fields | undefined) ?? this.scenario.connect ?? {};
    if (url !== undefined) options.endpoints = String(url).replaceAll('{endpoints}', this.world.endpoints);
    for (const [field, value] of Object.entries(settings)) {
      const setting = SETTINGS[field];
      if (setting === undefined) throw new Slip(`no setting is called ${field}`);
      options[setting] = value;
    }
    const client = await (lazy === true ? Client.lazy : Client.connect)(options as unknown as ClientOptions);
    this.#clients.set(name, client);
    return client;
  }

  /** The session of this name; begun when it is named for the first time. */
  #session(name: string): Session {
    const session = this.#sessions.get(name) ?? new Session();
    this.#sessions.set(name, session);
    return session;
  }

  /** Goes on with a session by its token, or by a text. */
  #resumeSession(step: Step): Fields {
    const token = step.of === undefined ? String(step.text) : this.#session(String(step.of)).token;
    this.#sessions.set(String(step.save), new Session(token));
    return { is: 'session', short: token.length < 100 };
  }

  #context(step: Step): Context {
    if (step.bytes !== undefined) return Context.fromBytes(Buffer.from(pattern.data(step.bytes)));
    return Context.parse(step.of === undefined ? String(step.text) : this.#saved(String(step.of)).toString());
  }

  #watchOptions(step: Step): { prefix?: string | Buffer; since?: string; resync: boolean } {
    const since = this.#watches.get(String(step.since))?.token;
    const prefix = step.prefix === undefined ? {} : { prefix: pattern.data(step.prefix) };
    const segment = step.segment === undefined ? {} : { segment: step.segment as [number, number] };
    return { ...prefix, ...segment, ...(since !== undefined && { since }), resync: step.resync === true };
  }

  async #watch(watch: Watch, step: Step): Promise<Fields> {
    this.#watches.set(String(step.save), watch);
    await watch.start();
    if (step.close === true) watch.close();
    return { is: 'watching' };
  }

  async #feed(bucket: Bucket, step: Step): Promise<Fields> {
    const since = this.#cursors.get(String(step.since)) ?? String(step.since ?? '');
    const feed = bucket.changes({ since, existing: step.existing !== false, segment: step.segment as [number, number] | undefined });
    const kinds: string[] = [];
    const keys: Record<string, Json> = {};
    for await (const { kind, group = '', key, content, value } of feed) {
      kinds.push(kind);
      if (kind === 'caught_up') break;
      if (key.length > 0) keys[`${group}/${key}`] = typeof content === 'number' ? content : (value?.toString() ?? null);
    }
    this.#saveCursor(step, feed.token);
    return valued({ kinds, keys });
  }

  /** The next changes that a saved watch shows, of one key if the step names it. */
  async #changes(step: Step): Promise<Fields> {
    const watch = this.#watches.get(String(step.watch));
    const key = step.key === undefined ? undefined : Buffer.from(pattern.data(step.key));
    if (watch === undefined) throw new Slip(`no watch was saved as ${step.watch}`);
    const changes: Fields[] = [];
    while (changes.length < Number(step.count ?? 1)) {
      const { value: change } = await watch.next();
      if (change?.key.equals(key ?? change.key) === true) changes.push(pattern.change(change));
    }
    return { is: 'changes', changes };
  }

  async #scan(scan: AsyncIterable<Scanned & ScanPosition>, step: Step): Promise<Fields> {
    const keys: Array<Scanned & ScanPosition> = [];
    for await (const key of scan) keys.push(key);
    this.#saveCursor(step, keys.at(-1)?.cursor);
    return pattern.scan(keys);
  }

  async #commit(client: Client, step: Step, { idempotencyKey, ...options }: Record<string, unknown>): Promise<Fields> {
    const transaction = client.transaction({ idempotencyKey: idempotencyKey as string | undefined });
    for (const action of step.actions as Step[]) {
      check(action, ['call', 'key', 'value', 'by', 'minimum', 'maximum', 'context', 'if_absent', 'absent', 'ttl_ms']);
      const whole = client.bucket(String(action.bucket ?? this.bucket));
      const bucket = action.group === undefined ? whole : whole.group(pattern.data(action.group));
      const { minimum, maximum, absent, if_absent: ifAbsent, ttl_ms: ttlMs } = action;
      const context = action.context === undefined ? undefined : this.#saved(String(action.context));
      const [key, given] = [pattern.data(action.key), { minimum, maximum, absent, ifAbsent, ttlMs, context } as never];
      const methods: Record<string, () => unknown> = {
        put: () => transaction.put(bucket, key, pattern.data(action.value), given),
        delete: () => transaction.delete(bucket, key, given),
        increment: () => transaction.increment(bucket, key, Number(action.by), given),
        check: () => transaction.check(bucket, key, given),
      };
      const method = methods[String(action.call)];
      if (method === undefined) throw new Slip(`a transaction has no method ${action.call}`);
      method();
    }
    return transaction.commit(options).then(done);
  }

  async #query(index: Index, step: Step, options: Record<string, unknown>): Promise<unknown> {
    switch (step.call) {
      case 'list':
        return this.#page(await index.list(options), step);
      case 'iterate':
        return this.#allPages(index.iterate(options), step);
      case 'count':
        return index.count(options);
    }
    throw new Slip(`an index has no method ${step.call}`);
  }

  async #allPages(all: AsyncIterable<Scanned>, step: Step): Promise<Fields> {
    const items: Scanned[] = [];
    for await (const item of all) items.push(item);
    return this.#page({ items, next: null }, step);
  }

  #page({ items, next }: { items: readonly Scanned[]; next: string | null }, step: Step): Fields {
    this.#saveCursor(step, next ?? undefined);
    const values = items.map(({ found }) => (found === undefined ? null : pattern.show(found.value)));
    const contents = items.map(({ content }) => pattern.content(content));
    return { is: 'page', keys: items.map(({ key }) => pattern.show(key)), values, contents, more: next !== null };
  }

  #ranking(ranking: Ranking, step: Step, { limit, ...options }: Record<string, unknown>): Promise<unknown> {
    const member = String(step.member);
    const methods: Record<string, () => Promise<unknown>> = {
      add: () => ranking.add(member, step.by as number | undefined, options),
      set: () => ranking.set(member, Number(step.score), options),
      set_best: async () => valued(await ranking.setBest(member, Number(step.score), options)),
      around: async () => {
        const page = await ranking.around(member, Number(step.count), options);
        return { is: 'top', entries: page, first_rank: page.firstRank };
      },
      remove: () => ranking.remove(member, options),
      score: async () => valued(await ranking.score(member, options)),
      rank: async () => valued(await ranking.rank(member, options)),
      count: async () => valued(await ranking.count(options)),
      clear: async () => valued(await ranking.clear(options)),
      top: async () => {
        const page = await ranking.top(Number(limit), options);
        this.#saveCursor(step, page.next ?? undefined);
        return { is: 'top', entries: page, more: page.next !== null };
      },
    };
    const method = methods[String(step.call)];
    if (method === undefined) throw new Slip(`a ranking has no method ${step.call}`);
    return method();
  }

  #saveCursor(step: Step, cursor: string | undefined): void {
    if (step.save !== undefined && cursor !== undefined) this.#cursors.set(String(step.save), cursor);
  }

  #cursor(name: string): string {
    const cursor = this.#cursors.get(name);
    if (cursor === undefined) throw new Slip(`no cursor was saved as ${name}`);
    return cursor;
  }

  #lock(step: Step): Lock {
    const lock = this.#locks.get(String(step.lock));
    if (lock === undefined) throw new Slip(`no lock was saved as ${step.lock}`);
    return lock;
  }

  #saved(name: string): Context {
    const context = this.#contexts.get(name);
    if (context === undefined) throw new Slip(`no context was saved as ${name}`);
    return context;
  }

  /** A step with the number of its turn in place of `{n}` and the scenario's bucket in place of `{bucket}`. */
  #filled(value: Json, turn: number): Json {
    if (typeof value === 'string') return value.replaceAll('{n}', String(turn)).replaceAll('{bucket}', this.bucket);
    if (Array.isArray(value)) return value.map((one) => this.#filled(one, turn));
    if (!pattern.isFields(value)) return value;
    const filled = ([name, one]: [string, Json]): [string, Json] => [name, name === 'branches' ? one : this.#filled(one, turn)];
    return Object.fromEntries(Object.entries(value).map(filled));
  }
}

/** Calls a method of a counter, set or map. */
function dataType(bucket: Keyspace, step: Step, options: Record<string, unknown>): Promise<unknown> {
  const key = pattern.data(step.key);
  const [counter, set, map] = [bucket.counter(key), bucket.set(key), bucket.map<Json>(key)];
  const [by, field] = [step.by as number | undefined, String(step.field)];
  const methods: Record<string, () => Promise<unknown>> = {
    'counter add': () => counter.add(by, options),
    'counter delete': () => counter.delete(options),
    'counter get': async () => valued(await counter.get(options)),
    'set add': () => set.add(step.members as string[], options),
    'set remove': () => set.remove(step.members as string[], options),
    'set delete': () => set.delete(options),
    'set get': async () => valued([...(await set.get(options))]),
    'map put': () => map.put(field, step.value ?? null, options),
    'map increment': () => map.increment(field, by, options),
    'map remove': () => map.remove(step.fields as string[], options),
    'map edit': () => map.edit(step.changes as Parameters<typeof map.edit>[0], options),
    'map delete': () => map.delete(options),
    'map get': async () => valued([...(await map.get(options))]),
    'map top': async () => valued(await map.top(Number(step.count), options)),
  };
  const method = methods[`${step.do} ${step.call}`];
  if (method === undefined) throw new Slip(`a ${step.do} has no method ${step.call}`);
  return method();
}

function valued(value: Json): Fields {
  return { is: 'value', value };
}

function done(): Fields {
  return { is: 'done' };
}

function check(step: Step, own: string[]): void {
  const unknown = Object.keys(step).find((field) => !STEP_FIELDS.includes(field) && !own.includes(field));
  if (unknown !== undefined) throw new Slip(`the step has no field ${unknown}`);
}
