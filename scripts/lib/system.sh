# shellcheck shell=bash
# System packages. A package is installed only if the program or library that it provides is missing.

# The C++ compiler. As for Cargo, it may have a launcher and options: `ccache g++`.
read -ra compiler <<<"${CXX:-c++}"

# apt_install PACKAGE…: install packages with apt. Without permission to do so, fail and list the missing packages.
apt_install() {
    [ $# -gt 0 ] || return 0
    local as_root=(env)
    if [ "$(id -u)" != 0 ]; then
        # sudo asks for the password on the terminal, even if standard input is redirected.
        if (: </dev/tty) 2>/dev/null; then as_root=(sudo env); else as_root=(sudo -n env); fi
    fi
    say "installing system packages: $*"
    if ! have apt-get || ! "${as_root[@]}" true; then fail_without "$@"; fi
    # One broken repository fails the update, even if the packages come from another.
    "${as_root[@]}" apt-get update -qq || say 'some package lists could not be updated; continuing with the others'
    # On a new machine, automatic updates often hold the lock.
    "${as_root[@]}" DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=900 install -y -qq --no-install-recommends "$@" ||
        fail_without "$@"
}

fail_without() {
    have apt-get || fail 'automatic setup needs Debian or Ubuntu' "install your system's equivalents of: $*"
    fail "missing system packages: $*" "sudo apt-get install $*"
}

# The missing packages for building the node, one per line.
# bindgen, which reads RocksDB's C header, needs libclang and the headers that come with clang.
build_packages() {
    have "${compiler[0]}" || echo g++
    have make || echo make # for jemalloc
    have clang || echo clang
    have_libclang || echo libclang-dev
}

have_libclang() {
    local library
    library=$(compgen -G '/usr/lib/llvm-*/lib/libclang*.so*' || ldconfig -p 2>/dev/null | grep -F libclang || true)
    [ -n "$library" ] || [ -n "${LIBCLANG_PATH:-}" ]
}

# missing PACKAGE…: print the packages that are neither a command on PATH nor installed, one per line.
missing() {
    local package
    local -A commands=([iproute2]=ip [procps]=ps [xz-utils]=xz)
    for package in "$@"; do
        have "${commands[$package]:-$package}" ||
            dpkg-query -W -f='${Status}' "$package" 2>/dev/null | grep -qF 'install ok installed' || echo "$package"
    done
}
