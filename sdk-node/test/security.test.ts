/** TLS, tokens and rights: who is let in, and what the others are told. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, ConnectionError, ForbiddenError, UnauthenticatedError } from 'quorate';
import { LocalCluster, binary } from 'quorate/testing';

import { NODE_SETTINGS, PATIENT } from './world.js';

/** A node that wants certificates and tokens, and the files of its users. */
const folder = mkdtempSync(join(tmpdir(), 'quorate-security-'));
const tlsCa = join(folder, 'ca.crt');
let cluster: LocalCluster;
let endpoints = '';

/** What the command prints, which has to succeed. */
function command(arguments_: string[], user = ''): string {
  const token = user === '' ? {} : { QUORATE_TOKEN_FILE: join(folder, user) };
  const env = { ...process.env, QUORATE_ENDPOINTS: endpoints, QUORATE_TLS_CA: tlsCa, ...token };
  const timeout = arguments_[0] === 'auth' ? ['--timeout', '30s'] : [];
  return execFileSync(binary(), [...arguments_, ...timeout], { env, encoding: 'utf8', timeout: 120_000 });
}

before(async () => {
  command(['certs', 'create-ca', '--dir', folder]);
  command(['certs', 'create-node', 'node', '127.0.0.1', '--dir', folder]);
  command(['certs', 'create-client', 'reader', '--dir', folder]);
  const files = { 'tls.ca': tlsCa, 'tls.certificate': join(folder, 'node.crt'), 'tls.key': join(folder, 'node.key') };
  // The one who starts the cluster speaks plain TCP.
  cluster = await LocalCluster.start({ nodes: 1, settings: { ...NODE_SETTINGS, ...files, 'tls.optional': true } });
  endpoints = `quorates://${cluster.endpoints}`;
  writeFileSync(join(folder, 'root'), command(['auth', 'add', 'root', '--operator']));
  writeFileSync(join(folder, 'app'), command(['auth', 'add', 'app', '--read', 'own', '--write', 'own'], 'root'));
  command(['auth', 'add', 'reader', '--read', '*', '--no-token'], 'root');
});

after(async () => {
  await cluster.close();
  rmSync(folder, { recursive: true });
});

describe('a cluster with users', () => {
  it('opens to a token what its user may use', async () => {
    const token = readFileSync(join(folder, 'app'), 'utf8').trim();
    const db = await Client.connect({ endpoints, tlsCa, token, ...PATIENT });
    await db.bucket('own').put('key', 'value');
    assert.equal(String((await db.bucket('own').get('key'))?.value), 'value');
    await assert.rejects(db.bucket('other').put('key', 'value'), ForbiddenError);
    await db.close();
  });

  it('knows a user by the name in a certificate', async () => {
    const files = { tlsCertificate: join(folder, 'reader.crt'), tlsKey: join(folder, 'reader.key') };
    const db = await Client.connect({ endpoints, tlsCa, ...files, ...PATIENT });
    assert.equal(await db.bucket('any').exists('nothing'), false);
    await assert.rejects(db.bucket('any').put('key', 'value'), ForbiddenError);
    await db.close();
  });

  it('tells strangers what is missing', async () => {
    const read = async (credentials: { token?: string }): Promise<void> => {
      const db = await Client.connect({ endpoints, tlsCa, timeoutMs: 5_000, connectTimeoutMs: 10_000, ...credentials });
      await db.get('key').finally(() => db.close());
    };
    await assert.rejects(read({}), UnauthenticatedError);
    await assert.rejects(read({ token: 'guessed' }), UnauthenticatedError);
    const other = join(folder, 'other');
    command(['certs', 'create-ca', '--dir', other]);
    const distrusting = Client.connect({ endpoints, tlsCa: join(other, 'ca.crt'), timeoutMs: 5_000, connectTimeoutMs: 10_000 });
    await assert.rejects(distrusting, (error: Error) => error instanceof ConnectionError && error.message.includes('certificate'));
  });

  it('lets an open client use the new token in its file', async () => {
    const tokenFile = join(folder, 'changing');
    command(['auth', 'add', 'changing', '--read', 'own', '--write', 'own', '--no-token'], 'root');
    writeFileSync(tokenFile, command(['auth', 'token', 'changing'], 'root'));
    const { users } = JSON.parse(command(['auth', 'list', '--output', 'json'], 'root')) as {
      users: { name: string; tokens: { name: string }[] }[];
    };
    const old = users.find((user) => user.name === 'changing')?.tokens[0]?.name ?? '';
    // Only the new token may read this bucket, which shows when the client has begun to use it.
    const next = command(['auth', 'add', 'successor', '--read', 'next', '--write', 'own'], 'root');
    const db = await Client.connect({ endpoints, tlsCa, tokenFile, ...PATIENT });
    const usesTheNewToken = async (): Promise<boolean> => {
      try {
        await db.bucket('next').exists('key');
        return true;
      } catch (error) {
        if (error instanceof ForbiddenError) return false;
        throw error;
      }
    };
    await db.bucket('own').put('before', 'value');
    assert.equal(await usesTheNewToken(), false);
    writeFileSync(tokenFile, next);
    for (const deadline = Date.now() + 120_000; !(await usesTheNewToken()); await sleep(50)) {
      assert.ok(Date.now() < deadline, 'the client keeps the old token');
    }
    command(['auth', 'remove-token', 'changing', old], 'root');
    await db.bucket('own').put('after', 'value');
    await db.close();
  });
});
