name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The README's commands as most users run them: without root, caches or micromamba.
  readme:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          path: with space
      - run: rustup default 1.100
      - run: scripts/demo && scripts/test
        working-directory: with space

  test:
    strategy:
      fail-fast: false
      matrix:
        # The nightly lints also check the security advisories.
        command: ${{ fromJSON(github.event_name == 'schedule' && '["scripts/test all", "scripts/test mixed_releases", "scripts/test soak"]' || '[".ci/run"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 300 || 60 }}
    env:
      SNAKEPIT_DENY_ADVISORIES: ${{ github.event_name == 'schedule' && '1' || '' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # `soak` builds the previous release from the history.
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      # It downloads nextest, cargo-deny and actionlint.
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup default 1.100 && rustup component add clippy rustfmt
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/snakepit
            ~/.cargo/registry
            target/debug
          key: ${{ matrix.command }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/lib/*.sh') }}
          restore-keys: ${{ matrix.command }}-
      # Most suites need root, for namespaces and for other users.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ${{ matrix.command }}
      - if: always()
        run: sudo chown -R "$USER" . ~/.cache ~/.cargo
