//! A package must have a target.

fn main() {}
