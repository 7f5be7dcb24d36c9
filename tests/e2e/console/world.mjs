/** A cluster on this machine and a browser, for the tests of the console. Both end with the process that started them. */

import { execFile, spawn } from 'node:child_process';
import { accessSync, constants, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { get } from 'node:https';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const run = promisify(execFile);

/** Only something that hangs takes this long, even on a busy machine. */
const START_MS = 120_000;

/**
 * Prints a reserved port for each line that it reads, and holds the ports until its input closes.
 */
const RESERVE_PORTS = 'import sys, cluster\nfor _ in sys.stdin: print(cluster.free_port(), flush=True)';
const SUPPORT = fileURLToPath(new URL('../../support', import.meta.url));

export async function until(what, isSo) {
  const end = Date.now() + START_MS;
  while (!(await isSo().catch(() => false))) {
    if (Date.now() > end) {
      throw new Error(`${what}: not within ${START_MS / 1_000} s`);
    }
    await sleep(50);
  }
}

export class Cluster {
  nodes = new Map();
  #folder = mkdtempSync(join(tmpdir(), 'quorate-console-'));
  #binary;
  #hasTls = false;
  /** The token that commands use. */
  token = '';
  #reserver = spawn('python3', ['-c', RESERVE_PORTS], { cwd: SUPPORT, stdio: ['pipe', 'pipe', 'inherit'] });
  #ports = createInterface({ input: this.#reserver.stdout })[Symbol.asyncIterator]();

  constructor(binary) {
    this.#binary = binary;
  }

  /** Starts nodes with these names, and adds them to one ring. */
  static async start(names, { tls = false } = {}) {
    const binary = process.env.QUORATE_BINARY;
    if (!binary) {
      throw new Error('QUORATE_BINARY names no quorate binary to run nodes with');
    }
    const cluster = new Cluster(binary);
    try {
      if (tls) {
        await cluster.#createCertificates(names);
      }
      for (const name of names) {
        await cluster.serve(name);
      }
      if (names.length > 1) {
        await cluster.grow();
      }
      return cluster;
    } catch (error) {
      await cluster.close();
      throw error;
    }
  }

  async #createCertificates(names) {
    for (const args of [['create-ca'], ...names.map((name) => ['create-node', name, '127.0.0.1'])]) {
      await run(this.#binary, ['certs', ...args, '--dir', this.#folder]);
    }
    this.#hasTls = true;
  }

  /** A path in a folder that is removed with the cluster. */
  path(name) {
    return join(this.#folder, name);
  }

  /** Starts a node, or starts it again. Without data it waits to join. */
  async serve(name) {
    const known = this.nodes.get(name) ?? { listen: `127.0.0.1:${await this.#freePort()}`, http: `127.0.0.1:${await this.#freePort()}` };
    const [first] = this.nodes.values();
    const join_ = first && first !== known ? ['--join', first.listen] : ['--found'];
    const args = [
      'serve', '--name', name, '--zone', `zone-${name}`, '--listen', known.listen, '--http', known.http, '--data', join(this.#folder, name),
      '--set', 'workers=1', '--set', 'shards=1', '--set', 'busy_poll=false',
      // As after a rolling upgrade that is not finalized yet.
      '--set', 'cluster.version=4',
      '--set', 'log.level=warn', '--set', 'cluster.secret=only for tests, long enough', '--until-stdin-closes', ...join_,
    ];
    if (this.#hasTls) {
      const files = { ca: 'ca.crt', certificate: `${name}.crt`, key: `${name}.key` };
      args.push(...Object.entries(files).flatMap(([setting, file]) => ['--set', `tls.${setting}=${this.path(file)}`]));
    }
    const child = spawn(this.#binary, args, { stdio: ['pipe', 'ignore', 'pipe'] });
    let log = '';
    child.stderr.on('data', (text) => {
      log += text;
    });
    const ended = new Promise((resolve) => child.once('close', resolve));
    this.nodes.set(name, { ...known, child, ended });
    await until(`${name} serves`, async () => {
      if (child.exitCode !== null) {
        throw new Error(`${name} ended: ${log}`);
      }
      const url = `${this.url(name)}/health/live`;
      return !this.#hasTls ? (await fetch(url)).ok : new Promise((resolve, reject) => {
        get(url, { ca: readFileSync(this.path('ca.crt')) }, (response) => resolve(response.resume().statusCode === 200)).on('error', reject);
      });
    });
  }

  async #freePort() {
    this.#reserver.stdin.write('\n');
    const { done, value } = await this.#ports.next();
    if (done) {
      throw new Error('no port could be reserved');
    }
    return Number(value);
  }

  url(name) {
    return `${this.#hasTls ? 'https' : 'http'}://${this.nodes.get(name).http}`;
  }

  async command(...args) {
    const [{ listen }] = this.nodes.values();
    const env = { ...process.env, QUORATE_ENDPOINTS: listen, QUORATE_TOKEN: this.token, ...(this.#hasTls && { QUORATE_TLS_CA: this.path('ca.crt') }) };
    return run(this.#binary, [...args, '--timeout', '30s'], { env, timeout: START_MS });
  }

  /** Commits what is staged, and waits until nothing moves. */
  async grow() {
    const waiting = this.nodes.size - 1;
    let plan;
    await until('all nodes wait to join', async () => {
      const { stdout } = await this.command('ring', 'plan', '--output', 'json');
      const staging = JSON.parse(stdout);
      plan = staging.plan;
      return staging.staged.length === waiting;
    });
    await this.command('ring', 'commit', '--epoch', String(plan.epoch), '--plan', plan.hash, '--wait');
  }

  /** Ends a node as a crash would. */
  async kill(name) {
    const { child, ended } = this.nodes.get(name);
    child.kill('SIGKILL');
    await ended;
  }

  async close() {
    await Promise.all([...this.nodes.keys()].map((name) => this.kill(name)));
    this.#reserver.stdin.end();
    rmSync(this.#folder, { recursive: true, force: true });
  }
}

/** The browser on PATH, if there is one. */
export function browserPath() {
  const folders = (process.env.PATH ?? '').split(delimiter);
  for (const path of ['chromium', 'google-chrome', 'chromium-browser'].flatMap((name) => folders.map((folder) => join(folder, name)))) {
    try {
      accessSync(path, constants.X_OK);
      return path;
    } catch {
      // The next one.
    }
  }
  return undefined;
}

export async function openBrowser() {
  // Imported here, so that the tests can be skipped without it.
  const { chromium } = await import('playwright-core');
  return chromium.launch({
    executablePath: browserPath(),
    // Only root can't have a sandbox.
    chromiumSandbox: process.getuid?.() !== 0,
    args: [
      '--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync',
    ],
  });
}

/**
 * A page that remembers what it asked for and what went wrong. QUORATE_CONSOLE_URL names a server whose console replaces the one of the
 * node, for work on it without a build.
 */
export async function openPage(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1_280, height: 860 }, colorScheme: 'light', ...options });
  const draft = process.env.QUORATE_CONSOLE_URL;
  if (draft) {
    await context.route((address) => address.pathname === '/' || address.pathname.startsWith('/console/'), async (route) => {
      const response = await fetch(new URL(new URL(route.request().url()).pathname, draft));
      await route.fulfill({ headers: Object.fromEntries(response.headers), body: Buffer.from(await response.arrayBuffer()) });
    });
  }
  const page = await context.newPage();
  page.setDefaultTimeout(60_000);
  const seen = { hosts: new Set(), errors: [] };
  page.on('request', (request) => seen.hosts.add(new URL(request.url()).host));
  page.on('pageerror', (error) => seen.errors.push(error.stack));
  page.on('console', (message) => {
    // Chromium also logs each answer that is an error, and each that does not come.
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource')) {
      seen.errors.push(message.text());
    }
  });
  await page.goto(url);
  return { page, seen };
}

/** Goes to a view, and waits until it has replaced the last one, which may have buttons of the same names. */
export const openView = (page, hash) => page.evaluate((next) => new Promise((resolve) => {
  const last = location.href;
  addEventListener('hashchange', () => resolve(), { once: true });
  location.hash = next;
  if (location.href === last) {
    resolve();
  }
}), hash);
