# shellcheck shell=bash
# RocksDB is built once per machine and shared by all clones: .cargo/config.toml includes the file that `use_rocksdb` links.
# Development builds use conda-forge's library where micromamba is installed. The scripts' optimized builds compile it from source.
#
# The crate librocksdb-sys would compile each source file by itself, which takes five times the processor time of compiling
# a few files that include all others. The flags are those of the crate's build script.

# Parts that no node can reach. If the storage begins to use one, the linker names the missing symbols.
rocksdb_omitted='^(tools/|test_util/transaction|table/sst_file_dumper|db/repair|utilities/(agg_merge|backup|blob_db|cache_dump|'
rocksdb_omitted+='env_mirror|fault_injection|leveldb|option_change|persistent_cache|secondary_index|simulator|sorted_run|'
rocksdb_omitted+='transactions/(lock|optimistic|pessimistic|transaction|write)))'
# Parts that are linked, but that nodes do not use for reads, writes or compactions. They are not optimised.
rocksdb_unoptimised='^(utilities/|trace_replay/|table/(adaptive|cuckoo|plain|external|sst_file)|memtable/(hash|vector|wbwi)|'
rocksdb_unoptimised+='cache/(charged|clock|compressed|secondary|tiered)|env/(env_chroot|env_encryption|file_system_tracer|'
rocksdb_unoptimised+='fs_on_demand|fs_remap|mock_env)|db/(blob/|experimental|external_sst|forward_iterator|import_column|'
rocksdb_unoptimised+='compaction/compaction_(picker_fifo|picker_universal|service)|db_impl/(compacted|db_impl_follower)))'
# One compiler process needs up to this much memory.
rocksdb_compiler_mib=2450

# crate_version NAME: the version in the lock file.
crate_version() { sed -n "/^name = \"$1\"\$/{n;s/^version = \"\\(.*\\)\"\$/\\1/p}" Cargo.lock; }
# crate_dir NAME: where cargo has unpacked a dependency.
crate_dir() {
    local found
    found=$(compgen -G "${CARGO_HOME:-$HOME/.cargo}/registry/src/*/$1-$(crate_version "$1")" | head -n 1 || true)
    [ -n "$found" ] || fail "cargo has not unpacked the crate $1" 'cargo fetch --locked'
    echo "$found"
}

# Flags that choose processor instructions; the same as for Rust code, in .cargo/config.toml.
rocksdb_target_flags() {
    case $(uname -m) in
        x86_64) echo '-march=x86-64-v2 -mpclmul' ;;
        aarch64) echo '-march=armv8-a+crc+crypto' ;;
    esac
}

# The library's folder. Its name contains a digest of everything that the library depends on.
rocksdb_dir() {
    printf '%s/rocksdb-%s-%s\n' "$cache" "$(crate_version librocksdb-sys)" "$(
        { cat scripts/lib/rocksdb.sh; "${compiler[@]}" --version | head -n 1; uname -m; echo "${CXXFLAGS:-}"; } | digest
    )"
}

# use_rocksdb: provide the library for development builds.
use_rocksdb() {
    local dir compiled
    compiled=$(rocksdb_dir)
    dir=$compiled-conda-forge
    if [ ! -f "$dir/librocksdb.a" ] && { [ -f "$compiled/librocksdb.a" ] || ! locked rocksdb download_rocksdb "$dir"; }; then
        dir=$compiled
        [ -f "$dir/librocksdb.a" ] || locked rocksdb build_rocksdb "$dir"
    fi
    # As a link, the file disappears with the cache, and Cargo then builds without it.
    [ "$(readlink .cargo/rocksdb.toml)" = "$dir/cargo.toml" ] || ln -sfn "$dir/cargo.toml" .cargo/rocksdb.toml
}

# use_compiled_rocksdb: make this script's builds link a library that is compiled from the crate's source, with our flags.
use_compiled_rocksdb() {
    ROCKSDB_LIB_DIR=$(rocksdb_dir)
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
    [ -f "$ROCKSDB_LIB_DIR/librocksdb.a" ] || locked rocksdb build_rocksdb "$ROCKSDB_LIB_DIR"
}

# download_rocksdb DIR. Fails if conda-forge's build of the crate's RocksDB version is unavailable. The caller holds the lock.
download_rocksdb() {
    if [ -f "$1/librocksdb.a" ]; then return; fi
    have micromamba && [ "$(uname -m)" = x86_64 ] || return
    local version api work=$cache/rocksdb.building
    version=$(crate_version librocksdb-sys)
    say 'downloading RocksDB from conda-forge'
    # It needs a newer C++ runtime than Debian has, so that becomes part of the library, and the binary stays self-contained.
    # Nodes use neither Snappy nor zlib, so those symbols stay unresolved.
    rm -rf "$work" "$1" && mkdir -p "$work/out" &&
        micromamba create --yes --quiet --channel conda-forge --no-deps --prefix "$work/conda" \
            "rocksdb=${version#*+}=*_default" libstdcxx-devel_linux-64=16.2.0 >&2 &&
        mapfile -t api < <(nm --defined-only "$work/conda/lib/librocksdb.a" 2>/dev/null | sed -n 's/.* T rocksdb_/--undefined=rocksdb_/p') &&
        ld -r -S -o "$work/rocksdb.o" "${api[@]}" "$work/conda/lib/librocksdb.a" "$work"/conda/lib/gcc/*/*/libstdc++.a &&
        objcopy --wildcard --weaken-symbol='*6snappy*' --weaken-symbol='deflate*' --weaken-symbol='inflate*' "$work/rocksdb.o" &&
        install_rocksdb "$work" "$1"
}

# install_rocksdb WORK DIR: turn WORK/rocksdb.o into the library in DIR, with Cargo's settings for it.
install_rocksdb() {
    "${AR:-ar}" crs "$1/out/librocksdb.a" "$1/rocksdb.o" &&
        printf "[env]\\nROCKSDB_LIB_DIR = '''%s'''\\nROCKSDB_STATIC = '1'\\n" "$2" >"$1/out/cargo.toml" &&
        sync "$1"/out/* && mv -T "$1/out" "$2" && rm -rf "$1"
}

# build_rocksdb DIR. The caller holds the lock, so nothing else uses the build folder.
build_rocksdb() {
    if [ -f "$1/librocksdb.a" ]; then return; fi # another run built it while this one waited
    say 'compiling RocksDB: a few minutes on two cores, once per machine'
    cargo fetch --locked --quiet
    local compiler=("${compiler[@]}") per_file=50
    # Clang needs a quarter less time than GCC, and half the memory. That allows larger files, which repeat fewer headers.
    if [ -z "${CXX:-}" ] && clang++ -std=c++20 -fsyntax-only -x c++ - <<<'#include <chrono>' 2>/dev/null; then
        compiler=(clang++)
        [ "$(rocksdb_jobs)" -gt 2 ] || per_file=105
    fi
    local crate lz4 zstd flags sources work=$cache/rocksdb.building
    # One by one: of several assignments in one command, only the last decides whether it failed.
    crate=$(crate_dir librocksdb-sys)
    lz4=$(crate_dir lz4-sys)/liblz4/lib
    zstd=$(crate_dir zstd-sys)/zstd/lib
    rm -rf "$work" "$1" && mkdir -p "$work/out"
    sources=$(grep -vE "$rocksdb_omitted" "$crate/rocksdb_lib_sources.txt")
    # The crate has its own build_version.cc.
    sources=${sources/util\/build_version.cc/build_version.cc}
    grep -vE "$rocksdb_unoptimised" <<<"$sources" | include_in_files "$work/a" "$per_file"
    grep -E "$rocksdb_unoptimised" <<<"$sources" | include_in_files "$work/b" "$per_file"
    read -ra flags <<<"-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint $(rocksdb_target_flags) ${CXXFLAGS:-}"
    flags+=(
        -DNDEBUG -DLZ4 -DZSTD -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
        -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
        -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
        -I"$crate/rocksdb" -I"$crate/rocksdb/include" -I"$crate" -I"$lz4" -I"$zstd"
    )
    { printf -- '-O2\0%s\0' "$work"/a*.cc && printf -- '-O0\0%s\0' "$work"/b*.cc; } |
        (cd "$work" && xargs -0 -n 2 -P "$(rocksdb_jobs)" "${compiler[@]}" "${flags[@]}" -c) ||
        fail 'RocksDB did not compile' 'see the messages of the compiler above'
    # Of the copies of an inline function, the linker keeps the first. This order makes it an optimised one.
    "${compiler[@]}" -r -nostdlib -o "$work/rocksdb.o" "$work"/a*.o "$work"/b*.o
    install_rocksdb "$work" "$1"
}

# include_in_files PREFIX COUNT: write source files that each include COUNT of those named on standard input.
include_in_files() { sed 's|.*|#include "&"|' | split -l "$2" -d -a 2 --additional-suffix=.cc - "$1"; }

rocksdb_jobs() { parallel_jobs "$rocksdb_compiler_mib"; }
