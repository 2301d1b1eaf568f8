name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # The weekly run has fresh seeds, and its lints also check the security advisories.
        suite: ${{ fromJSON(github.event_name == 'schedule' && '["soak", "lint"]' || '["core", "lint", "faults", "compat", "interop", "release"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.suite == 'soak' && 300 || 90 }}
    env:
      SNAKEPIT_DENY_ADVISORIES: ${{ github.event_name == 'schedule' && '1' || '' }}
    steps:
      - uses: actions/checkout@v4
        with:
          # `soak` builds the previous release from the history.
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      # It downloads nextest, cargo-deny and actionlint.
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup default 1.95 && rustup component add clippy rustfmt
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/snakepit
            ~/.cargo/registry
            target/debug
          key: ${{ matrix.suite }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/lib/*.sh') }}
          restore-keys: ${{ matrix.suite }}-
      # Most suites need root, for namespaces and for other users.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/test ${{ matrix.suite }}
      - if: always()
        run: sudo chown -R "$USER" . ~/.cache ~/.cargo
