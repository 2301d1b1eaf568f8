//! Who is at the other end of a connection.

use std::net::SocketAddr;
use std::sync::Arc;

use snakepit_client::local_user::{is_known_to_kernel, peer_user};
use snakepit_config::NodeSettings;
use tokio::net::TcpStream;

use super::limit::Place;

/// The other end of a connection. The extensions of each request contain it.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub(crate) caller: Caller,
    pub(super) place: Arc<Place>,
}

impl Remote {
    /// Do not close the connection to make room for others until `access_end`, because a token has said who the caller
    /// is. Returns false if this user has too many connections.
    pub(crate) fn keep_connection(
        &self,
        user: &str,
        access_end: impl Future + Send + 'static,
    ) -> bool {
        self.place.keep_until(user, access_end)
    }
}

/// Who is at the other end of a connection, as far as the connection itself says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Another node, or somebody else who has the node key.
    Node,
    /// The Unix user who runs the node, according to the kernel.
    LocalUser,
    /// Anybody who can connect, because the node serves all of them.
    Anybody,
    /// Somebody whom the node does not know. Without a token, it answers only their health checks.
    Stranger(Stranger),
}

impl Caller {
    /// Why the caller isn't trusted without a token. `None` if it is.
    pub(crate) fn stranger(self) -> Option<Stranger> {
        match self {
            Self::Stranger(stranger) => Some(stranger),
            Self::Node | Self::LocalUser | Self::Anybody => None,
        }
    }
}

/// Why the node does not know a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stranger {
    /// Another Unix user of this machine.
    OtherUser,
    /// The kernel does not say which Unix user it is.
    UnknownUser,
    /// The connection is encrypted, or comes from this machine, but does not say who the caller is.
    Unnamed,
    /// The connection comes from another machine, and everybody on its way can read and change it.
    PlainText,
}

impl Stranger {
    /// Whether a token may say who the caller is. In plain text from another machine, others could read it.
    pub(crate) fn may_send_token(self) -> bool {
        self != Self::PlainText
    }

    /// Why the node refuses the requests of this caller.
    pub(crate) fn refusal(self) -> &'static str {
        match self {
            Self::OtherUser => {
                "this node serves only the user who runs it; hint: run the command as that user"
            }
            Self::UnknownUser => {
                "this node serves only the user who runs it, but the kernel cannot identify the caller: it lacks CONFIG_INET_TCP_DIAG, or it is gVisor; hint: use another kernel, or set node.same_user_only = false if nobody else can reach the node"
            }
            Self::Unnamed => {
                "authentication required; hint: use a connection string with a token, or the node key"
            }
            Self::PlainText => {
                "this node accepts only encrypted connections from other machines; hint: use a connection string; if this is a node, set its node.key to a copy of this node's file"
            }
        }
    }
}

/// What a connection proves about its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// It is encrypted, and the caller has the node key.
    NodeKey,
    /// It is encrypted.
    Encryption,
    /// It is not encrypted.
    Nothing,
}

/// Whom a listener trusts without the node key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Everybody who can connect.
    Everybody,
    /// Everybody on this machine.
    Machine,
    /// The Unix user who runs the node. The kernel reports the user at the other end of a loopback connection, so no
    /// credentials are needed.
    SameUser,
    /// Nobody.
    Nobody,
}

impl Trust {
    /// Whom a listener of a node with these settings trusts. HTTP serves no data, so its clients on this machine need no
    /// proof.
    pub(super) fn of(node: &NodeSettings, is_http: bool) -> Self {
        if node.same_user_only && !is_http {
            Self::SameUser
        } else if node.insecure {
            Self::Everybody
        } else if is_http || node.key.as_os_str().is_empty() {
            Self::Machine
        } else {
            Self::Nobody
        }
    }

    /// The caller of a connection.
    pub(super) fn caller(self, proof: Proof, stream: &TcpStream, peer: SocketAddr) -> Caller {
        let is_local = peer.ip().to_canonical().is_loopback();
        match (self, proof) {
            (_, Proof::NodeKey) => Caller::Node,
            (Self::Everybody, _) => Caller::Anybody,
            (Self::Machine, _) if is_local => Caller::Anybody,
            (Self::SameUser, Proof::Nothing) if is_local => local_caller(stream, peer),
            (_, Proof::Nothing) if !is_local => Caller::Stranger(Stranger::PlainText),
            (_, Proof::Encryption | Proof::Nothing) => Caller::Stranger(Stranger::Unnamed),
        }
    }
}

/// The caller of a loopback connection, according to the kernel.
fn local_caller(stream: &TcpStream, peer: SocketAddr) -> Caller {
    let user = stream.local_addr().and_then(|local| peer_user(local, peer));
    match user {
        Ok(Some(user)) if user == rustix::process::geteuid().as_raw() => Caller::LocalUser,
        Ok(user) if user.is_some() || is_known_to_kernel() => {
            tracing::debug!(%peer, ?user, "connection from another user");
            Caller::Stranger(Stranger::OtherUser)
        }
        result => {
            tracing::error!(
                ?result,
                "the kernel cannot identify the user behind a connection; rejecting its requests"
            );
            Caller::Stranger(Stranger::UnknownUser)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_caller_follows_from_the_settings_and_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let _client = client.unwrap();
        let (stream, local) = accepted.unwrap();
        let remote = "10.0.0.2:40000".parse().unwrap();
        let [unnamed, plain] = [Stranger::Unnamed, Stranger::PlainText].map(Caller::Stranger);
        let (anybody, user) = (Caller::Anybody, Caller::LocalUser);
        // The callers of plain text from this machine and from another one, and of TLS from both.
        for (trust, expected) in [
            (Trust::Everybody, [anybody, anybody, anybody, anybody]),
            (Trust::Machine, [anybody, plain, anybody, unnamed]),
            (Trust::SameUser, [user, plain, unnamed, unnamed]),
            (Trust::Nobody, [unnamed, plain, unnamed, unnamed]),
        ] {
            let caller = |proof, peer| trust.caller(proof, &stream, peer);
            let callers = [
                caller(Proof::Nothing, local),
                caller(Proof::Nothing, remote),
                caller(Proof::Encryption, local),
                caller(Proof::Encryption, remote),
            ];
            assert_eq!(callers, expected, "{trust:?}");
            assert_eq!(caller(Proof::NodeKey, remote), Caller::Node);
        }
    }

    #[test]
    fn a_node_key_ends_the_trust_in_the_machine() {
        let mut node = NodeSettings::default();
        let trust = |node: &NodeSettings| [false, true].map(|is_http| Trust::of(node, is_http));
        assert_eq!(trust(&node), [Trust::Machine; 2]);
        node.key = "node.key".into();
        assert_eq!(trust(&node), [Trust::Nobody, Trust::Machine]);
        node.insecure = true;
        assert_eq!(trust(&node), [Trust::Everybody; 2]);
        node.same_user_only = true;
        assert_eq!(trust(&node), [Trust::SameUser, Trust::Everybody]);
    }
}
