//! Unix users: who runs this process, and who is at the other end of a loopback connection.
//!
//! Each socket has an owner. Any process may query it with `NETLINK_SOCK_DIAG`, which takes some ten microseconds.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::LazyLock;

use rustix::net::netlink::{SOCK_DIAG, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Sizes in bytes, and numbers, from `linux/netlink.h`, `linux/sock_diag.h` and `linux/inet_diag.h`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = HEADER_BYTES + 56;
const RESPONSE_BYTES: usize = HEADER_BYTES + 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;

/// The name of the user who runs this process, from `/etc/passwd` or else `USER`. If it is empty or has
/// characters other than visible ASCII, the result is `uid-` followed by the user id.
pub fn name() -> String {
    let uid = rustix::process::geteuid().as_raw();
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
    });
    name.or_else(|| std::env::var("USER").ok())
        .filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()))
        .unwrap_or_else(|| format!("uid-{uid}"))
}

/// The user who owns the socket at `peer`, which is connected to the socket at `local`. `None` if an address is not
/// loopback, or if the owner is uncertain.
///
/// # Errors
///
/// The kernel cannot be queried.
pub fn peer_user(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<u32>> {
    let (local, peer) = (canonical(local), canonical(peer));
    if !local.ip().is_loopback() || !peer.ip().is_loopback() {
        return Ok(None);
    }
    let user = socket_owner(peer, local)?;
    // The peer may have closed the connection, and another process may have reused its port. Then our socket is no
    // longer established.
    let is_ours_open = socket_owner(local, peer)?.is_some();
    Ok(user.filter(|_| is_ours_open))
}

/// Whether the kernel knows the users of connections at all. It needs `CONFIG_INET_TCP_DIAG`. Without it, the kernel
/// answers as if there were no connection.
pub fn is_known_to_kernel() -> bool {
    static IS_KNOWN: LazyLock<bool> =
        LazyLock::new(|| matches!(user_of_own_connection(), Ok(Some(_))));
    *IS_KNOWN
}

/// The user of a connection of this process to itself; `None` if the kernel does not say who it is.
///
/// # Errors
///
/// The connection cannot be opened, or the kernel cannot be queried.
pub fn user_of_own_connection() -> io::Result<Option<u32>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let _client = TcpStream::connect(listener.local_addr()?)?;
    let (server, peer) = listener.accept()?;
    peer_user(server.local_addr()?, peer)
}

/// A socket for both families shows IPv4 addresses in the form of IPv6.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// The owner of the socket at `local` that is connected to `remote`.
fn socket_owner(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(SOCK_DIAG),
    )?;
    let kernel = SocketAddrNetlink::new(0, 0);
    let request = encode_request(local, remote);
    rustix::net::sendto(&socket, &request, SendFlags::empty(), &kernel)?;
    let mut response = [0; 512];
    let (bytes, _) = rustix::net::recv(&socket, &mut response, RecvFlags::empty())?;
    Ok(parse_response(&response[..bytes]))
}

fn encode_request(local: SocketAddr, remote: SocketAddr) -> [u8; REQUEST_BYTES] {
    let mut request = [0; REQUEST_BYTES];
    let mut put = |offset: usize, bytes: &[u8]| {
        request[offset..offset + bytes.len()].copy_from_slice(bytes);
    };
    put(0, &(REQUEST_BYTES as u32).to_ne_bytes());
    put(4, &SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    put(6, &NLM_F_REQUEST.to_ne_bytes());
    let family = if local.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    put(HEADER_BYTES, &[family.as_raw() as u8, IPPROTO_TCP]);
    // Sockets in any state.
    put(HEADER_BYTES + 4, &u32::MAX.to_ne_bytes());
    put(HEADER_BYTES + 8, &local.port().to_be_bytes());
    put(HEADER_BYTES + 10, &remote.port().to_be_bytes());
    for (offset, address) in [(HEADER_BYTES + 12, local), (HEADER_BYTES + 28, remote)] {
        match address.ip() {
            IpAddr::V4(ip) => put(offset, &ip.octets()),
            IpAddr::V6(ip) => put(offset, &ip.octets()),
        }
    }
    // No interface and no cookie: any socket with these addresses.
    put(HEADER_BYTES + 48, &[0xff; 8]);
    request
}

/// The owner of an established socket. If its process was killed, the kernel reports user 0 and no inode.
fn parse_response(response: &[u8]) -> Option<u32> {
    if response.len() < RESPONSE_BYTES || response[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return None;
    }
    let number = |offset: usize| {
        let bytes = response[HEADER_BYTES + offset..][..4].try_into();
        bytes.map(u32::from_ne_bytes).unwrap_or_default()
    };
    let (state, user, inode) = (response[HEADER_BYTES + 1], number(64), number(68));
    (state == TCP_ESTABLISHED && inode != 0).then_some(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(address: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(address).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    fn client_user(server: &TcpStream) -> Option<u32> {
        peer_user(server.local_addr().unwrap(), server.peer_addr().unwrap()).unwrap()
    }

    #[test]
    fn the_kernel_reports_the_user() {
        let own = rustix::process::geteuid().as_raw();
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let (client, server) = connect(address);
            assert_eq!(client_user(&server), Some(own), "{address}");
            drop(client);
            assert_eq!(client_user(&server), None, "the client has disconnected");
        }
        assert!(is_known_to_kernel());
    }

    #[test]
    fn addresses_without_a_connection_have_no_user() {
        let (client, server) = connect("127.0.0.1:0");
        let mut other = server.peer_addr().unwrap();
        other.set_port(client.local_addr().unwrap().port() ^ 1);
        assert_eq!(
            peer_user(server.local_addr().unwrap(), other).unwrap(),
            None
        );
        let not_loopback = "10.0.0.1:7001".parse().unwrap();
        assert_eq!(
            peer_user(not_loopback, server.peer_addr().unwrap()).unwrap(),
            None
        );
    }

    #[test]
    fn invalid_responses_have_no_user() {
        let mut response = [0; RESPONSE_BYTES];
        for length in 0..RESPONSE_BYTES {
            assert_eq!(parse_response(&response[..length]), None);
        }
        // An error of the kernel.
        response[4] = 2;
        assert_eq!(parse_response(&response), None);
    }
}
