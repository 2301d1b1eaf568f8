//! Settings of a client.

use std::time::Duration;

use crate::Access;

snakepit_machine::text_enum! {
    /// The consistency of reads. The text is the value of `x-snakepit-consistency`.
    #[derive(Default)]
    pub enum Consistency as name {
        /// A read sees all writes that were acknowledged before it began.
        #[default]
        Linearizable = "linearizable",
        /// The same, if the clocks of the nodes run at nearly the same speed.
        Lease = "lease",
        /// A read may miss writes that the node has not applied yet.
        Stale = "stale",
    }
}

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// How to connect to nodes.
    pub access: Access,
    /// Name of the caller, which nodes do not verify. Empty for none.
    pub principal: String,
    /// Timeout of a call, including all retries.
    pub timeout: Duration,
    /// Timeout of one attempt of a call that may be retried. After that, the client tries a different node. An attempt
    /// goes on while its response arrives, and later attempts of a large request get more time.
    pub attempt_timeout: Duration,
    /// Consistency of reads.
    pub consistency: Consistency,
    /// Ask a node for the addresses of the others, and use them if no other node responds.
    pub finds_nodes: bool,
    /// Fail early if no cluster runs on this machine. The function returns whether one is being started, so that waiting
    /// helps. `None` always retries until the timeout.
    pub is_starting: Option<fn() -> bool>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            access: Access::default(),
            principal: String::new(),
            timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(4),
            consistency: Consistency::Linearizable,
            finds_nodes: false,
            is_starting: None,
        }
    }
}
