//! Binds a node's addresses and accepts connections, for gRPC and HTTP alike.
//!
//! `listener` accepts them, `tls` and `certificates` encrypt them, `caller` identifies who is connecting, and `limit`
//! caps their number. `http` and `http2` serve HTTP over them, and `tool_frames` is a lightweight transport for
//! workers.

mod caller;

mod certificates;
mod connection;
mod expiry;
mod http;
mod http2;
mod limit;
mod listener;

#[cfg(test)]
mod tests;
mod tls;
pub(crate) mod tool_frames;
mod unread;
mod write_batching;

use std::time::Duration;

pub(crate) use caller::{Caller, Remote, Untrusted};
pub(crate) use certificates::Certificates;
pub(crate) use http::serve_http;
pub(crate) use listener::{Listener, Listeners};

/// How long running requests get to finish when the node stops.
pub(crate) const REQUESTS_GRACE: Duration = snakepit_pool::STOP_GRACE_DEFAULT;

/// How long an idle HTTP connection stays open. Load balancers usually keep theirs for 60 seconds, and a request fails
/// if the node closes first.
const CONNECTION_IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// An HTTP response is abandoned if the client reads nothing for this long, unless it is a tool's stream.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

snakepit_machine::text_enum! {
    /// What a listener is for. The text is its name in the `[listen]` section and in metrics.
    enum Port as name {
        Client = "client",
        Peer = "peer",
        Http = "http",
        Web = "web",
    }
}
