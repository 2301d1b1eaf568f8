//! Why a data directory cannot be used, and what to do about it.

use std::io;

use super::{CLUSTER_ID_BYTES_MAX, FIRST_FORMAT_VERSION, FORMAT_VERSION, REMOVED};
use crate::error::version_hint;

/// Reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// It belongs to a different cluster.
    #[error(
        "{dir} belongs to cluster {actual}, this node is configured for {configured}; \
         hint: point the node at its own data directory, or correct cluster_id"
    )]
    OtherCluster {
        /// The directory.
        dir: String,
        /// The cluster that it belongs to.
        actual: String,
        /// The configured cluster.
        configured: String,
    },
    /// It belongs to a different node.
    #[error(
        "{dir} belongs to node {actual}, this node is configured as {configured}; \
         hint: point the node at its own data directory, or correct node_id"
    )]
    OtherNode {
        /// The directory.
        dir: String,
        /// The node that it belongs to.
        actual: u64,
        /// The configured node.
        configured: u64,
    },
    /// This build does not support its layout.
    #[error(
        "{dir} has format version {version}, but this build supports {FORMAT_VERSION}; {}",
        layout_hint(*.version)
    )]
    UnknownFormat {
        /// The directory.
        dir: String,
        /// Its layout version.
        version: u32,
    },
    /// It contains data, but its identity cannot be read.
    #[error(
        "{dir} contains data but no readable identity.json: {reason}; hint: restore that file from a copy; if \
         there is none and the other nodes are healthy, keep this directory, and replace the node with `snakepit \
         cluster replace`; otherwise restore a backup, or see \"A node has lost other files\" in the manual"
    )]
    Unreadable {
        /// The directory.
        dir: String,
        /// What is wrong.
        reason: String,
    },
    /// It was retired.
    #[error(
        "{dir} must not be used any more: {reason}; \
         hint: start a node with an empty data directory, and run `snakepit cluster replace {node}`; \
         if the reason is wrong, run `snakepit cluster reinstate {dir}`"
    )]
    Retired {
        /// The directory.
        dir: String,
        /// The node that it belongs to.
        node: u64,
        /// Why it is retired.
        reason: String,
    },
    /// Its node was removed.
    #[error(
        "{dir} must not be used any more: {REMOVED}; \
         hint: to use this machine again, start a node with an empty data directory, and run `snakepit cluster add`"
    )]
    Removed {
        /// The directory.
        dir: String,
    },
    /// A restored cluster has taken the place of its cluster.
    #[error(
        "{dir} must not be used any more: {reason}; \
         hint: move this directory away, start the node again, and add it to the restored cluster; \
         if the restore was a mistake, stop the restored cluster, and run `snakepit cluster reinstate {dir}`"
    )]
    Replaced {
        /// The directory.
        dir: String,
        /// Where the restored cluster answers.
        reason: String,
    },
    /// It has commits that the cluster has lost.
    #[error(
        "{dir} cannot rejoin its cluster, because {reason}; hint: keep this directory, which may have their only copy, \
         and choose one history: to keep these writes and drop what the other nodes have accepted since, stop all nodes \
         and restore from this directory alone, with `snakepit restore {dir} --config FILE` or `snakepit cluster up --from {dir} --dir \
         NEW`; to give them up, run `snakepit cluster replace {node}`"
    )]
    Diverged {
        /// The directory.
        dir: String,
        /// The node that it belongs to.
        node: u64,
        /// The conflict.
        reason: String,
    },
    /// This user may not use it.
    #[error(
        "{dir} belongs to another user: {source}; hint: make the node's user its owner, for example with \
         `chown -R snakepit: {dir}`"
    )]
    NotOwn {
        /// The directory.
        dir: String,
        /// What was refused.
        source: io::Error,
    },
    /// It is new, and the configured cluster id is not valid.
    #[error(
        "cluster id {0:?} is not valid; hint: set cluster_id to 1 to {CLUSTER_ID_BYTES_MAX} bytes without control characters"
    )]
    NoClusterId(String),
    /// A restore needs an empty directory.
    #[error(
        "{dir} is not empty; hint: restore into a new directory, and keep this one until the cluster works"
    )]
    NotEmpty {
        /// The directory.
        dir: String,
    },
    /// A restore has begun, and is not complete.
    #[error("a restore into {dir} was not completed; hint: run the same command again")]
    Unfinished {
        /// The directory.
        dir: String,
    },
    /// Another process uses it.
    #[error(
        "{dir} is in use by another process; hint: stop that node first, or connect to it instead of opening its directory"
    )]
    InUse {
        /// The directory.
        dir: String,
    },
    /// A file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<IdentityError> for io::Error {
    fn from(error: IdentityError) -> Self {
        let kind = match &error {
            IdentityError::Io(source) | IdentityError::NotOwn { source, .. } => source.kind(),
            IdentityError::UnknownFormat { .. } => io::ErrorKind::Unsupported,
            IdentityError::Unreadable { .. } => io::ErrorKind::InvalidData,
            IdentityError::InUse { .. } => io::ErrorKind::ResourceBusy,
            _ => io::ErrorKind::InvalidInput,
        };
        Self::new(kind, error)
    }
}

/// What to do with a directory that has another layout.
fn layout_hint(version: u32) -> &'static str {
    if version == FIRST_FORMAT_VERSION {
        "hint: nothing is lost; run the release that wrote it, or convert a copy with `snakepit cluster up --from`, or \
         with `snakepit restore` if the node has its own settings file"
    } else {
        version_hint(version, FORMAT_VERSION)
    }
}
