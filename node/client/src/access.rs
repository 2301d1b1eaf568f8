//! How a client and the nodes prove to each other who they are.

use std::path::Path;
use std::sync::Arc;

use snakepit_proto::headers;
use snakepit_proto::transport::{NodeKeys, PublicKey, Security, authorities_config};
use tokio::sync::watch;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

use crate::ClientError;

/// A token ends with `_` and this many random characters.
const SECRET_CHARS: usize = 43;

/// How a client connects to nodes. By default, it uses plain text. [`ConnectionString`](crate::ConnectionString) creates
/// the access of a user.
#[derive(Clone, Debug, Default)]
pub struct Access {
    security: Security,
    /// The value of the header `authorization`. Only connections with TLS have one.
    authorization: Option<MetadataValue<Ascii>>,
}

impl From<Security> for Access {
    /// Access without a token.
    fn from(security: Security) -> Self {
        Self {
            security,
            authorization: None,
        }
    }
}

impl Access {
    /// The access of a node, which may do everything.
    pub fn node(keys: NodeKeys) -> Self {
        Security::Node(watch::channel(Arc::new(keys)).1).into()
    }

    /// Access to nodes that have this key.
    pub(crate) fn key(key: PublicKey) -> Self {
        Security::Tls(key.client_config(), key.server_name()).into()
    }

    /// Access to hosts with a certificate of an authority: of those in a file, or of those that this machine trusts.
    pub(crate) fn authorities(file: Option<&Path>) -> Result<Self, ClientError> {
        let config = authorities_config(file);
        let config = config.map_err(|error| ClientError::Invalid(error.to_string().into()))?;
        Ok(Security::TlsToHost(config).into())
    }

    /// The same access for the user of a token. Plain text has no user, because everybody could read the token.
    #[must_use]
    pub(crate) fn with_token(self, token: &str) -> Self {
        let value = MetadataValue::try_from(format!("Bearer {token}"));
        let mut value: Option<MetadataValue<Ascii>> = value.ok();
        if let Some(value) = &mut value {
            value.set_sensitive(true);
        }
        let authorization = value.filter(|_| !matches!(self.security, Security::Plain));
        Self {
            authorization,
            ..self
        }
    }

    /// Whether requests have a token.
    pub fn has_token(&self) -> bool {
        self.authorization.is_some()
    }

    /// The user that the token names. Only a node can tell whether the token is valid.
    pub fn user(&self) -> Option<&str> {
        let header = self.authorization.as_ref()?.to_str().ok()?;
        let rest = header.strip_prefix("Bearer sp_")?;
        rest.get(..rest.len().checked_sub(SECRET_CHARS)?)?
            .strip_suffix('_')
    }

    /// Add the token to the headers of a request.
    pub fn authorize(&self, metadata: &mut MetadataMap) {
        if let Some(value) = &self.authorization {
            metadata.insert(headers::AUTHORIZATION, value.clone());
        }
    }

    /// How connections are protected.
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// Whether the client may connect to addresses that nodes name. With a certificate of a public authority, any host
    /// could get the token.
    pub(crate) fn trusts_other_addresses(&self) -> bool {
        !matches!(self.security, Security::TlsToHost(_))
    }
}
