# shellcheck shell=bash
# The project's own virtual environment, .venv.

# The first Python on PATH that is new enough, or the one in SNAKEPIT_SETUP_PYTHON.
need_python() {
    local name
    for name in ${SNAKEPIT_SETUP_PYTHON:-python3 python3.14 python3.13 python3.12 python3.11}; do
        if "$name" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
            command -v "$name" && return
        fi
    done
    fail 'no python 3.11 or newer found' \
        'install Python 3.11 or newer, on Debian 12 or later: sudo apt-get install python3 python3-venv'
}

# venv_packages PYTHON: the system package for virtual environments, if it is missing.
venv_packages() {
    "$1" -c 'import ensurepip, venv' 2>/dev/null ||
        "$1" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])'
}

# venv_key PYTHON: a digest of everything that the environment depends on: interpreter, package settings, build hook and
# schemas.
venv_key() {
    {
        echo "$root"
        "$1" --version
        find python -maxdepth 1 \( -name pyproject.toml -o -name '*.py' \) -print0 | sort -z | xargs -0r cat
        find proto -name '*.proto' -print0 | sort -z | xargs -0r cat
    } | digest
}

# need_venv PYTHON [dev]: create or update the environment if necessary. With `dev`, it also gets the packages of tests
# and lints, which are much larger than those of the demo.
need_venv() {
    local stamp=.venv/snakepit.stamp extras=demo${2:+,dev} key
    key=$(venv_key "$1")
    case $(cat "$stamp" 2>/dev/null) in "$key $extras" | "$key demo,dev") return ;; esac
    say 'installing the Python package into .venv'
    local options=()
    [ "$(.venv/bin/python --version 2>/dev/null)" = "$("$1" --version)" ] || options=(--clear)
    "$1" -m venv "${options[@]}" .venv
    .venv/bin/python -m pip install --no-compile --quiet --disable-pip-version-check -e "./python[$extras]"
    # The demo imports few modules, and compiles them itself. Many tests forbid Python to write bytecode. Some packages have
    # files that are no valid Python.
    if [ -n "${2:-}" ]; then .venv/bin/python -W ignore -m compileall -qq .venv/lib python/src || true; fi
    echo "$key $extras" >"$stamp"
}
