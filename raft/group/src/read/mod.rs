//! What a node checks before it answers a read from its own rows: which entry the read needs (`reads`), and whether the
//! node has applied it (`applied`). `lease` and `voted_term` let the leader answer without asking other nodes.

pub(crate) mod applied;
pub(crate) mod lease;
pub(crate) mod reads;
pub(crate) mod voted_term;
