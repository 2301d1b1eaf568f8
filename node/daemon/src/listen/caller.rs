//! Identifies the caller at the other end of a connection, and decides whether to trust it without a token.

use std::net::SocketAddr;
use std::sync::Arc;

use snakepit_client::local_user::{is_known_to_kernel, peer_user};
use snakepit_config::NodeSettings;
use tokio::net::TcpStream;

use super::limit::Slot;

/// The remote end of a connection. Every request carries it as an extension.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub(crate) caller: Caller,
    pub(super) address: Option<SocketAddr>,
    pub(super) slot: Arc<Slot>,
}

impl Remote {
    /// The address from which a request came. Requests that the web port passes on carry only that address.
    pub(crate) fn address_in(extensions: &tonic::Extensions) -> Option<SocketAddr> {
        match extensions.get::<Self>() {
            Some(remote) => remote.address,
            None => extensions.get().copied(),
        }
    }

    /// Protects the connection from eviction until `access_lost`, now that a token has identified its user. Returns
    /// false if that user has too many connections.
    pub(crate) fn protect_connection(
        &self,
        user: &str,
        access_lost: impl Future + Send + 'static,
    ) -> bool {
        self.slot.claim_until(user, access_lost)
    }
}

/// Who the caller is, as far as the connection alone can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Another node, or anyone else who has the node key.
    Node,
    /// The Unix user who runs the node, according to the kernel.
    LocalUser,
    /// An unauthenticated caller whom the node is configured to trust.
    TrustedAnonymous,
    /// A caller who needs a token for anything but health checks.
    Untrusted(Untrusted),
}

impl Caller {
    /// Why the caller isn't trusted without a token. `None` if it is.
    pub(crate) fn untrusted(self) -> Option<Untrusted> {
        match self {
            Self::Untrusted(untrusted) => Some(untrusted),
            Self::Node | Self::LocalUser | Self::TrustedAnonymous => None,
        }
    }
}

/// Why a caller isn't trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Untrusted {
    /// A different Unix user on this machine.
    OtherUser,
    /// The kernel can't identify the Unix user.
    UnknownUser,
    /// The connection is encrypted or local, but doesn't identify the caller.
    Anonymous,
    /// An unencrypted connection from another machine, which anyone on the path can read and alter.
    Plaintext,
}

impl Untrusted {
    /// Whether a token is accepted. It isn't over an unencrypted remote connection, where others could read it.
    pub(crate) fn may_send_token(self) -> bool {
        self != Self::Plaintext
    }

    /// The error message for this caller's requests.
    pub(crate) fn rejection_message(self) -> &'static str {
        match self {
            Self::OtherUser => {
                "this node serves only the user who runs it; hint: run the command as that user, or set node.same_user_only = false, after which a node without node.key serves every user of its machine"
            }
            Self::UnknownUser => {
                "this node serves only the user who runs it, but the kernel cannot identify the caller: it lacks CONFIG_INET_TCP_DIAG, or it is gVisor; hint: use another kernel, or set node.same_user_only = false if nobody else can reach the node"
            }
            Self::Anonymous => {
                "authentication required; hint: use a connection string with a token, or the node key"
            }
            Self::Plaintext => {
                "this node accepts only encrypted connections from other machines; hint: use a connection string; if this is a node, set its node.key to a copy of this node's file"
            }
        }
    }
}

/// What a connection proves about its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionSecurity {
    /// It is encrypted, and the caller has the node key.
    NodeKey,
    /// It is encrypted, but the caller is anonymous.
    Tls,
    /// It isn't encrypted.
    Plaintext,
}

/// Whom a listener trusts without the node key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Anyone who can connect.
    Everyone,
    /// Anyone on this machine.
    Localhost,
    /// The Unix user who runs the node. The kernel reports the user at the other end of a loopback connection, so no
    /// credentials are needed.
    SameUser,
    /// The same, but also over TLS. A node without a key issues no tokens, so such callers have no other way in.
    SameUserWithoutKey,
    Nobody,
}

impl Trust {
    /// The trust level of a listener. The operations port (`is_http`) serves no data, so it trusts all local clients.
    pub(super) fn from_settings(node: &NodeSettings, is_http: bool) -> Self {
        let has_key = !node.key.as_os_str().is_empty();
        if node.same_user_only && !is_http {
            match has_key {
                true => Self::SameUser,
                false => Self::SameUserWithoutKey,
            }
        } else if node.insecure {
            Self::Everyone
        } else if is_http || !has_key {
            Self::Localhost
        } else {
            Self::Nobody
        }
    }

    /// Identifies the caller of a connection.
    pub(super) fn caller(
        self,
        security: ConnectionSecurity,
        stream: &TcpStream,
        peer: SocketAddr,
    ) -> Caller {
        let is_local = peer.ip().to_canonical().is_loopback();
        match (self, security) {
            (_, ConnectionSecurity::NodeKey) => Caller::Node,
            (Self::Everyone, _) => Caller::TrustedAnonymous,
            (Self::Localhost, _) if is_local => Caller::TrustedAnonymous,
            (Self::SameUser, ConnectionSecurity::Plaintext) | (Self::SameUserWithoutKey, _)
                if is_local =>
            {
                local_caller(stream, peer)
            }
            (_, ConnectionSecurity::Plaintext) if !is_local => {
                Caller::Untrusted(Untrusted::Plaintext)
            }
            (_, ConnectionSecurity::Tls | ConnectionSecurity::Plaintext) => {
                Caller::Untrusted(Untrusted::Anonymous)
            }
        }
    }
}

/// Asks the kernel who is behind a loopback connection.
fn local_caller(stream: &TcpStream, peer: SocketAddr) -> Caller {
    let user = stream.local_addr().and_then(|local| peer_user(local, peer));
    match user {
        Ok(Some(user)) if user == rustix::process::geteuid().as_raw() => Caller::LocalUser,
        Ok(user) if user.is_some() || is_known_to_kernel() => {
            tracing::debug!(%peer, ?user, "connection from another user");
            Caller::Untrusted(Untrusted::OtherUser)
        }
        result => {
            tracing::error!(
                ?result,
                "the kernel cannot identify the user behind a connection; rejecting its requests"
            );
            Caller::Untrusted(Untrusted::UnknownUser)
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
        let [anonymous, plain] =
            [Untrusted::Anonymous, Untrusted::Plaintext].map(Caller::Untrusted);
        let (anyone, user) = (Caller::TrustedAnonymous, Caller::LocalUser);
        // In order: local plaintext, remote plaintext, local TLS, remote TLS.
        for (trust, expected) in [
            (Trust::Everyone, [anyone, anyone, anyone, anyone]),
            (Trust::Localhost, [anyone, plain, anyone, anonymous]),
            (Trust::SameUser, [user, plain, anonymous, anonymous]),
            (Trust::SameUserWithoutKey, [user, plain, user, anonymous]),
            (Trust::Nobody, [anonymous, plain, anonymous, anonymous]),
        ] {
            let caller = |security, peer| trust.caller(security, &stream, peer);
            let callers = [
                caller(ConnectionSecurity::Plaintext, local),
                caller(ConnectionSecurity::Plaintext, remote),
                caller(ConnectionSecurity::Tls, local),
                caller(ConnectionSecurity::Tls, remote),
            ];
            assert_eq!(callers, expected, "{trust:?}");
            assert_eq!(caller(ConnectionSecurity::NodeKey, remote), Caller::Node);
        }
    }

    #[test]
    fn a_node_key_disables_trust_in_localhost() {
        let mut node = NodeSettings::default();
        let trust =
            |node: &NodeSettings| [false, true].map(|is_http| Trust::from_settings(node, is_http));
        assert_eq!(trust(&node), [Trust::Localhost; 2]);
        node.key = "node.key".into();
        assert_eq!(trust(&node), [Trust::Nobody, Trust::Localhost]);
        node.insecure = true;
        assert_eq!(trust(&node), [Trust::Everyone; 2]);
        node.same_user_only = true;
        assert_eq!(trust(&node), [Trust::SameUser, Trust::Everyone]);
    }
}
