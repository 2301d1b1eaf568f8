# shellcheck shell=bash
# The Rust toolchain, and tools for cargo. Tools that are not on PATH are installed once per machine.
nextest_version=0.9.132
deny_version=0.19.0
actionlint_version=1.7.12
compose_version=5.5.1
seaweedfs_version=4.18
elixir_version=1.19.5
grpcurl_version=1.9.3
tools=$cache/tools/cargo-nextest-$nextest_version/bin:$cache/tools/cargo-deny-$deny_version/bin
tools+=:$cache/tools/actionlint-$actionlint_version/bin
tools+=:$cache/tools/docker-compose-$compose_version/bin
tools+=:$cache/tools/seaweedfs-$seaweedfs_version/bin
tools+=:$cache/tools/elixir-$elixir_version/bin:$cache/tools/grpcurl-$grpcurl_version/bin
[[ $PATH == *"$tools"* ]] || PATH=$PATH:$tools

need_rust() {
    local wanted found
    have cargo || fail 'cargo not found' 'install a Rust toolchain: https://rustup.rs'
    wanted=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
    found=$(rustc --version | cut -d' ' -f2)
    printf '%s\n%s\n' "$wanted" "$found" | sort -V -C || fail "rustc $found is older than $wanted" \
        'run "rustup update stable"; distributions ship older versions, so get rustup from https://rustup.rs'
}

# need_component NAME [COMPONENT]: make sure that `cargo NAME` works; COMPONENT is its name in rustup.
need_component() {
    cargo "$1" --version >/dev/null 2>&1 || { have rustup && rustup component add "${2:-$1}"; } ||
        fail "cargo $1 not found" "install the ${2:-$1} component of your Rust toolchain"
}

# need_cargo_tool NAME VERSION
need_cargo_tool() { have "$1" || locked "$1" install_cargo_tool "$1" "$2"; }
install_cargo_tool() {
    if have "$1"; then return; fi # another run installed it while this one waited
    if download_tool "$1" "$2"; then return; fi
    say "compiling $1 $2: some minutes, once per machine"
    # Without optimisation, because each run takes only seconds.
    CARGO_PROFILE_DEV_DEBUG=0 cargo install --debug --force --locked --quiet --root "$cache/tools/$1-$2" "$1@$2" >&2
}

# download_tool NAME VERSION: install a build of conda-forge. Fails on machines without micromamba.
download_tool() {
    have micromamba || return
    say "downloading $1 $2 from conda-forge"
    micromamba create --yes --quiet --channel conda-forge --prefix "$cache/tools/$1-$2" "$1==$2" >&2
}
