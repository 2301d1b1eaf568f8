//! Names missing system packages.

use std::process::Command;

fn main() {
    for variable in ["CXX", "CLANG_PATH", "LIBCLANG_PATH"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    let compiler = std::env::var("CXX").unwrap_or_else(|_| "c++".into());
    // The variable may also have a launcher and options, as in `ccache g++`.
    let compiler = compiler.split_whitespace().next().unwrap_or("c++");
    let has_compiler = Command::new(compiler).arg("--version").output().is_ok();
    // bindgen reads RocksDB's C header with libclang, and asks clang where the standard headers are.
    let has_clang = clang_sys::support::Clang::find(None, &[]).is_some();
    let packages = [
        ("g++", has_compiler),
        ("clang", has_clang),
        ("libclang-dev", clang_sys::load_manually().is_ok()),
    ];
    let missing = packages.iter().filter(|(_, is_installed)| !is_installed);
    let missing = missing.map(|(name, _)| *name).collect::<Vec<_>>().join(" ");
    if !missing.is_empty() {
        println!("cargo::error=missing system packages: {missing}");
        println!("cargo::error=on Debian or Ubuntu, run: sudo apt-get install {missing}");
    }
}
