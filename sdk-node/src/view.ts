/**
 * Views of the client and the cluster: the ring, the owners of a key, statistics, response times.
 */

import type { QuorateError } from './errors.js';
import { Kind } from './generated/codes.js';
import type { Reply } from './reply.js';

export type { Ring, RingNode } from '../native.js';

/** The client's view of a node. */
export interface NodeStats {
  readonly name: string;
  /** Whether the client is connected to the node. */
  readonly connected: boolean;
  /** Whether the client routes operations to the node: true unless the node has failed recently. */
  readonly usable: boolean;
  /** Operations queued for or in flight to the node. */
  readonly inFlight: number;
  /** The moving average of the node's response time per batch, in milliseconds. */
  readonly latencyMs: number;
  /** The node's self-reported load, from 0 (idle) to 255 (about to reject requests). */
  readonly load: number;
}

/** A key's partition and owners, and the nodes that would currently coordinate its requests. */
export interface Explanation {
  /** The key's position on the ring: the MD5 hash of the bucket, a zero byte and the key, as 32 hexadecimal digits. */
  readonly id: string;
  readonly partition: number;
  /** The oldest and newest epochs whose configurations of the partition are active. */
  readonly view: readonly [bigint, bigint];
  /** The epoch of the layout that this result is based on. */
  readonly epoch: bigint;
  /**
   * The node that would coordinate a read now. Reads are balanced across owners, so the next one may use another node.
   */
  readonly readCoordinator: string | null;
  /** The node that would coordinate a write now. */
  readonly writeCoordinator: string | null;
  /** The owners in order of preference. */
  readonly owners: readonly NodeStats[];
}

/** A client's cumulative statistics and current load. Counters are numbers, which are exact below 2^53. */
export interface Stats {
  /** Operations that succeeded. */
  readonly succeeded: number;
  /** Operations that failed. */
  readonly failed: number;
  /** Operations that were canceled. */
  readonly cancelled: number;
  /** Attempts beyond the first. */
  readonly retries: number;
  /** Calls sent to nodes. Each carries a batch of operations. */
  readonly calls: number;
  /** Operations sent in those calls. */
  readonly operationsSent: number;
  /** Connections that were lost. */
  readonly disconnects: number;
  /** The number of layout fetches. */
  readonly refreshes: number;
  /** Operations in flight. */
  readonly inFlight: number;
  /** Operations queued because the in-flight limit was reached. */
  readonly waiting: number;
  /** The remaining retry budget. A retry costs up to 14 tokens, and a success refunds 1. */
  readonly retryTokens: number;
  /** The epoch of the layout. */
  readonly epoch: bigint;
  /** The nodes of the ring. */
  readonly nodes: readonly NodeStats[];
}

/** The round-trip time to each node in milliseconds, or its error, keyed by node name. */
export type Pings = ReadonlyMap<string, number | QuorateError>;

/** The client switched to a new layout: nodes joined or left, or partitions changed owners. */
export interface TopologyEvent {
  readonly epoch: bigint;
  readonly generation: bigint;
}

/** A node became reachable or unreachable. */
export interface NodeEvent {
  readonly name: string;
  readonly node: string;
}

export function readExplanation(reply: Reply): Explanation {
  return {
    id: reply.text() ?? '',
    partition: reply.u32(),
    view: [reply.u64(), reply.u64()],
    epoch: reply.u64(),
    readCoordinator: reply.text() ?? null,
    writeCoordinator: reply.text() ?? null,
    owners: readNodes(reply),
  };
}

export function readStats(reply: Reply): Stats {
  return {
    succeeded: reply.f64(),
    failed: reply.f64(),
    cancelled: reply.f64(),
    retries: reply.f64(),
    calls: reply.f64(),
    operationsSent: reply.f64(),
    disconnects: reply.f64(),
    refreshes: reply.f64(),
    inFlight: reply.f64(),
    waiting: reply.f64(),
    retryTokens: reply.f64(),
    epoch: reply.u64(),
    nodes: readNodes(reply),
  };
}

export function readPings(reply: Reply): Pings {
  const pings = new Map<string, number | QuorateError>();
  for (let left = reply.u32(); left > 0; left -= 1) {
    const name = reply.text() ?? '';
    const [kind, part] = reply.part();
    pings.set(name, kind === Kind.Failed ? part.error() : part.f64());
  }
  return pings;
}

export function readTopology(reply: Reply): TopologyEvent {
  return { epoch: reply.u64(), generation: reply.u64() };
}

export function readNode(reply: Reply): NodeEvent {
  return { name: reply.text() ?? '', node: reply.text() ?? '' };
}

function readNodes(reply: Reply): NodeStats[] {
  return reply.list(reply.u32(), () => ({
    name: reply.text() ?? '',
    connected: reply.u8() !== 0,
    usable: reply.u8() !== 0,
    inFlight: reply.u32(),
    latencyMs: reply.f64(),
    load: reply.u8(),
  }));
}
