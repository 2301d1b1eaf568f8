# shellcheck shell=bash
# The project's own virtual environment, .venv.

# The versions of all packages in .venv. scripts/fix updates this file.
python_lock=$root/python/locks/dev.txt
# mypy spends most of its time on the agent frameworks, which are the same in every clone.
export MYPY_CACHE_DIR=${MYPY_CACHE_DIR:-$cache/mypy}

# The first Python on PATH that is new enough, or the one in SNAKEPIT_SETUP_PYTHON.
need_python() {
    local name names=(python3 python3.15 python3.14 python3.13 python3.12 python3.11)
    [ -z "${SNAKEPIT_SETUP_PYTHON:-}" ] || names=("$SNAKEPIT_SETUP_PYTHON")
    for name in "${names[@]}"; do
        if "$name" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
            command -v "$name" && return
        fi
    done
    fail 'no python 3.11 or newer found' \
        'install Python 3.11 or newer, on Debian 12 or later: sudo apt-get install python3 python3-venv'
}

# need_python_version X.Y.Z: conda-forge's build of that version, or else any Python X.Y on PATH. The former has
# profile-guided optimisation, which pyenv's builds lack.
need_python_version() {
    local python=$cache/tools/python-$1/bin/python name=python${1%.*}
    if [ -x "$python" ] || locked python download_tool python "$1"; then
        echo "$python"
    else
        "$name" -c 'import sys; print(sys.executable)' 2>/dev/null || fail "$name not found" 'install it, or micromamba'
    fi
}

# venv_packages PYTHON: the system package for virtual environments, if it is missing.
venv_packages() {
    "$1" -c 'import ensurepip, venv' 2>/dev/null ||
        "$1" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])'
}

# venv_key PYTHON: a digest of everything that the environment depends on: interpreter, package settings, lock file, build
# hook and schemas.
venv_key() {
    {
        echo "$root"
        "$1" --version
        cat "$python_lock"
        find python -maxdepth 1 \( -name pyproject.toml -o -name '*.py' \) -print0 | sort -z | xargs -0r cat
        find proto -name '*.proto' -print0 | sort -z | xargs -0r cat
    } | digest
}

# uv reads none of pip's settings, so this gives it the mirrors and certificates of this machine.
use_pip_settings() {
    local line value
    export UV_SYSTEM_CERTS=true
    # The environment comes first in this list, and wins.
    while read -r line; do
        value=${line#*=\'} && value=${value%\'} && value=${value//\\n/ }
        case ${line%%=*} in
            *.index-url) export UV_DEFAULT_INDEX=${UV_DEFAULT_INDEX:-$value} ;;
            *.extra-index-url) export UV_INDEX=${UV_INDEX:-$value} UV_INDEX_STRATEGY=unsafe-best-match ;;
            *.trusted-host) export UV_INSECURE_HOST=${UV_INSECURE_HOST:-$value} ;;
            *.cert) export SSL_CERT_FILE=${SSL_CERT_FILE:-$value} ;;
            *.find-links) if [ -e "$value" ] || [[ $value == *://* ]]; then export UV_FIND_LINKS=${UV_FIND_LINKS:-$value}; fi ;;
            *.no-index) export UV_OFFLINE=true ;;
        esac
    done < <("$venv/bin/python" -m pip config list)
}

# need_venv PYTHON [demo|test|dev]: create or update the environment if necessary. Each level includes the previous one:
# `test` adds the packages of the core suite, and `dev` those of all other suites, which are much larger.
need_venv() {
    local stamp="$venv/snakepit.stamp" level=${2:-demo} key
    key=$(venv_key "$1")
    case "$(cat "$stamp" 2>/dev/null) $level" in
        "$key dev "* | "$key test test" | "$key "*" demo") return ;;
    esac
    # The folder may be cleared below.
    if [ "$venv" != "$root/.venv" ] && [ ! -e "$stamp" ] && [ -n "$(ls -A "$venv" 2>/dev/null)" ]; then
        fail "$venv is not empty, and scripts/setup did not create it" 'set SNAKEPIT_SETUP_VENV to a new folder'
    fi
    say "installing the Python package into ${venv#"$root"/}"
    if [ "$("$venv/bin/python" --version 2>/dev/null)" != "$("$1" --version)" ] || [ ! -x "$venv/bin/pip" ]; then
        "$1" -m venv --clear "$venv"
        touch "$stamp"
    fi
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --constraint "$python_lock" uv
    use_pip_settings
    local packages=(--group python/pyproject.toml:test)
    case $level in
        demo) packages=(-e './python[demo]') ;;
        test) packages+=(-e './python[demo]') ;;
        dev) packages+=(-e './python[demo,dev]') ;;
    esac
    # uv splits the values of these options at spaces, so the path is relative.
    "$venv/bin/uv" pip install --quiet --python "$venv/bin/python" --reinstall-package snakepit-cluster \
        --constraints python/locks/dev.txt --build-constraints python/locks/dev.txt "${packages[@]}"
    # The demo imports few modules, and compiles them itself. Many tests forbid Python to write bytecode. Some packages have
    # files that are no valid Python.
    if [ "$level" != demo ]; then
        "$venv/bin/python" -W ignore -m compileall -j0 -qq -x '/tests/' "$venv/lib" python/src || true
        "$venv/bin/python" -W ignore -m compileall -qq python/tests cluster-tests/adapters || true
        # pytest has its own bytecode for plugins, including all of Hypothesis. Without it, each start takes seconds longer.
        env -u PYTHONDONTWRITEBYTECODE "$venv/bin/python" -m pytest --version --version >/dev/null
    fi
    echo "$key $level" >"$stamp"
}

# lock_packages FOLDER: bring the lock files in FOLDER in line with python/pyproject.toml. Pinned versions stay if they fit.
lock_packages() {
    local name project=python/pyproject.toml
    local compile=("$venv/bin/uv" pip compile --quiet --universal --python-version 3.11 --no-annotate --custom-compile-command scripts/fix)
    use_pip_settings
    "${compile[@]}" "$project" --all-extras --group "$project:test" --group "$project:tools" -o "$1/dev.txt"
    for name in lowest mcp-1 fastmcp-tasks schemathesis openapi-python-client databases libraries models; do
        "${compile[@]}" --group "$project:$name" -o "$1/$name.txt"
    done
}
