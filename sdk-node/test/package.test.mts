/**
 * The package: however it is loaded, there is one copy of every class, and its declarations suit projects of every kind.
 */

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { it } from 'node:test';

import * as imported from 'quorate';

const require = createRequire(import.meta.url);
const folder = dirname(require.resolve('quorate/package.json'));

it('import and require give the same classes, all of them', () => {
  const required = require('quorate') as Record<string, unknown>;
  const names = Object.keys(required).filter((name) => name !== '__esModule').sort();
  assert.deepEqual(Object.keys(imported).filter((name) => name !== '__esModule' && name !== 'module.exports').sort(), names);
  assert.ok(names.includes('Client') && names.includes('TimeoutError') && names.includes('resolvers'));
  for (const name of names) {
    assert.equal((imported as Record<string, unknown>)[name], required[name], name);
  }
});

it('the addon can be named by the environment', () => {
  const script = `console.log(typeof require(${JSON.stringify(folder)}).Client)`;
  const run = (path: string): string =>
    execFileSync(process.execPath, ['-e', script], { env: { ...process.env, QUORATE_NATIVE_PATH: path }, encoding: 'utf8', stdio: 'pipe' });
  assert.equal(run(join(folder, 'native.js')).trim(), 'function');
  assert.throws(() => run('/nowhere/quorate.node'), /Cannot find module/);
});

it('without an addon for this machine, the error names the machine and what to do', () => {
  const copy = mkdtempSync(join(tmpdir(), 'quorate-without-addon-'));
  const run = (): string => {
    const ended = spawnSync(process.execPath, ['-e', `require(${JSON.stringify(copy)})`], { encoding: 'utf8' });
    return ended.stderr.split('\n').find((line) => line.startsWith('Error: ')) ?? ended.stderr;
  };
  try {
    for (const name of ['dist', 'native.js', 'package.json']) {
      cpSync(join(folder, name), join(copy, name), { recursive: true });
    }
    const missing = run();
    assert.ok(missing.includes(`no addon for ${process.platform}-${process.arch}`) && missing.includes('QUORATE_NATIVE_PATH'), missing);
    const addon = readdirSync(folder).find((name) => name.endsWith('.node'))!;
    writeFileSync(join(copy, addon), 'of another machine');
    const refused = run();
    assert.ok(refused.includes(`failed to load on ${process.platform}-${process.arch}`) && refused.includes(addon), refused);
  } finally {
    rmSync(copy, { recursive: true, force: true });
  }
});

it('the package that npm makes of the whole repository offers the same', () => {
  const read = (path: string): Record<string, unknown> => JSON.parse(readFileSync(path, 'utf8')) as Record<string, unknown>;
  const [own, root] = [read(join(folder, 'package.json')), read(join(folder, '..', 'package.json'))];
  for (const field of ['name', 'version', 'license', 'engines', 'main', 'types', 'exports', 'peerDependencies', 'peerDependenciesMeta']) {
    const moved = JSON.stringify(own[field]).replaceAll('"./dist/', '"./sdk-node/dist/');
    assert.equal(JSON.stringify(root[field]), moved, field);
  }
});

it('the version is that of the addon', () => {
  const { version } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8')) as { version: string };
  assert.equal((require(join(folder, 'native.js')) as { version(): string }).version(), version);
});
