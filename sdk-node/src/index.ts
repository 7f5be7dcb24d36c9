/**
 * The Quorate client for Node.
 *
 * ```ts
 * import { Client } from 'quorate';
 *
 * const db = await Client.connect('127.0.0.1:7601');
 * await db.put('greeting', 'hello');
 * const found = await db.get('greeting'); // null when absent
 * console.log(found?.value.toString());
 * await db.close();
 * ```
 */

export { Bucket, Group } from './bucket.js';
export type { Keyspace, Merge } from './bucket.js';
export type { ChangeStream } from './change-stream.js';
export { Client } from './client.js';
export type { BucketInfo, ClientEvents } from './client.js';
export * as codecs from './codecs.js';
export type { Content } from './content.js';
export { Context } from './context.js';
export { Counter, ReplicatedMap, ReplicatedSet } from './data-types.js';
export type { MapChanges, ViewOptions } from './data-types.js';
export * from './errors.js';
export { Feed } from './feed.js';
export type { AnyFeedEvent, FeedEvent, FeedOptions, FeedOtherEvent, FeedPutEvent } from './feed.js';
export { Absent, Found, Sibling, Stored } from './found.js';
export { DELETE, UNCHANGED, Updated } from './updated.js';
export type { UpdateAction } from './updated.js';
export type { Receipt, Scanned } from './found.js';
export { Index } from './indexes.js';
export type { FieldValue, IndexInfo, IndexIterateOptions, IndexListOptions, IndexRange } from './indexes.js';
export type { Json, JsonOptions } from './json.js';
export { Lock } from './lock.js';
export type { LogRecord } from './log.js';
export type * from './options.js';
export type { Page, ScannedValue, ScanPosition } from './page.js';
export { Ranking } from './ranking.js';
export type { Neighbors, RankingPage, TopOptions } from './ranking.js';
export * as resolvers from './resolvers.js';
export { Session } from './session.js';
export { Transaction } from './transaction.js';
export type { CheckCondition, CommitOptions, DeleteActionOptions, IncrementActionOptions, PutActionOptions, TransactionOptions } from './transaction.js';
export { Watch } from './watch.js';
export type { Change } from './watch.js';
export type { Explanation, NodeEvent, NodeStats, Pings, Ring, RingNode, Stats, TopologyEvent } from './view.js';
