/** Installs the package under test beside the frameworks, and starts the cluster that the test files share. */

import { cpSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { TestProject } from 'vitest/node';

declare module 'vitest' {
  interface ProvidedContext {
    endpoints: string;
  }
}

export default async function setup(project: TestProject): Promise<() => Promise<void>> {
  const source = process.env.QUORATE_NODE_PACKAGE;
  if (!source || !process.env.QUORATE_BINARY) {
    throw new Error('set QUORATE_NODE_PACKAGE to the built Node package, and QUORATE_BINARY to the server');
  }
  // A copy, because a linked package would look for its peer dependencies beside its source.
  const installed = join(import.meta.dirname, 'node_modules', 'quorate');
  rmSync(installed, { recursive: true, force: true });
  for (const name of readdirSync(source).filter((name) => /^(package\.json|dist|native\..*|.*\.node)$/.test(name))) {
    cpSync(join(source, name), join(installed, name), { recursive: true, dereference: true });
  }

  const { LocalCluster } = await import('quorate/testing');
  const cluster = await LocalCluster.start();
  project.provide('endpoints', cluster.endpoints);
  return () => cluster.close();
}
