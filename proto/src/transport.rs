//! Connections: their encryption, whether a failed request may have taken effect, and requests in as few frames as
//! possible.

mod authorities;
mod connect;
mod failures;
mod node_key;
mod node_tls;
mod public_key;
mod root_certificate;
#[cfg(test)]
mod tests;
mod tls;
mod whole;

use std::error::Error;

use tonic::Status;

pub use authorities::authorities_config;
use connect::HandshakeError;
pub use connect::{Security, connect};
pub use failures::last_failure;
pub use node_key::NodeKeys;
pub use public_key::{InvalidPublicKey, PublicKey};
pub use tls::provider;
pub use whole::WholeRequests;

/// Whether a failed request definitely did not start: there was no connection, it closed before the request was sent,
/// or the other side did not process the request. After any other connection error, the request may have taken effect.
pub fn never_begun(status: &Status) -> bool {
    causes(status).any(|cause| {
        cause.is::<tonic::ConnectError>()
            || cause
                .downcast_ref::<hyper::Error>()
                .is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref::<h2::Error>().is_some_and(was_refused)
    })
}

/// Whether the other side has refused the stream of a request. A node does so only before the request begins. But proxies
/// also do it if their connection to a node breaks later, so clients cannot rely on [`never_begun`] in this case.
pub fn is_refused_stream(status: &Status) -> bool {
    let mut causes = causes(status).filter_map(|cause| cause.downcast_ref::<h2::Error>());
    causes.any(|error| error.is_reset() && was_refused(error))
}

/// Whether a request failed because the client does not trust the node: it has another key or certificate than the client
/// expects. Another attempt at the same node would fail too.
pub fn is_untrusted(status: &Status) -> bool {
    let mut causes = causes(status).filter_map(|cause| cause.downcast_ref::<HandshakeError>());
    causes.any(|error| error.is_untrusted)
}

/// A side that shuts a connection down names the last request that it processes. Later requests fail with this error
/// (RFC 9113, section 6.8), and h2 uses it for no others. To refuse a single request, the side resets its stream
/// (section 8.7).
fn was_refused(error: &h2::Error) -> bool {
    let reason = error.reason();
    error.is_remote()
        && ((error.is_go_away() && reason == Some(h2::Reason::NO_ERROR))
            || (error.is_reset() && reason == Some(h2::Reason::REFUSED_STREAM)))
}

/// The errors that caused a status, the direct cause first. Empty if the other side sent it.
pub fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}
