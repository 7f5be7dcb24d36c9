/** The JSON that the views get from the node, and what they get from the page. Only the type checker reads this. */

export type Role = 'read' | 'write' | 'owner' | 'operator';
export type Right = { role: Role; buckets: string };
export type Limits = { operations_per_second: number; bytes_per_second: number; stored_bytes: number };
export type Token = { name: string; expires_ms: number };
export type User = { name: string; rights: Right[]; tokens: Token[]; limits: Limits };
export type Properties = { conflict_rule: string; level: string; r: number; w: number };

/** The counts are missing before a scan. */
export interface Bucket extends Properties {
  bucket: string;
  limits: Limits;
  when_full: string;
  compression: string;
  feed_ms: number;
  deletion_protection: boolean;
  compression_ratio?: number | null;
  keys?: number;
  live_bytes?: number | null;
  dead_records?: number | null;
  dead_bytes?: number | null;
}

export type Rate = 'gets' | 'puts' | 'deletes' | 'lists' | 'failed' | 'refused';
export type Latency = 'read_seconds' | 'write_seconds';
export type Point = Record<'at_ms' | 'nodes' | Rate, number> & Record<Latency, Record<'p50' | 'p99', number | null>>;
export type NodeLoad = { node: string; error?: string; started_ms?: number; latest?: Point | null };
export type Load = { from_ms: number; to_ms: number; step_ms: number; points: Point[]; nodes: NodeLoad[] };

/** A bucket, a group or a key. */
export interface Named extends Partial<Record<'key' | 'key_base64' | 'group' | 'group_base64', string>> {
  bucket: string;
}

export interface HotKey extends Named {
  reads: number;
  writes: number;
}

export interface HotKeys extends Record<'keys' | 'groups' | 'buckets', HotKey[]> {
  seconds: number;
  missing: string[];
}

/** The rates are null if an overloaded node did not report them. */
export interface Client extends Record<'operations_per_second' | 'bytes_per_second', number | null> {
  client: string;
  agent: string;
  user: string;
  tls: boolean;
}

export interface NodeClients {
  node: string;
  clients?: (Client & { address: string; seconds: number; operations: number })[];
  closed?: (Client & { host: string })[];
}

export interface SlowRequest extends Named {
  node: string;
  at_ms: number;
  took_ms: number;
  operation: string;
  outcome: string;
  items: number;
  user: string;
  client: string;
  address: string;
  says: string;
  timing: { queue_ms: number; replicas: { node: string; answered_ms: number | null }[] };
}

export interface Slow {
  requests: SlowRequest[];
  omitted: number;
  nodes: { node: string; error?: string; threshold_ms?: number }[];
}

type BucketKind = 'total' | 'data' | 'tombstones' | 'logs';
export type DiskKind = BucketKind | 'indexes' | 'hints' | 'journals' | 'ballast' | 'unused' | 'disk_free';
export type BucketDisk = { bucket: string; feed_ms: number } & Record<`${BucketKind}_bytes`, number>;
export type NodeDisk = { node: string; error?: string } & Partial<Record<`${DiskKind}_bytes` | 'disk_wait_ms', number>>;
export type Disk = { nodes: NodeDisk[]; buckets: BucketDisk[] };

export interface Upgrade {
  state: 'complete' | 'mixed' | 'pending' | 'finalizing';
  says: string;
  cluster_version: number;
  newest_version: number;
  nodes: {
    name: string;
    answers: boolean;
    version?: string;
    commit?: string;
    supported?: number;
    prepared?: number;
    can_go_back?: boolean;
  }[];
}

export interface Backup {
  id: string;
  location: string;
  started_ms: number;
  finished_ms: number;
  records: number;
  bytes_written: number;
  bytes_total: number;
  incremental: boolean;
  encrypted: boolean;
}
export type Backups = { restoring: string | null; backups: Backup[] };

export interface Autopilot {
  state: 'off' | 'paused' | 'idle' | 'waiting' | 'blocked';
  message: string;
  leader: string | null;
  min_nodes: number | null;
  remove_dead_after_ms: number | null;
  join_delay_ms: number;
  leaving: string[];
  maintenance: string[];
  unconfirmed: string[];
}

export interface RegionLink {
  region: string;
  up: boolean;
  error: string | null;
  round_trip_ms: number;
  queued_bytes: number;
  queue_age_ms: number;
  dirty_partitions: number;
  sync_age_ms: number;
}

export interface Region {
  name: string;
  state: string;
  endpoints: string[];
  error: string | null;
  nodes_up: number;
  nodes_down: string[];
  records: number;
  links: RegionLink[];
}

export interface Regions {
  this_region: string | null;
  primary: string | null;
  term: number;
  change: { region: string; phase: string; percent: number; waiting_for: string | null } | null;
  regions: Region[];
}

interface Answers {
  whoami: { node: string; open: boolean; user: string | null; rights: Right[] };
  status: { nodes: { keys?: number }[] };
  load: Load;
  loadQuarter: Load;
  loadHour: Load;
  clients: NodeClients[];
  slow: Slow;
  disk: Disk;
  history: { author: string | null }[];
  bucketSettings: Bucket[];
  users: { users: User[] };
  upgrade: Upgrade;
  backups: Backups;
  regions: Regions;
  autopilot: Autopilot;
}

/** The last answer to a request, when it arrived, and the error of a later attempt. */
export type Feed<T> = { data: T | undefined; at: number; problem: unknown; isBusy?: boolean };

export interface App {
  feeds: { [Name in keyof Answers]: Feed<Answers[Name]> };
  /** The state of the open view. */
  local: {
    window?: 'load' | 'loadQuarter' | 'loadHour';
    cursor?: number | null;
    filter?: string;
    counts?: Feed<Bucket[]>;
    hotKeys?: Feed<HotKeys>;
  };
  draw(): void;
  refresh(...feeds: (keyof Answers)[]): Promise<unknown>;
  act(feed: keyof Answers, run: () => Promise<unknown>, done: string): Promise<void>;
  signInWith(obtain: () => Promise<string>): Promise<void>;
}

export interface View {
  title: string;
  /** The feeds to poll while the view is open. */
  needs: (keyof Answers)[] | ((app: App) => (keyof Answers)[]);
  isAllowed?(app: App): boolean;
  draw(app: App): unknown;
}

/** A bucket, or one of its groups by its percent-encoded name. */
export type Scope = { bucket: string; group?: string };
export type Sibling = { bytes: Uint8Array; type?: string; expires: string | null };
export type Expiry = { ttl?: string; expires_at?: string };
export type Mode = 'text' | 'hex' | 'base64';

/** A key in a list. `group` is percent-encoded, and empty for a plain key. */
export type Listed = { group: string; key: Uint8Array; siblings: number; bytes: number };
export type KeyPage = { keys: Listed[]; next: string | null };

export type Index = { name: string; fields: string[]; grouped: boolean; ready: boolean; progress: number };
/** `range` has the parameters `equal`, `start` and `end`, as pairs of name and value. */
export type IndexQuery = { scope: Scope; index: string; range: string[][]; reverse: boolean };

/** The indexes of the open bucket, and the answers to the form of the chosen one. */
export interface IndexPanel {
  bucket: string;
  list: Feed<Index[]>;
  listedAt: number;
  chosen?: string | undefined;
  results?: { query: IndexQuery; pages: Feed<KeyPage> } | undefined;
  count?: Feed<number> | undefined;
}

export interface Editor {
  /** The last valid content of the field. */
  value: Uint8Array;
  text: string;
  mode: Mode;
  lineEnd: string;
  isValid: boolean;
  turn: number;
  expiry: string;
  /** What the editor would hold without the user's changes. */
  base: { value: Uint8Array; expiry: string };
  /** Whether the key has lost the value that the editor showed, and the user has yet to enter another. */
  needsValue: boolean;
  isBusy: boolean;
  problem: string;
}

export interface EditorHost {
  draw(): void;
  save(value: Uint8Array, expiry: Expiry): Promise<void>;
  close(): void;
}

export type Column<Row> = [title: string, draw: (row: Row) => unknown, kind?: string];

/** Returns the trimmed value of a form's field; empty if it is missing or disabled. */
export type Values = (name: string) => string;
