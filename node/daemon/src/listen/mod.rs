//! Binds the addresses of a node, accepts connections, limits their number, and finds out who is at the other end.
//! gRPC and HTTP get the same kind of connection.

mod caller;
mod certificate_end;
mod certificates;
mod connection;
mod http;
mod http2;
mod limit;
mod listener;
mod stop;
#[cfg(test)]
mod tests;
mod tls;
pub(crate) mod tool_frames;
mod unread;

use std::time::Duration;

pub(crate) use caller::{Caller, Remote, Stranger};
pub(crate) use certificates::Certificates;
pub(crate) use http::serve_http;
pub(crate) use listener::{Listener, Listeners};
pub(crate) use stop::{REQUESTS_GRACE, with_grace_period};

/// An HTTP connection without requests is closed after this time. Load balancers usually keep theirs for 60 s, and a request
/// fails if the node closes first.
const IDLE_MAX: Duration = Duration::from_secs(75);
/// An HTTP response is abandoned if its client takes none of it for this time, unless it is the stream of a tool.
const STALL_MAX: Duration = Duration::from_secs(30);

snakepit_machine::text_enum! {
    /// What a listener is for. The text is the name in the section `[listen]` and in metrics.
    enum Port as name {
        Client = "client",
        Peer = "peer",
        Http = "http",
        Web = "web",
    }
}
