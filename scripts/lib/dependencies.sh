# shellcheck shell=bash
# Keeps compiled dependencies between the fresh clones of CI, in one archive in the cache.
#
# Cargo judges our own crates by the modification times of their files, which say nothing in another clone. So the archive
# has only crates from the registry. Cargo identifies those by version, features, flags and compiler, and ignores the
# builds that don't match.

# Builds of former dependencies accumulate. A larger archive is deleted, and the next run starts a new one.
dependencies_mib_max=3072

# The archive's name has a digest of what Cargo doesn't track: the C toolchain and RocksDB. A new Rust makes all of it useless.
dependencies_archive() {
    echo "$cache/dependencies-$({
        cat "$root/scripts/lib/dependencies.sh" "$root/scripts/test_lib/rustc"
        rustc -vV && "${CC:-cc}" --version && ldd --version
        readlink "$root/.cargo/rocksdb.toml" || true
    } | digest).tar"
}

# restore_dependencies: fill a target directory that has no development build yet. Run scripts/setup first.
restore_dependencies() {
    local archive
    archive=$(dependencies_archive)
    if [ -e "$target/debug" ] || [ ! -f "$archive" ]; then return; fi
    say 'restoring the compiled dependencies'
    mkdir -p "$target/debug"
    tar -xf "$archive" --no-same-owner -C "$target/debug" || rm -rf "$target/debug" "$archive"
}

# save_dependencies: replace the archive with the dependencies in the target directory. A failure only costs time later.
save_dependencies() { locked dependencies write_dependencies || say 'could not save the compiled dependencies'; }

write_dependencies() {
    local archive work=$cache/dependencies.saving
    archive=$(dependencies_archive) || return
    # Cargo compares modification times, and only the POSIX format keeps their fractions of a second.
    if ! dependency_files | tar -cf "$work" --format=posix -C "$target/debug" --files-from=-; then
        rm -f "$work"
        return 1
    fi
    rm -f "$cache"/dependencies-*.tar
    if [ "$(stat -c %s "$work")" -gt $((dependencies_mib_max << 20)) ]; then
        rm "$work"
    else
        sync "$work" && mv "$work" "$archive"
    fi
}

# The folders in target/debug that belong to the registry's crates in the lock file. All builds of a crate are in build/CRATE.
dependency_files() {
    local name
    awk -F'"' '/^name = /{ name = $2 } /^source = "registry\+/{ print name }' Cargo.lock | sort -u | while read -r name; do
        [ ! -d "$target/debug/build/$name" ] || echo "build/$name"
    done
}
