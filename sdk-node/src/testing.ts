/**
 * A local cluster for application tests, with fault injection.
 *
 * Nodes are real server processes, managed by `quorate testkit`. They can be killed, paused and partitioned. Three
 * nodes start in less than half a second.
 *
 * ```ts
 * await using cluster = await LocalCluster.start({ nodes: 3 });   // or: try { … } finally { await cluster.close(); }
 * await using db = await cluster.client();
 * await db.put('key', 'value', { level: 'quorum' });
 * await cluster.kill(0);
 * ```
 *
 * The nodes exit and their data is removed when the test process ends, even on SIGKILL. An open cluster does not keep
 * the process alive.
 */

import { type ChildProcessByStdio, spawn } from 'node:child_process';
import { once } from 'node:events';
import type { Socket } from 'node:net';
import type { Readable, Writable } from 'node:stream';

import { LocalClusterError, binary } from './binary.js';
import { Client } from './client.js';
import type { ClientOptions, ConflictRule } from './options.js';

export { LocalClusterError, binary };

/** How long one command may take: longer than the server's own limit for a node that starts on a busy disk. */
const COMMAND_TIMEOUT_MS = 120_000;

/** How long the end may take: nodes with a directory of their own drain first, which has a lower limit. */
const CLOSE_TIMEOUT_MS = 30_000;

/** Options for `LocalCluster.start`. */
export interface LocalClusterOptions {
  /** The number of nodes. The default is 3. */
  readonly nodes?: number | undefined;
  /**
   * Starts linked regions of `nodes` nodes each: their names, or a count for `eu`, `us`, `ap` and so on. The first is
   * the primary, and the one that `client`, `endpoints` and `addNode` use.
   */
  readonly regions?: number | readonly string[] | undefined;
  /** The replication factor N. The default is 3. */
  readonly replicas?: number | undefined;
  /** Buckets that exist from the start, with their conflict rules, for example `{ names: 'strong' }`. */
  readonly buckets?: Readonly<Record<string, ConflictRule>> | undefined;
  /** Configuration keys to set on every node, for example `{ 'deadlines.default_ms': 500 }`. */
  readonly settings?: Readonly<Record<string, string | number | boolean>> | undefined;
  /**
   * The data directory, which is preserved so that a later cluster can reuse it. The default is a temporary directory.
   */
  readonly directory?: string | undefined;
  /** The path of the server binary. By default, {@link binary} locates it. */
  readonly executable?: string | undefined;
}

/** One node and its process. */
export interface NodeStatus {
  /** The node's name, as shown in receipts and errors. */
  readonly name: string;
  /** The address that clients and other nodes connect to. */
  readonly address: string;
  /** The process ID, or `null` if the node has no process. */
  readonly process: number | null;
  /** The state of the process. */
  readonly state: 'running' | 'paused' | 'ended';
  /** How the process exited, if it has. */
  readonly ended: string | null;
  /** The node's data directory. */
  readonly data: string;
  /** The node's log file. */
  readonly log: string;
}

/** The state of all nodes and of any network partition. */
export interface ClusterStatus {
  /** The nodes, indexed by number. */
  readonly nodes: readonly NodeStatus[];
  /** The groups of the current network partition, or `null` if there is none. */
  readonly groups: readonly (readonly number[])[] | null;
  /** The index of the clients' group, or `null` if there is no partition. */
  readonly clients: number | null;
}

interface Region {
  readonly name: string;
  readonly nodes: readonly number[];
  readonly endpoints: readonly string[];
}

/** A line of output of the command. */
interface Answer {
  readonly id?: number | null;
  readonly ok?: boolean;
  readonly ready?: boolean;
  readonly error?: string;
  readonly nodes?: readonly NodeStatus[];
  readonly groups?: readonly (readonly number[])[];
  readonly clients?: number;
  readonly regions?: readonly Region[];
  readonly log?: string;
}

/** The promise of an answer. */
interface Waiting {
  resolve(answer: Answer): void;
  reject(error: Error): void;
}

/** The number of the first line; the answers to commands are numbered from 1. */
const READY = 0;

/**
 * A cluster on this machine. It shuts down on `close`, at the end of an `await using` block, or when the process exits.
 * Nodes are numbered from 0.
 */
export class LocalCluster {
  readonly #process: ChildProcessByStdio<Writable, Readable, null>;
  readonly #waiting = new Map<number, Waiting>();
  #nodes: readonly NodeStatus[] = [];
  #regions: readonly Region[] = [];
  #number = READY;
  #unread = '';
  #ended: LocalClusterError | undefined;

  private constructor(executable: string, parameters: string[]) {
    // A group of its own: Ctrl-C is for the test, which may want to use the cluster while it cleans up.
    this.#process = spawn(executable, parameters, { stdio: ['pipe', 'pipe', 'inherit'], detached: true });
    this.#process.stdout.setEncoding('utf8').on('data', (text: string) => this.#read(text));
    this.#process.stdin.on('error', () => {}); // It has ended then, which is handled below.
    this.#process.once('error', (error) => this.#end(`cannot start ${executable}: ${error.message}`));
    this.#process.once('close', (code, signal) => {
      this.#end(`quorate testkit exited (${signal ?? code}); see its standard error for the reason`);
    });
  }

  /** Starts the nodes and waits until all are ready. */
  static async start(options: LocalClusterOptions = {}): Promise<LocalCluster> {
    const parameters = ['testkit', '--nodes', String(options.nodes ?? 3)];
    const regions = String(options.regions ?? '');
    if (regions !== '') {
      parameters.push(`--regions=${regions}`);
    }
    if (options.replicas !== undefined) {
      parameters.push('--replicas', String(options.replicas));
    }
    if (options.directory !== undefined) {
      parameters.push('--dir', options.directory);
    }
    for (const [key, value] of Object.entries(options.settings ?? {})) {
      parameters.push('--set', `${key}=${value}`);
    }
    for (const [name, rule] of Object.entries(options.buckets ?? {})) {
      parameters.push(`--bucket=${name}=${rule}`);
    }
    const cluster = new LocalCluster(options.executable ?? binary(), parameters);
    try {
      const ready = await cluster.#answer(READY);
      if (ready.ready !== true) {
        throw new LocalClusterError(ready.error ?? JSON.stringify(ready));
      }
      cluster.#nodes = ready.nodes ?? [];
      cluster.#regions = ready.regions ?? [];
    } catch (error) {
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  /** The addresses of all nodes, for `Client.connect` or `QUORATE_ENDPOINTS`. */
  get endpoints(): string {
    return (this.#regions[0]?.endpoints ?? this.addresses).join(',');
  }

  /** A URL with the addresses of all nodes, for `Client.connect` or `QUORATE_URL`. */
  get url(): string {
    return `quorate://${this.endpoints}`;
  }

  /** The address of each node. */
  get addresses(): readonly string[] {
    return this.#nodes.map((node) => node.address);
  }

  /** The name of each node, as shown in receipts and errors. */
  get names(): readonly string[] {
    return this.#nodes.map((node) => node.name);
  }

  /** The addresses of a region's nodes, for `Client.connect`. */
  regionEndpoints(region: string): string {
    return this.#region(region).endpoints.join(',');
  }

  /** The numbers of a region's nodes. */
  regionNodes(region: string): readonly number[] {
    return this.#region(region).nodes;
  }

  /** Connects a client to this cluster. */
  client(options: Omit<ClientOptions, 'endpoints'> = {}): Promise<Client> {
    return Client.connect({ ...options, endpoints: this.endpoints });
  }

  /** Kills nodes abruptly, without draining or flushing. */
  async kill(...nodes: readonly number[]): Promise<void> {
    await this.#command('kill', { nodes });
  }

  /** Shuts nodes down gracefully, letting in-flight operations finish. */
  async stop(...nodes: readonly number[]): Promise<void> {
    await this.#command('stop', { nodes });
  }

  /** Restarts nodes with their existing data and waits until they are ready. Running nodes are stopped first. */
  async restart(...nodes: readonly number[]): Promise<void> {
    await this.#command('restart', { nodes });
  }

  /** Suspends node processes. They stop responding, but their connections stay open. */
  async pause(...nodes: readonly number[]): Promise<void> {
    await this.#command('pause', { nodes });
  }

  /** Resumes paused nodes. */
  async resume(...nodes: readonly number[]): Promise<void> {
    await this.#command('resume', { nodes });
  }

  /** Adds a node to the ring, waits until it has received its share of the data, and returns its number. */
  async addNode(): Promise<number> {
    return this.#change('add', {});
  }

  /** Decommissions a node: it hands off its data, leaves the ring and stops. Its number is not reused. */
  async removeNode(node: number): Promise<void> {
    await this.#command('remove', { node });
  }

  /**
   * Simulates the loss of a machine: kills a node, deletes its data and replaces it with a new node. Returns the new
   * node's number.
   */
  async replaceNode(node: number): Promise<number> {
    return this.#change('replace', { node });
  }

  /**
   * Partitions the network so that only nodes in the same group can communicate, until `heal` or the next partition.
   *
   * `clients` is the index of the group that contains all clients (0 by default). A node in no group is isolated.
   * Connections stay open but deliver nothing, as if every packet were lost.
   */
  async partition(groups: readonly (readonly number[])[], { clients = 0 }: { clients?: number } = {}): Promise<void> {
    await this.#command('partition', { groups, clients });
  }

  /** Cuts a region off from the others until `heal` or the next partition. Clients still reach it. */
  async cutOff(region: string): Promise<void> {
    await this.#command('cut_off', { region });
  }

  /** Heals the network partition. Data that was in flight is delivered late. */
  async heal(): Promise<void> {
    await this.#command('heal', {});
  }

  /** Returns a node's log, limited to the last MiB. */
  async log(node: number): Promise<string> {
    return (await this.#command('log', { node })).log ?? '';
  }

  /** Returns the state of all nodes and of any network partition. */
  async status(): Promise<ClusterStatus> {
    const { nodes = [], groups = null, clients = null } = await this.#command('status', {});
    return { nodes, groups, clients };
  }

  /** Stops the nodes and removes their data, unless `directory` was set. Idempotent. */
  async close(): Promise<void> {
    this.#process.stdin.end();
    if (this.#ended !== undefined) {
      return;
    }
    this.#keepAlive(true);
    const late = setTimeout(() => this.#process.kill('SIGKILL'), CLOSE_TIMEOUT_MS);
    await once(this.#process, 'close').finally(() => clearTimeout(late));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #region(name: string): Region {
    const region = this.#regions.find((one) => one.name.toLowerCase() === name.toLowerCase());
    if (region === undefined) {
      throw new LocalClusterError(`this cluster has no region ${name}`);
    }
    return region;
  }

  /** Sends a command that adds a node, and returns its number. */
  async #change(verb: string, fields: object): Promise<number> {
    const { nodes = [], regions = [] } = await this.#command(verb, fields);
    this.#nodes = nodes;
    this.#regions = regions;
    return nodes.length - 1;
  }

  async #command(verb: string, fields: object): Promise<Answer> {
    if (this.#ended !== undefined || this.#process.stdin.writableEnded) {
      throw this.#ended ?? new LocalClusterError('the cluster is closed');
    }
    this.#number += 1;
    const id = this.#number;
    const answer = this.#answer(id);
    this.#process.stdin.write(`${JSON.stringify({ id, do: verb, ...fields })}\n`);
    const { ok, error } = await answer;
    if (ok !== true) {
      throw new LocalClusterError(error ?? JSON.stringify(await answer));
    }
    return answer;
  }

  /** Waits for the answer with this number. */
  async #answer(number: number): Promise<Answer> {
    if (this.#ended !== undefined) {
      throw this.#ended;
    }
    const { promise, resolve, reject } = Promise.withResolvers<Answer>();
    const error = new LocalClusterError(`quorate testkit did not answer within ${COMMAND_TIMEOUT_MS / 1000} s`);
    const late = setTimeout(() => reject(error), COMMAND_TIMEOUT_MS);
    this.#waiting.set(number, { resolve, reject });
    this.#keepAlive(true);
    try {
      return await promise;
    } finally {
      clearTimeout(late);
      this.#waiting.delete(number);
      this.#keepAlive(this.#waiting.size > 0);
    }
  }

  #read(text: string): void {
    const lines = (this.#unread + text).split('\n');
    this.#unread = lines.pop() ?? '';
    for (const line of lines) {
      const answer = JSON.parse(line) as Answer;
      this.#waiting.get(answer.ready === undefined ? (answer.id ?? -1) : READY)?.resolve(answer);
    }
  }

  #end(why: string): void {
    this.#ended ??= new LocalClusterError(why);
    for (const waiting of this.#waiting.values()) {
      waiting.reject(this.#ended);
    }
  }

  /** Sets whether this cluster keeps the event loop running. */
  #keepAlive(is: boolean): void {
    const change = is ? 'ref' : 'unref';
    this.#process[change]();
    // Pipes of a child process are sockets, although their types do not say so. Bun's input is not one, and keeps nothing alive.
    for (const pipe of [this.#process.stdin, this.#process.stdout] as unknown as Array<Partial<Socket>>) {
      pipe[change]?.();
    }
  }
}
