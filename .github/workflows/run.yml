# Runs one of the repository's commands as root in Debian 12, the system that the tests are written for. The other
# workflows call this one, and the commands install everything else that they need.
name: Run a command

on:
  workflow_call:
    inputs:
      command:
        description: The command, as a developer would type it.
        type: string
        required: true
      timeout-minutes:
        description: The time limit. A hosted runner allows at most 360 minutes.
        type: number
        required: true
      privileged:
        description: Whether the command creates namespaces, mounts or containers.
        type: boolean
        default: false
      full-history:
        description: Whether the command needs earlier commits.
        type: boolean
        default: false
      cache-name:
        description: The name of the cache. Without it, nothing is restored or saved.
        type: string
        default: ""
      cache-path:
        description: The directories to cache in addition to the downloaded packages, one per line.
        type: string
        default: ""
      artifact-name:
        description: The name under which artifact-path is kept if the command succeeds.
        type: string
        default: ""
      artifact-path:
        description: The directory with the result of the command.
        type: string
        default: ""
      logs:
        description: The files to keep if the command fails, one pattern per line.
        type: string
        default: ""

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  run:
    name: ${{ inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    container:
      # The instruction counts in crates/gateway/tests/instructions/baseline.tsv apply to exactly this compiler.
      image: rust:1.100.1-bookworm
      # Without --init, killed nodes would remain as zombies. Nested containers need the host's control groups.
      options: --init --shm-size 2g ${{ inputs.privileged && '--privileged --cgroupns host' || '' }}
      volumes:
        - /lib/modules:/lib/modules:ro
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/haskell
        - /usr/share/dotnet:/unused/dotnet
        - /usr/share/swift:/unused/swift
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_NET_RETRY: "10"
      DEBIAN_FRONTEND: noninteractive
    steps:
      # A runner guarantees only 14 GB, which the build and the test tools can exceed.
      - name: Delete the runner's unused toolchains
        if: inputs.privileged && runner.environment == 'github-hosted'
        run: |
          find /unused -mindepth 2 -delete
          df -h .

      - uses: actions/checkout@v6
        with:
          fetch-depth: ${{ inputs.full-history && '0' || '1' }}
          persist-credentials: false

      - name: Install the prerequisites
        run: |
          # The workspace belongs to the runner's user, so Git would refuse to use it as root.
          git config --system --add safe.directory '*'
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends kmod zstd
          rustup component add clippy llvm-tools rustfmt

      # Kubernetes filters the traffic between pods on one bridge. A container cannot load the module on demand.
      - name: Load the bridge filter
        if: contains(inputs.command, '--kubernetes')
        run: modprobe br_netfilter

      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version

      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25

      - uses: actions/setup-node@v6
        with:
          node-version: 26
          package-manager-cache: false

      - uses: actions/setup-go@v6
        if: contains(inputs.command, '--kubernetes')
        with:
          go-version: "1.27"
          cache: false

      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
          post-cleanup: none

      # Debian 12's versions are too old. The compiler still uses Debian's C library, as a release must.
      - name: Install GCC and Maven
        run: |
          micromamba create --yes --quiet --prefix /opt/gcc --override-channels --channel conda-forge gcc=16
          for name in cc gcc; do
            printf '#!/bin/sh\nexec /opt/gcc/bin/gcc --sysroot=/ "$@"\n' >"/usr/local/bin/$name"
            chmod +x "/usr/local/bin/$name"
          done
          curl --fail --silent --show-error \
            https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xz -C /opt
          ln -s /opt/apache-maven-3.10.3/bin/mvn /usr/local/bin/mvn

      # A repository has 10 GB for all caches, so a new one is saved only when the dependencies change.
      - uses: actions/cache@v5
        if: inputs.cache-name != ''
        with:
          path: |
            /usr/local/cargo/registry/cache
            /usr/local/cargo/registry/index
            ~/.npm
            ${{ inputs.cache-path }}
          key: ${{ inputs.cache-name }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'tests/tools/tool', '.github/workflows/run.yml') }}

      - name: Run the command
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -euo pipefail -c "$COMMAND"

      - name: Keep the result
        if: inputs.artifact-name != ''
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.artifact-name }}
          path: ${{ inputs.artifact-path }}
          include-hidden-files: true
          if-no-files-found: error
          retention-days: 30

      - name: Keep the logs
        if: failure() && inputs.logs != ''
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ inputs.cache-name || inputs.artifact-name }}-${{ github.run_attempt }}
          path: ${{ inputs.logs }}
          include-hidden-files: true
          if-no-files-found: ignore
          retention-days: 14
