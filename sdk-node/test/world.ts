/**
 * The nodes of a scenario: a process that starts them and injects faults, controlled by lines of JSON.
 */

import { spawn } from 'node:child_process';
import type { ChildProcessByStdio } from 'node:child_process';
import { once } from 'node:events';
import { dirname, join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable, Writable } from 'node:stream';

import { binary } from 'quorate/testing';

import type { Fields } from './pattern.js';

export const REPOSITORY = join(__dirname, '..', '..');

/** Timeouts for clients of tests that are not about time, so that they do not depend on how busy the machine is. */
export const PATIENT = { timeoutMs: 120_000, attemptTimeoutMs: 30_000, connectTimeoutMs: 10_000 };

/** A timeout that is meant to expire, but only after the call's first step, which a busy machine may delay by seconds. */
export const EXPIRING_MS = 4_000;

/** Many tests run side by side. The testkit already gives each node one worker and one shard. */
export const NODE_SETTINGS = { busy_poll: false };

/** A count of repetitions or a size of load: `full` times QUORATE_PROOF (1 if unset), but at least `least`. */
export function scaled(full: number, least: number): number {
  return Math.max(least, Math.round(full * Number(process.env.QUORATE_PROOF ?? 1)));
}

/** Real nodes (`quorate testkit`), or fake ones that follow a script (`quorate-stage`). */
export class World {
  endpoints = '';
  readonly regions = new Map<string, string>();
  readonly #process: ChildProcessByStdio<Writable, Readable, null>;
  readonly #answers: AsyncIterator<string>;
  #asked = 0;
  #turn: Promise<unknown> = Promise.resolve();

  private constructor(command: string, parameters: string[]) {
    this.#process = spawn(command, parameters, { stdio: ['pipe', 'pipe', 'inherit'] });
    this.#answers = createInterface({ input: this.#process.stdout })[Symbol.asyncIterator]();
  }

  static testkit(nodes: number, ...options: string[]): Promise<World> {
    // For the scenarios of strong buckets.
    const strong = 'buckets={strong={conflict_rule="strong"}}';
    return World.#start(binary(), ['testkit', '--nodes', String(nodes), '--set', strong, '--set', 'busy_poll=false', ...options]);
  }

  static stage(nodes: number): Promise<World> {
    return World.#start(process.env.QUORATE_STAGE ?? join(dirname(binary()), 'quorate-stage'), [String(nodes)]);
  }

  static async #start(command: string, parameters: string[]): Promise<World> {
    const world = new World(command, parameters);
    const { endpoints, regions = [], error } = await world.#read();
    if (error !== undefined) throw new Error(`the cluster did not start: ${error}`);
    for (const region of regions as Fields[]) world.regions.set(String(region.name), String(region.endpoints));
    world.endpoints = Array.isArray(endpoints) ? endpoints.join(',') : String(endpoints);
    return world;
  }

  /** Sends a command and waits for its answer. */
  ask(command: Fields): Promise<Fields> {
    const ask = async (): Promise<Fields> => {
      this.#asked += 1;
      this.#process.stdin.write(`${JSON.stringify({ ...command, id: this.#asked })}\n`);
      const { id, ...answer } = await this.#read();
      if (id !== this.#asked) throw new Error(`${id} answers another command than ${this.#asked}`);
      return answer;
    };
    const answered = this.#turn.then(ask);
    this.#turn = answered.catch(() => {});
    return answered;
  }

  async close(): Promise<void> {
    const ended = once(this.#process, 'exit');
    this.#process.stdin.end();
    await ended;
  }

  async #read(): Promise<Fields> {
    const line = await this.#answers.next();
    if (line.done) throw new Error('the world ended without an answer');
    return JSON.parse(line.value) as Fields;
  }
}
