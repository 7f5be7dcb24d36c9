/** Locates the server binary for `quorate/testing` and for the package's `quorate` command. */

import { spawnSync } from 'node:child_process';
import { closeSync, existsSync, openSync, readSync, statSync } from 'node:fs';
import { createRequire } from 'node:module';
import { delimiter, dirname, join } from 'node:path';

const SERVER_PACKAGE = `quorate-server-${process.platform}-${process.arch}`;

/** The cluster could not be started, or a command failed. */
export class LocalClusterError extends Error {
  override readonly name = 'LocalClusterError';
}

/**
 * Returns the path of the server binary. It looks at `QUORATE_BINARY`, this package, the server package for this
 * platform, the source tree that contains this package (building the server if necessary) and `PATH`, in that order.
 */
export function binary(): string {
  return locate(() => true);
}

/** Prints the server's path for `launcher/quorate`, or reports why there is none. */
export function printForLauncher(): void {
  try {
    // A script on PATH may be the launcher itself, or a shim that runs it.
    process.stdout.write(locate((path) => !isScript(path)));
  } catch (error) {
    if (!(error instanceof LocalClusterError)) {
      throw error;
    }
    process.stderr.write(`quorate: ${error.message}\n`);
    process.exitCode = 127;
  }
}

function locate(acceptsFromPath: (path: string) => boolean): string {
  const named = process.env['QUORATE_BINARY'];
  if (named !== undefined && named !== '') {
    if (!isFile(named)) {
      throw new LocalClusterError(`QUORATE_BINARY names ${named}, which does not exist`);
    }
    return named;
  }
  const bundled = join(__dirname, '..', 'bin', 'quorate');
  if (isFile(bundled)) {
    return bundled;
  }
  const tree = sourceTree(__dirname);
  const found = inServerPackage() ?? (tree === undefined ? undefined : inTree(tree)) ?? onPath().find(acceptsFromPath);
  if (found !== undefined) {
    return found;
  }
  const failedBuild = tree === undefined ? '' : ` (\`cargo build -p quorate-server\` failed in ${tree})`;
  throw new LocalClusterError(
    `the Quorate server is not installed${failedBuild}: install the ${SERVER_PACKAGE}*.tgz file that was ` +
      'built with this client, set QUORATE_BINARY to the path of the binary, or put it on PATH',
  );
}

/** The application depends on the platform's package either directly or through `quorate-server`. */
function inServerPackage(): string | undefined {
  const from = resolve('quorate-server/package.json', __filename) ?? __filename;
  // Package managers that ignore `libc` install both Linux packages. The musl build is static and runs everywhere.
  const suffixes = process.platform === 'linux' ? ['-musl', '-gnu'] : [''];
  return suffixes.map((suffix) => resolve(`${SERVER_PACKAGE}${suffix}/bin/quorate`, from)).find(Boolean);
}

function resolve(specifier: string, from: string): string | undefined {
  try {
    return createRequire(from).resolve(specifier);
  } catch {
    return undefined;
  }
}

function sourceTree(folder: string): string | undefined {
  if (existsSync(join(folder, 'server', 'cli', 'Cargo.toml'))) {
    return folder;
  }
  return dirname(folder) === folder ? undefined : sourceTree(dirname(folder));
}

function inTree(tree: string): string | undefined {
  const target = process.env['CARGO_TARGET_DIR'] || join(tree, 'target');
  const built = ['debug', 'release'].map((profile) => join(target, profile, 'quorate')).filter(isFile);
  const byAge = built.sort((one, other) => statSync(other).mtimeMs - statSync(one).mtimeMs);
  return byAge[0] ?? build(tree, target);
}

function build(tree: string, target: string): string | undefined {
  process.stderr.write(`building the quorate binary in ${tree} (first use only)\n`);
  const command = ['build', '--locked', '--package', 'quorate-server', '--bin', 'quorate'];
  const env = { ...process.env, CARGO_TARGET_DIR: target };
  const ended = spawnSync('cargo', command, { cwd: tree, env, stdio: ['ignore', 2, 2] });
  return ended.status === 0 ? join(target, 'debug', 'quorate') : undefined;
}

/** Skips `node_modules/.bin`, which npm adds to PATH and where `quorate` is the launcher. */
function onPath(): string[] {
  const folders = (process.env['PATH'] ?? '').split(delimiter);
  const searched = folders.filter((folder) => folder !== '' && !folder.endsWith(join('node_modules', '.bin')));
  return searched.map((folder) => join(folder, 'quorate')).filter(isFile);
}

function isScript(path: string): boolean {
  const [file, start] = [openSync(path, 'r'), Buffer.alloc(2)];
  try {
    readSync(file, start);
    return start.toString() === '#!';
  } finally {
    closeSync(file);
  }
}

function isFile(path: string): boolean {
  return statSync(path, { throwIfNoEntry: false })?.isFile() ?? false;
}
