# shellcheck shell=bash
# Shared by all scripts. Changes to the root directory of the clone.
set -euo pipefail
# Before anything that the old Bash of macOS lacks.
if [ "$(uname -s)" != Linux ]; then
    echo "error: Snakepit's nodes need Linux, so run this script in a Debian or Ubuntu virtual machine or container." >&2
    exit 1
fi
shopt -s inherit_errexit
unset CDPATH PYTHONSAFEPATH
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The scripts must find what Cargo has built, also if the user's settings name another folder.
export CARGO_TARGET_DIR=$target
# The virtual environment. Give each further Python version its own, to avoid reinstalling the packages.
venv=$(realpath -ms "${SNAKEPIT_SETUP_VENV:-.venv}")
# Programs and libraries that take long to build, shared by all clones on this machine.
# You can delete this folder at any time: the scripts rebuild what is missing.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/snakepit

# say MESSAGE: announce a step, with the seconds since the script began.
say() { printf '== %4d s  %s\n' "$SECONDS" "$*" >&2; }
# fail MESSAGE HINT
fail() { printf 'error: %s\nhint: %s\n' "$1" "$2" >&2; exit 1; }
have() { command -v "$1" >/dev/null; }
# The first 16 hex digits of the SHA-256 of standard input.
digest() { sha256sum | cut -c1-16; }
# locked NAME COMMAND…: run the command while holding the lock NAME, which all scripts on this machine share.
locked() {
    mkdir -p "$cache"
    (flock 9; shift; "$@") 9>"$cache/$1.lock"
}
# together FIRST SECOND: run two commands at the same time, and fail if one fails. As parts of a pipe, both get Ctrl-C.
together() { { "$1" >&2; } | "$2"; }
# use_build dev|quick|release: set the binary and the Python that tests, demo and benchmarks run.
use_build() {
    export SNAKEPIT_BIN=$target/${1/dev/debug}/snakepit
    export SNAKEPIT_PYTHON=$venv/bin/python
}
use_test_environment() {
    # Tests talk to servers on this machine, so a proxy must not get their requests.
    export no_proxy="localhost,127.0.0.1,::1,${no_proxy:-${NO_PROXY:-}}"
    # Results must not depend on the caller's Python settings, and tests must leave no bytecode in example projects.
    unset "${!PYTHON@}"
    export PYTHONDONTWRITEBYTECODE=1
}
# references: compare docs/reference/cli.md and docs/reference/settings.md with the code. With SNAKEPIT_RECORD=1, write them.
# The crate of features lets Cargo reuse what scripts/test has built. The count shows that both tests still exist.
references() {
    local output
    output=$(cargo test --locked --quiet --no-fail-fast --lib -p snakepit-cli -p snakepit-config -p snakepit-features \
        -- --exact tests::references::commands references::settings) && [ "$(grep -c 'ok. 1 passed' <<<"$output")" = 2 ] && return
    printf '%s\n' "$output" >&2
    return 1
}

. scripts/lib/resources.sh
. scripts/lib/system.sh
. scripts/lib/rocksdb.sh
. scripts/lib/tools.sh
. scripts/lib/python.sh
. scripts/lib/previous.sh
. scripts/lib/dependencies.sh
