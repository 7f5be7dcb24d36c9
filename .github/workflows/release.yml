# Builds and smoke-tests the packages for every platform, and keeps them as workflow artifacts. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install stable --profile minimal && rustup default stable
      - name: Check the dependencies against the RustSec database
        run: tests/repo/deny advisories

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the oldest supported Rust compiles the workspace
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup run --install "$version" cargo check --workspace --all-targets --locked

  build:
    name: ${{ matrix.target }}
    needs: advisories
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04, extra: deb image }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm, extra: deb image }
          - { target: x86_64-unknown-linux-musl, runner: ubuntu-24.04, extra: image }
          - { target: aarch64-unknown-linux-musl, runner: ubuntu-24.04-arm, extra: image }
          - { target: x86_64-apple-darwin, runner: macos-15-intel, extra: "" }
          - { target: aarch64-apple-darwin, runner: macos-15, extra: "" }
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v5
        with:
          node-version: 26

      - name: Check that the tag matches the version
        if: github.ref_type == 'tag'
        run: test "$GITHUB_REF_NAME" = "v$(tests/repo/version)"

      - name: Install Rust
        run: |
          rustup toolchain install stable --profile minimal --target "$TARGET"
          rustup default stable

      - name: Install Buildah
        if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install --yes buildah

      - name: Run the README's commands
        if: runner.os == 'macOS'
        run: |
          cargo run -- dev --exit-after-demo
          tests/run

      - name: Build
        run: packaging/build --target "$TARGET" --out dist python npm tarball ${{ matrix.extra }}

      - name: Install the packages and start a cluster
        if: ${{ !endsWith(matrix.target, '-musl') }}
        run: packaging/smoke-test dist

      - name: Install the packages and start a cluster on Alpine
        if: endsWith(matrix.target, '-musl')
        run: |
          docker run --rm --volume "$PWD:/source:ro" node:26-alpine \
            sh -ec 'apk add python3; /source/packaging/smoke-test /source/dist'

      - name: Start the Compose cluster
        if: runner.os == 'Linux'
        run: |
          docker load --input dist/*.image.tar
          echo "QUORATE_CLUSTER_SECRET=$(openssl rand -hex 32)" > deploy/.env
          docker compose --file deploy/compose.yaml up --wait
          docker compose --file deploy/compose.yaml exec -T n1 quorate kv put greeting hello --level all
          docker compose --file deploy/compose.yaml down --volumes

      - uses: actions/upload-artifact@v4
        with:
          name: quorate-${{ matrix.target }}
          path: dist
          if-no-files-found: error
