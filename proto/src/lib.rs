//! The protobuf schemas of requests and events, with conversions to the types of the state machine.

/// Generated code, in modules that match the protobuf packages.
#[allow(missing_docs, clippy::all, rust_2018_idioms, unreachable_pub)]
mod snakepit {
    pub mod bridge {
        include!(concat!(env!("OUT_DIR"), "/snakepit.bridge.rs"));
    }
    pub mod peer {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/snakepit.peer.v1.rs"));
        }
    }
    pub mod worker {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/snakepit.worker.v1.rs"));
        }
    }
    pub mod cluster {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/snakepit.cluster.v1.rs"));
        }
    }
    pub mod session {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/snakepit.session.v1.rs"));
        }
    }
}

/// Between clients and nodes. Compatible with Snakepit.
pub use snakepit::bridge;
/// For operators and auditors.
pub use snakepit::cluster::v1 as cluster;
/// Between nodes.
pub use snakepit::peer::v1 as peer;
/// Calls on sessions that the bridge protocol lacks.
pub use snakepit::session::v1 as session;
/// Between nodes and workers.
pub use snakepit::worker::v1 as worker;

/// The stored form of events.
pub use snakepit_machine::stored;

pub mod capacity;
#[cfg(feature = "grpc")]
pub mod codec;
pub mod events;
pub mod files;
pub mod headers;
pub mod lineage;
#[cfg(feature = "grpc")]
mod missing;
pub mod pool_defaults;
pub mod text;
pub mod times;
pub mod tools;
#[cfg(feature = "grpc")]
pub mod transport;
pub mod values;
pub mod versions;

/// All schemas, for gRPC reflection: an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Bytes as hexadecimal digits in lower case.
pub fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let mut text = String::with_capacity(bytes.len() * 2);
    text.extend(digits.map(|digit| char::from(DIGITS[usize::from(digit)])));
    text
}

/// The id of a rollout begins with this if it is a rollback, which need not wait for the jobs of earlier releases.
pub const ROLLBACK_PREFIX: &str = "rollback-";

/// The variable in a pool's `env` with the default for `PYTHONHASHSEED`, which gives sets the same order in all workers.
pub const HASH_SEED_VARIABLE: &str = "_SNAKEPIT_HASH_SEED";

/// The id of the release with this digest, which is also the `code` of its workers.
pub fn release_id(digest: &[u8]) -> String {
    hex(&digest[..digest.len().min(snakepit_machine::RELEASE_ID_BYTES)])
}

/// A call of a tool outside the caller's pool is an ordinary call.
impl From<bridge::ExecuteElixirToolRequest> for bridge::ExecuteToolRequest {
    fn from(request: bridge::ExecuteElixirToolRequest) -> Self {
        Self {
            session_id: request.session_id,
            tool_name: request.tool_name,
            parameters: request.parameters,
            metadata: request.metadata,
            ..Self::default()
        }
    }
}

impl bridge::ToolError {
    /// Whether the worker has rejected the arguments, so that the tool did not start.
    pub fn rejects_arguments(&self) -> bool {
        (self.details.get("stage")).is_some_and(|stage| stage == "arguments")
    }

    /// What to do about the exception; empty if it is not known. Also reads errors of earlier releases, which have the
    /// hint in the field of the kind. The schema explains this.
    pub fn advice(&self) -> &str {
        const KINDS: [&str; 4] = [
            "shape_mismatch",
            "dtype_mismatch",
            "device_mismatch",
            "out_of_memory",
        ];
        if self.hint.is_empty() && !KINDS.contains(&&*self.kind) {
            &self.kind
        } else {
            &self.hint
        }
    }
}

#[cfg(test)]
mod tests {
    use super::bridge::ToolError;

    #[test]
    fn hints_of_earlier_releases_are_found() {
        let advice = |kind: &str, hint: &str| {
            let error = ToolError {
                kind: kind.into(),
                hint: hint.into(),
                ..ToolError::default()
            };
            error.advice().to_owned()
        };
        assert_eq!(advice("use less", ""), "use less");
        assert_eq!(advice("use less", "use less"), "use less");
        assert_eq!(advice("out_of_memory", ""), "");
        assert_eq!(advice("out_of_memory", "use less"), "use less");
    }
}
