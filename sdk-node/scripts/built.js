// Does what `napi build` does after compiling, for an addon that a build of the whole workspace has made: copies it to its folder, and
// writes its loader and its types. `napi build` itself would compile everything again, because it names a target.

'use strict';

const { execFileSync } = require('node:child_process');
const { copyFileSync, renameSync, writeFileSync } = require('node:fs');
const { join } = require('node:path');

const { generateTypeDef, parseTriple, readNapiConfig, writeJsBinding } = require('@napi-rs/cli');

const folder = join(__dirname, '..');
const run = (command, ...options) => execFileSync(command, options, { cwd: folder, encoding: 'utf8', maxBuffer: 1 << 26 });

async function generate(config, typeDefDir) {
  const { exports, dts } = await generateTypeDef({ typeDefDir, cwd: folder, declareBindingTarget: (names) => names.length > 0 });
  if (exports.length === 0) {
    throw new Error(`${typeDefDir} has no types: the addon was not compiled with NAPI_TYPE_DEF_TMP_FOLDER set`);
  }
  writeFileSync(join(folder, 'native.d.ts'), dts);
  await writeJsBinding({
    platform: true,
    idents: exports,
    jsBinding: 'native.js',
    binaryName: config.binaryName,
    packageName: config.packageName,
    version: config.packageJson.version,
    outputDir: folder,
  });
}

async function main() {
  const config = await readNapiConfig(join(folder, 'package.json'));
  // It names the folder that the addon's macros wrote to. Without it, the checked-in loader and types are used.
  const typeDefDir = process.env.NAPI_TYPE_DEF_TMP_FOLDER;
  if (typeDefDir !== undefined) {
    await generate(config, typeDefDir);
  }

  const { platformArchABI } = parseTriple(/^host: (.*)$/m.exec(run('rustc', '-vV'))[1]);
  const library = process.platform === 'darwin' ? 'libquorate_napi.dylib' : 'libquorate_napi.so';
  const addon = join(folder, `${config.binaryName}.${platformArchABI}.node`);
  // Replaced, not overwritten: a process may have loaded the old one.
  copyFileSync(join(process.argv[2], library), `${addon}.new`);
  renameSync(`${addon}.new`, addon);
}

main().catch((error) => {
  console.error(`scripts/built.js: ${error.message}`);
  process.exitCode = 1;
});
