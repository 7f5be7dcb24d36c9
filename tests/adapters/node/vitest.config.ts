import { defineConfig } from 'vitest/config';

/** Only detects hangs: other tests compete for the CPU. */
const TIMEOUT_MS = 120_000;

export default defineConfig({
  test: { globalSetup: './setup.ts', fileParallelism: false, testTimeout: TIMEOUT_MS, hookTimeout: TIMEOUT_MS },
});
