//! How a worker proves that the node has started it.

use snakepit_proto::worker::Hello;

/// The id of a worker, and the secret with which it connects.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) worker_id: String,
    pub(crate) token: String,
}

impl Credentials {
    pub(crate) fn new(pool: &str, node: u64, place: usize) -> Self {
        let (suffix, one, other) = rand::random::<(u32, u128, u128)>();
        Self {
            worker_id: format!("{pool}-{node}.{place}-{suffix:08x}"),
            token: format!("{one:032x}{other:032x}"),
        }
    }

    pub(crate) fn matches(&self, hello: &Hello) -> bool {
        // The time to compare two hashes does not depend on their values.
        blake3::hash(self.token.as_bytes()) == blake3::hash(hello.token.as_bytes())
    }
}
