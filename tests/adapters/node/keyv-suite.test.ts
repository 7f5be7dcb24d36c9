/**
 * Runs the test suite that Keyv publishes for storage adapters. No case is skipped. Its compression tests are for
 * compression adapters, and never use a store.
 */

import { keyvApiTests, keyvIteratorTests, keyvNamespaceTest, keyvValueTests } from '@keyv/test-suite';
import Keyv from 'keyv';
import { Client } from 'quorate';
import { KeyvQuorate } from 'quorate/keyv';
import * as vitest from 'vitest';

// The suite never disconnects its stores, and leaves some calls unawaited. Closing their client after each case
// keeps those calls from disturbing the next one.
let client: Client;
vitest.beforeEach(() => {
  client = Client.lazy(`quorate://${vitest.inject('endpoints')}?timeout=30s`);
  return () => client.close();
});
const store = () => new KeyvQuorate(client, { bucket: 'keyv-suite' });

vitest.describe('API', () => keyvApiTests(vitest, Keyv, store));
vitest.describe('values', () => keyvValueTests(vitest, Keyv, store));
vitest.describe('namespaces', () => keyvNamespaceTest(vitest, Keyv, store));
vitest.describe('iterator', () => keyvIteratorTests(vitest, Keyv, store));
