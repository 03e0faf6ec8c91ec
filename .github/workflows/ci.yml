# Checks every pull request and every commit on the main branch.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    name: Tests and linters
    uses: ./.github/workflows/run.yml
    with:
      command: .ci/run
      timeout-minutes: 90
      privileged: true
      cache-name: ci
      cache-path: |
        target
        tests/.tools
      logs: target/*.log

  site:
    name: Documentation site
    uses: ./.github/workflows/run.yml
    with:
      command: docs/build-site --repository-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --revision "$GITHUB_SHA"
      timeout-minutes: 20
      artifact-name: site
      artifact-path: target/site

  # macOS is supported only for development, so the code must compile there, but the tests do not run.
  macos:
    name: Compile on macOS
    runs-on: macos-15
    timeout-minutes: 45
    env:
      CARGO_INCREMENTAL: "0"
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry/cache
            ~/.cargo/registry/index
            target
          key: macos-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: cargo check --locked --workspace
