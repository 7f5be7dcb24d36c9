// Sessions, the catalogue, best sellers, rate limits and browsing history.
import { type Client, type Feed, codecs } from 'quorate';

const SESSIONS = { codec: codecs.text, ttlMs: 30 * 60_000 };
const HISTORY = 100;

export class Store {
  private cache = new Map<string, unknown>();
  private catalogue = () => this.db.bucket('skus', { codec: codecs.json<object>(), maxStalenessMs: 5000 }).group('all');
  private sales = () => this.db.bucket('sales').ranking('all');
  private views = (user: string) => this.db.bucket('views', { ttlMs: 30 * 86_400_000 }).group(user);
  private constructor(private db: Client) {}

  static async open(db: Client): Promise<Store> {
    const store = new Store(db);
    await db.ensureBucket('rates', { conflictRule: 'strong' });
    const skus = await db.ensureBucket('skus', { conflictRule: 'strong', feed: '1h', codec: codecs.json() });
    void store.follow(skus.changes({ existing: false }));
    return store;
  }

  // sessions
  async login(user: string): Promise<string> {
    const token = crypto.randomUUID();
    await this.db.bucket('sessions', SESSIONS).put(token, user);
    return token;
  }
  session(token: string): Promise<string | null> {
    return this.db.bucket('sessions', SESSIONS).getValue(token, { renewMs: SESSIONS.ttlMs });
  }
  async logout(token: string): Promise<void> {
    await this.db.bucket('sessions').delete(token);
  }

  // catalogue
  async putProduct(sku: string, product: object): Promise<void> {
    await this.catalogue().put(sku, product);
  }
  async products(prefix: string, after: string, limit: number): Promise<Record<string, unknown>> {
    const { items } = await this.catalogue().list({ prefix, start: after && `${after}\0`, limit, values: true });
    return Object.fromEntries(items.map(({ key, found }) => [key.toString(), found.value]));
  }

  // best sellers
  async sold(sku: string, count: number): Promise<void> {
    await this.sales().add(sku, count);
  }
  top(): Promise<[string, number][]> {
    return this.sales().top(10);
  }
  rank(sku: string): Promise<number | null> {
    return this.sales().rank(sku);
  }

  // rate limit
  async allow(who: string, limit: number): Promise<boolean> {
    const key = `${who}:${Math.floor(Date.now() / 60_000)}`;
    return (await this.db.bucket('rates').increment(key, 1, { ttlMs: 120_000 })) <= limit;
  }

  // history, sorted by time; hrtime orders the views within a millisecond
  async viewed(user: string, sku: string): Promise<void> {
    await this.views(user).put(`${new Date().toISOString()} ${process.hrtime.bigint()}`, sku);
    await this.views(user).trim({ keepLast: HISTORY });
  }
  async history(user: string): Promise<string[]> {
    const { items } = await this.views(user).list({ reverse: true, limit: HISTORY, values: true });
    return items.map(({ found }) => found.text());
  }

  // local cache: the feed has every product that changed, and the client caches the others
  async product(sku: string): Promise<unknown> {
    return this.cache.get(sku) ?? this.catalogue().getValue(sku);
  }
  private async follow<T>(changes: Feed<T>): Promise<void> {
    for await (const { key, value, kind } of changes)
      if (kind === 'reset') this.cache.clear();
      else if (kind === 'put' || kind === 'delete') this.cache.set(key.toString(), value);
  }
}
