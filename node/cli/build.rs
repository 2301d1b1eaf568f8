//! Links development builds at a fixed address. Otherwise, each start applies several hundred thousand relocations,
//! which takes longer than most commands. Other builds stay position-independent.

use std::env::var;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_set = |name: &str, expected: &str| var(name).is_ok_and(|value| value == expected);
    if is_set("PROFILE", "debug") && is_set("TARGET", "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
