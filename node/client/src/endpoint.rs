//! Addresses of nodes.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use tonic::codegen::http::Request;

use crate::ClientError;

/// The client address of a node, as host:port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    authority: String,
}

impl Endpoint {
    /// The address as host:port.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Whether the node runs on this machine, as far as its address says so.
    pub(crate) fn is_loopback(&self) -> bool {
        let host = self.authority.rsplit_once(':').map_or("", |(host, _)| host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.authority)
    }
}

impl Endpoint {
    /// Parse host:port. The error is only the reason, because the text may contain a token.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let rest = text.trim();
        if rest.starts_with("https://") {
            return Err("TLS needs a connection string, which begins with snakepit://");
        }
        let rest = rest.strip_prefix("http://").unwrap_or(rest);
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !rest.ends_with(']') => (host, port),
            _ => return Err("it has no port"),
        };
        let bracketed = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() {
            return Err("it has no host");
        }
        if host.contains(':') && !bracketed {
            return Err("an IPv6 address needs brackets, for example [::1]:7001");
        }
        if host.contains(|c: char| c == '/' || c == '@' || c.is_whitespace()) {
            return Err("its host is invalid");
        }
        if !port.parse::<u16>().is_ok_and(|port| port != 0) {
            return Err("its port is not 1 to 65535");
        }
        Ok(Self {
            authority: rest.to_owned(),
        })
    }
}

impl FromStr for Endpoint {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        Self::parse(text).map_err(|reason| invalid(text, reason))
    }
}

/// The id of the member to which the node at an endpoint relays a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelayTo(pub u64);

impl RelayTo {
    /// If the extensions of a request name a member, append `@` and its id to the path.
    pub fn move_to_path<B>(request: &mut Request<B>) {
        if let Some(Self(id)) = request.extensions_mut().remove() {
            let path = format!("{}@{id}", request.uri().path());
            *request.uri_mut() = path.parse().expect("paths may contain @ and digits");
        }
    }
}

fn invalid(text: &str, reason: &str) -> ClientError {
    // The text may be an incomplete connection string.
    let has_token = text.contains('@') || text.contains("sp_");
    let text = match has_token {
        true => "the address".to_owned(),
        false => format!("{text:?}"),
    };
    ClientError::Invalid(format!(
        "{text} is not a valid endpoint: {reason}; hint: use host:port, for example 127.0.0.1:7001"
    ).into())
}

/// Parse a comma-separated list of endpoints. An item that is only a port uses the host of the previous item:
/// `127.0.0.1:7001,7002,7003`.
pub fn parse_endpoints(text: &str) -> Result<Vec<Endpoint>, ClientError> {
    let endpoints = parse_list(text).map_err(|(item, reason)| invalid(item, reason))?;
    if endpoints.is_empty() {
        let message =
            "no endpoint is given; hint: name at least one node, for example 127.0.0.1:7001";
        return Err(ClientError::Invalid(message.into()));
    }
    Ok(endpoints)
}

/// Like [`parse_endpoints`], but the list may be empty. The error is the invalid item, and the reason.
pub(crate) fn parse_list(text: &str) -> Result<Vec<Endpoint>, (&str, &'static str)> {
    let mut endpoints: Vec<Endpoint> = Vec::new();
    let items = text.split(',').map(str::trim);
    for item in items.filter(|item| !item.is_empty()) {
        let previous = endpoints.last();
        let host = previous.and_then(|previous| previous.authority.rsplit_once(':'));
        let endpoint = match (host, item.parse::<u16>()) {
            (Some((host, _)), Ok(port)) => Endpoint::parse(&format!("{host}:{port}")),
            _ => Endpoint::parse(item),
        };
        let endpoint = endpoint.map_err(|reason| (item, reason))?;
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_lists_are_parsed() {
        let parse = |text: &str| {
            parse_endpoints(text)
                .map(|endpoints| {
                    endpoints
                        .iter()
                        .map(ToString::to_string)
                        .collect::<Vec<_>>()
                })
                .map_err(|error| error.to_string())
        };
        assert_eq!(
            parse("127.0.0.1:7001,7002, 7003").unwrap(),
            ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
        );
        assert_eq!(
            parse("http://a:1/,[::1]:2,a:1").unwrap(),
            ["a:1", "[::1]:2"]
        );
        for (text, expected) in [
            ("127.0.0.1:1", true),
            ("[::1]:1", true),
            ("localhost:1", true),
            ("10.0.0.1:1", false),
            ("node-1:1", false),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.is_loopback(), expected, "{text}");
        }
        assert!(parse("").unwrap_err().contains("no endpoint"));
        assert!(parse("7001").unwrap_err().contains("no port"));
        assert!(parse(":7001").unwrap_err().contains("no host"));
        assert!(parse("a:0").unwrap_err().contains("1 to 65535"));
        assert!(parse("::1:7001").unwrap_err().contains("needs brackets"));
        assert!(parse("[::1]").unwrap_err().contains("no port"));
        assert!(parse("https://a:1").unwrap_err().contains("TLS"));
        for text in ["sp_secret@a:1", "a:1,sp_secret", "secret@a"] {
            let error = parse(text).unwrap_err();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
