# Runs the suites that ./tests/run --full leaves out: all of them once a week, or one or all on request.
name: Slow tests

on:
  schedule:
    - cron: 23 1 * * 6
  workflow_dispatch:
    inputs:
      suite:
        description: The suite, as in ./tests/run --SUITE
        type: choice
        default: all
        options: [all, guides, release, kubernetes, long]

permissions:
  contents: read

concurrency:
  group: slow-tests-${{ github.ref }}-${{ inputs.suite || 'all' }}

jobs:
  guides:
    if: contains(fromJSON('["all", "guides"]'), inputs.suite || 'all')
    uses: ./.github/workflows/run.yml
    with:
      command: ./tests/run --guides
      timeout-minutes: 150
      privileged: true
      cache-name: guides

  release:
    if: contains(fromJSON('["all", "release"]'), inputs.suite || 'all')
    uses: ./.github/workflows/run.yml
    with:
      command: ./tests/run --release
      timeout-minutes: 300
      privileged: true
      full-history: true
      cache-name: release

  kubernetes:
    if: contains(fromJSON('["all", "kubernetes"]'), inputs.suite || 'all')
    uses: ./.github/workflows/run.yml
    with:
      command: deploy/release/build --arch amd64 && ./tests/run --kubernetes --dist target/dist
      timeout-minutes: 240
      privileged: true
      # The upgrade scenario builds an earlier commit.
      full-history: true
      cache-name: kubernetes

  long:
    if: contains(fromJSON('["all", "long"]'), inputs.suite || 'all')
    uses: ./.github/workflows/run.yml
    with:
      command: ./tests/run --long
      timeout-minutes: 360
      privileged: true
      cache-name: long
