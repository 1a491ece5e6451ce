# The jobs run as root in a Debian container, where the tests install their own servers and Chromium with apt.
# On the runner itself they could not, and Ubuntu's AppArmor rules would block Chromium's sandbox.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    name: Lint, everyday tests and guards
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: python:3.15-bookworm
      # Without an init process, the servers that tests kill would remain as zombies.
      options: --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # The compatibility tests run the code of earlier releases.
          persist-credentials: false
      - name: Let git read the checkout, which another user owns
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Install the programs of optional tests
        run: apt-get update && apt-get install --yes --no-install-recommends faketime jq
      - run: .ci/run

  release-check:
    name: Release check (${{ matrix.part }})
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        part:
          - everyday
          - pipeline
          - workers
          - destinations
          - interfaces
          - projects
          - upgrades
          - network
          - customers
          - browser
          - chaos
          - sqlite
          - grids
          - large_events
          - nonces
          - postgresql
    container:
      image: python:3.15-bookworm
      # The part `network` creates network namespaces, with their own devices and kernel parameters.
      options: --init --shm-size 1g ${{ matrix.part == 'network' && '--privileged' || '' }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Let git read the checkout, which another user owns
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Install the programs of optional tests
        run: apt-get update && apt-get install --yes --no-install-recommends faketime jq
      - name: Install the oldest and the newest PostgreSQL
        if: matrix.part == 'postgresql'
        run: |
          apt-get install --yes --no-install-recommends postgresql-common
          /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
          apt-get install --yes --no-install-recommends postgresql-15 postgresql-18
      - name: Install Go, which is too old in Debian
        if: matrix.part == 'customers'
        uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - name: Install .NET, which Debian does not have
        if: matrix.part == 'customers'
        uses: actions/setup-dotnet@v5
        with:
          dotnet-version: 10.0.x
      - run: make release-check PARTS=${{ matrix.part }}
