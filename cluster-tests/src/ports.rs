//! Addresses and ports that belong to one test, also while its nodes are down or have not been added yet.
//!
//! A reservation is the name of an abstract socket. Only one process can have it, until this process ends.
//! `python/src/snakepit/_local/_ports.py` reserves the same ranges by the same names.

use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

use rand::seq::SliceRandom as _;

/// Offsets of a node's ports for clients, other nodes, metrics and the web.
const OFFSETS: [u16; 4] = [0, 100, 200, 300];
/// Number of nodes in a range.
const NODES: u16 = 10;

/// The base port of a range for ten nodes, for `snakepit cluster up`.
pub fn own_range() -> u16 {
    let mut bases = bases();
    bases.shuffle(&mut rand::rng());
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let is_own = |base: &u16| reserve(&format!("ports-{base}")) && ports(*base).all(is_free);
    bases.into_iter().find(is_own).expect("a range is free")
}

/// An address on which all ports belong to the caller: all of 127.0.0.0/8 is loopback.
pub fn own_address() -> Ipv4Addr {
    let part = || rand::random_range(1..=254);
    let mut addresses = (0..1_000).map(|_| Ipv4Addr::new(127, part(), part(), part()));
    let address = addresses.find(|address| reserve(&format!("address-{address}")));
    address.expect("an address is free")
}

/// They are below the ports that the kernel gives to outgoing connections.
fn bases() -> Vec<u16> {
    let blocks = (11_000..31_000).step_by(400);
    let bases = blocks.flat_map(|block| (block..block + 100).step_by(NODES.into()));
    bases.collect()
}

fn ports(base: u16) -> impl Iterator<Item = u16> {
    let firsts = OFFSETS.into_iter().map(move |offset| base + offset);
    firsts.flat_map(|first| first..first + NODES)
}

fn reserve(name: &str) -> bool {
    let address = SocketAddr::from_abstract_name(format!("snakepit-{name}"));
    let socket = UnixListener::bind_addr(&address.expect("the name is short"));
    socket.map(std::mem::forget).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;
    use crate::programs;

    #[test]
    fn ranges_have_no_port_in_common() {
        let all: Vec<_> = bases().into_iter().flat_map(ports).collect();
        assert_eq!(all.len(), BTreeSet::from_iter(&all).len());
    }

    #[test]
    fn python_has_the_same_ranges_and_cannot_take_ours() {
        let program = format!(
            "import contextlib
from snakepit._local import _ports
assert _ports._BASES == {:?}
_ports._BASES[:] = [{}]
_ports.reserve_base(1, contextlib.ExitStack())",
            bases(),
            own_range()
        );
        let mut python = Command::new(programs::python());
        let output = python.args(["-c", &program]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("Exhausted: no free ports"), "{error}");
    }
}
