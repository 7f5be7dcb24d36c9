/** The adapters load with `import` and with `require`, and their declarations fit those of the frameworks. */

import { spawnSync } from 'node:child_process';
import { expect, it } from 'vitest';

function node(...parameters: string[]): string {
  const { stdout, stderr, status } = spawnSync(process.execPath, parameters, { encoding: 'utf8' });
  expect(status, stdout + stderr).toBe(0);
  return stdout.trim();
}

it.each([
  ['quorate/keyv', 'KeyvQuorate'],
  ['quorate/express-session', 'SessionStore'],
])('%s gives import and require the same class', (path, name) => {
  const script = `import('${path}').then(({ ${name} }) => console.log(${name}.name, ${name} === require('${path}').${name}))`;
  expect(node('-e', script)).toBe(`${name} true`);
});

it('loads no framework unless its adapter is used', () => {
  const loaded = 'Object.keys(require.cache).filter((path) => !path.includes("/node_modules/quorate/"))';
  expect(node('-p', `require('quorate'); ${loaded}`)).toBe('[]');
});

it('type-checks these tests', () => {
  node('node_modules/typescript/bin/tsc');
});
