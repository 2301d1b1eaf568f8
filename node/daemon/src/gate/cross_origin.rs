//! Detects requests from cross-origin web pages. A browser runs as the same Unix user as the node, so any page would
//! otherwise get that user's permissions.
//!
//! A page's owner can also make its host name resolve to this machine (DNS rebinding). The browser then treats the node
//! as same-origin, but the `Host` header still has the page's host name.

use std::net::IpAddr;

use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, header};

/// Whether a host is `localhost` or an IP address. DNS rebinding can't use either.
pub(crate) fn is_localhost_or_ip(host: &str) -> bool {
    let name = host_name(host).unwrap_or_default();
    let address = name.trim_start_matches('[').trim_end_matches(']');
    name == "localhost" || address.parse::<IpAddr>().is_ok()
}

/// Strips a host's port and lowercases its name.
fn host_name(host: &str) -> Option<String> {
    Some(host.parse::<Authority>().ok()?.host().to_ascii_lowercase())
}

fn header_text<'a>(request: &'a Parts, header: &str) -> Option<&'a str> {
    Some(request.headers.get(header)?.to_str().unwrap_or("?"))
}

/// Whether the browser's headers show that the request comes from a cross-origin page.
pub(super) fn is_cross_origin(request: &Parts) -> bool {
    let header_text = |header| header_text(request, header);
    // Links to the node are harmless: the page can't read the response, and a GET changes nothing.
    let is_link =
        request.method == Method::GET && header_text("sec-fetch-dest") == Some("document");
    match (
        header_text("sec-fetch-site"),
        header_text(header::ORIGIN.as_str()),
    ) {
        (Some(site), _) if !matches!(site, "same-origin" | "none") => !is_link,
        (_, Some(origin)) => origin
            .split_once("://")
            .is_none_or(|(_, origin)| Some(origin) != header_text("host")),
        (_, None) => false,
    }
}

/// Returns the reason to reject a request that may be cross-origin, if any. `own_address` is the node's advertised
/// address.
pub(super) fn rejection_reason(request: &Parts, own_address: &str) -> Option<&'static str> {
    let host = header_text(request, "host");
    let is_own = |host| host_name(host).is_some_and(|name| Some(name) == host_name(own_address));
    if host.is_some_and(|host| !is_localhost_or_ip(host) && !is_own(host)) {
        return Some(
            "without a token, this address accepts only requests for localhost, IP addresses and the name in advertise.web; hint: use one of them in the URL, or send a token",
        );
    }
    is_cross_origin(request).then_some(
        "cross-origin request rejected; hint: web pages on another origin cannot use a node; a reverse proxy must forward the Host header, in nginx with `proxy_set_header Host $http_host;`",
    )
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    #[test]
    fn only_localhost_and_addresses_are_local() {
        for local in [
            "localhost",
            "LocalHost:7201",
            "127.0.0.1:7201",
            "[::1]:7201",
            "10.0.0.1",
        ] {
            assert!(is_localhost_or_ip(local), "{local}");
        }
        for other in [
            "evil.example",
            "evil.example:7201",
            "localhost.evil.example",
            "127.0.0.1.nip.io",
            "",
            ":",
        ] {
            assert!(!is_localhost_or_ip(other), "{other}");
        }
    }

    #[test]
    fn cross_origin_pages_can_only_link_to_a_node() {
        #[rustfmt::skip]
        let requests = [
            ("POST", "host=localhost:1", true),
            ("POST", "host=Node.Example:1", true),
            ("POST", "host=evil.example:1", false),
            ("POST", "host=localhost:1 origin=http://localhost:1 sec-fetch-site=same-origin", true),
            ("POST", "host=localhost:1 origin=http://localhost:2", false),
            ("POST", "host=localhost:1 origin=null", false),
            ("POST", "host=localhost:1 sec-fetch-site=same-site sec-fetch-dest=document", false),
            ("GET", "host=localhost:1 sec-fetch-site=cross-site sec-fetch-dest=document", true),
            ("GET", "host=localhost:1 sec-fetch-site=cross-site sec-fetch-dest=iframe", false),
            ("GET", "host=localhost:1 sec-fetch-site=same-site sec-fetch-dest=empty", false),
            ("GET", "host=evil.example sec-fetch-site=none sec-fetch-dest=document", false),
        ];
        for (method, headers, is_allowed) in requests {
            let mut request = Request::builder().method(method);
            for (name, value) in headers.split(' ').filter_map(|pair| pair.split_once('=')) {
                request = request.header(name, value);
            }
            let (request, ()) = request.body(()).unwrap().into_parts();
            let rejection_reason = rejection_reason(&request, "node.example:7301");
            assert_eq!(rejection_reason.is_none(), is_allowed, "{method} {headers}");
        }
    }
}
