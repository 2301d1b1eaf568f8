name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  # A rehearsal, which builds and tries the packages but publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # A binary built with the runner's own glibc wouldn't run on Debian 12, which our image is based on.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag is the version, and that the changelog dates it
        if: github.event_name == 'push'
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -x "## ${GITHUB_REF_NAME#v} ([0-9-]*)" CHANGELOG.md
      - run: apt-get update && apt-get install --yes python3-venv
      - run: scripts/package
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: dist
          if-no-files-found: error

  try:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # It has neither a compiler nor our sources.
    container:
      image: python:3.11-slim-bookworm
      options: --init
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: ${{ matrix.arch }}
          path: dist
      - name: Install the wheels
        run: |
          python3 -m venv env
          env/bin/pip install --only-binary :all: dist/*.whl
      - name: Call a tool on three nodes
        run: |
          export PATH="$PWD/env/bin:$PATH"
          snakepit init trial
          cd trial
          cat > trial_tools.py <<'END'
          from snakepit import tool

          @tool
          def double(x: int) -> int:
              return 2 * x
          END
          snakepit cluster up --workers 0 --detach
          trap 'snakepit cluster down' EXIT
          snakepit deploy
          test "$(snakepit call double x=21)" = 42
          snakepit log verify

  publish:
    if: github.event_name == 'push'
    needs: try
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
      - name: Collect the packages
        run: |
          mkdir dist
          cp x86_64/snakepit_cluster-*.whl dist/
          for arch in x86_64 aarch64; do
            (cd "$arch" && sha256sum --check SHA256SUMS)
            cp "$arch"/snakepit_server-*.whl "$arch"/*.deb dist/
            cp "$arch"/*.cyclonedx.json "dist/snakepit-${GITHUB_REF_NAME#v}-$arch.cyclonedx.json"
          done
          cd dist
          sha256sum -- snakepit* > SHA256SUMS
      - name: Attach them to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          # The release already exists if its tag was created in GitHub's release form. If the repository has
          # immutable releases, this upload fails and the tag can't be reused, so push the tag with Git there.
          if gh release view "$GITHUB_REF_NAME"; then
            gh release upload "$GITHUB_REF_NAME" dist/* --clobber
          else
            gh release create "$GITHUB_REF_NAME" dist/* --verify-tag \
              --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
          fi
