/** Decodes the pages of scans, watches, groups and indexes. */

import type { Bridge } from './bridge.js';
import type { Content } from './content.js';
import type { Format } from './format.js';
import { Found, type Scanned } from './found.js';
import { native } from './native.js';
import type { Reply } from './reply.js';

/** Consecutive items of a group, or matches of an index query. */
export interface Page<T = Buffer, Item = Scanned<T>> {
  /** The items. A group's have their sort keys in `key`. Only `next` says whether a page is the last, which may be empty. */
  readonly items: Item[];
  /** The token to pass as `after` for the next page, or `null` on the last page. It works in every language. */
  readonly next: string | null;
}

/** A key that was scanned or listed with `values: true`. */
export interface ScannedValue<T = Buffer> extends Scanned<T> {
  readonly found: Found<T>;
}

/** The position of a key in a scan. */
export interface ScanPosition {
  /** The token to pass as `after` to resume the scan after this key. It is URL-safe and works in every language. */
  readonly cursor: string;
}

/** Computed on access, because it takes two hashes and a scan needs at most its last one. */
const CURSOR: PropertyDescriptor = {
  get(this: Scanned<unknown>): string {
    return native.scanCursor(this.bucket, this.group, this.key);
  },
};

/** Computed on access, because most values are not counters, sets or maps. */
const CONTENT: PropertyDescriptor = {
  get(this: Scanned<unknown>): Content | undefined {
    return this.found?.content;
  },
};

/** @internal */
export function readPage<T>(reply: Reply, bridge: Bridge, format: Format<T>): Page<T> {
  const items = reply.list(reply.u32(), (): Scanned<T> => {
    const bucket = reply.text() ?? '';
    // A scan may return many keys, and they are often kept, so they are copied.
    const group = reply.u8() === 0 ? undefined : Buffer.from(reply.value());
    const key = Buffer.from(reply.value());
    const [siblings, valueBytes] = [reply.u32(), reply.f64()];
    const values = reply.u8() === 0 ? undefined : reply.part()[1];
    const found = values && new Found(values, bridge.nodeNames, format.in(bucket, group), key);
    const item = { bucket, key, siblings, valueBytes, found };
    const named = group === undefined ? item : { ...item, group };
    return found === undefined ? named : Object.defineProperty(named, 'content', CONTENT);
  });
  return { items, next: reply.text() ?? null };
}

/** @internal */
export async function* itemsOfPages<Item>(
  list: (after: string | null) => Promise<Page<unknown, Item>>,
): AsyncGenerator<Item, void, void> {
  let after: string | null = null;
  do {
    const page: Page<unknown, Item> = await list(after);
    yield* page.items;
    after = page.next;
  } while (after !== null);
}

/** @internal */
export function withCursor<T>(item: Scanned<T>): Scanned<T> & ScanPosition {
  return Object.defineProperty(item, 'cursor', CURSOR) as Scanned<T> & ScanPosition;
}
