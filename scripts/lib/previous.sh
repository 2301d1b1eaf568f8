# shellcheck shell=bash
# The previous release, for the test of mixed clusters. It is built once per machine, by its own scripts.
previous_commit=69dcd21afe8b53c7255a0e1b8dc3317aa8fd05f4
previous_dir=$cache/release-${previous_commit:0:8}

need_previous() {
    [ "${SNAKEPIT_PREVIOUS_BIN:-$previous_dir/snakepit}" != "$previous_dir/snakepit" ] || locked previous build_previous
}

# use_previous: set the binary and the Python of that release, unless the caller has chosen another build.
use_previous() {
    if [ -n "${SNAKEPIT_PREVIOUS_BIN:-}" ]; then return; fi
    export SNAKEPIT_PREVIOUS_BIN=$previous_dir/snakepit SNAKEPIT_PREVIOUS_PYTHON=$previous_dir/.venv/bin/python
}

build_previous() {
    if [ -x "$previous_dir/snakepit" ]; then return; fi
    git cat-file -e "$previous_commit" 2>/dev/null ||
        fail "this clone lacks the previous release, commit $previous_commit" 'git fetch --unshallow'
    say 'building the previous release, once per machine'
    mkdir -p "$previous_dir"
    git archive "$previous_commit" | tar -x -C "$previous_dir"
    (cd "$previous_dir" && unset CARGO_TARGET_DIR SNAKEPIT_SETUP_VENV && scripts/setup --test && scripts/build dev >/dev/null)
    # The binary marks the build as complete.
    mv "$previous_dir/target/debug/snakepit" "$previous_dir/snakepit"
    rm -rf "$previous_dir/target"
}
