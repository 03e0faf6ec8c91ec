# Runs the second tier of the tests and linters every night. A release requires that both jobs pass on its commit.
name: Full tests

on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: full-tests-${{ github.ref }}

jobs:
  tests:
    name: Tests
    uses: ./.github/workflows/run.yml
    with:
      command: ./tests/run --full
      timeout-minutes: 300
      privileged: true
      # The upgrade tests build the previous release.
      full-history: true
      cache-name: full-tests
      logs: target/*.log

  linters:
    name: Linters
    uses: ./.github/workflows/run.yml
    with:
      command: .ci/lint --full
      timeout-minutes: 60
      cache-name: full-lint
