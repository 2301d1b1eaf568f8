//! Generates code from the schemas. It does not need `protoc`.

use std::path::PathBuf;

use prost::Message as _;

const FILES: &[&str] = &[
    "snakepit_bridge.proto",
    "snakepit/events/v1/events.proto",
    "snakepit/peer/v1/peer.proto",
    "snakepit/worker/v1/worker.proto",
    "snakepit/cluster/v1/cluster.proto",
    "snakepit/session/v1/session.proto",
];

const SERDE: &str = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";

fn main() {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, ["."])
        .unwrap_or_else(|error| panic!("the schemas do not compile: {error:?}"));
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())
        .expect("OUT_DIR can be written");
    let services = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .build_client(services)
        .build_server(services)
        // Callers create the channels. The generated code for them would also clash with the method `Connect`.
        .build_transport(false)
        .codec_path("crate::codec::Codec")
        // The state machine uses the types of events itself.
        .extern_path(".snakepit.events.v1", "::snakepit_machine::stored")
        // Clients get a copy of this message, so that they don't need the schema of events.
        .extern_path(".snakepit.cluster.v1.Removal", "::snakepit_machine::Removal")
        .btree_map(".")
        .bytes(".")
        // Only the last chunk of a stream has it.
        .boxed(".snakepit.bridge.ToolChunk.result")
        // Every response has room for an error, and few errors have this.
        .boxed(".snakepit.bridge.ToolError.wait")
        .boxed(".snakepit.bridge.ToolError.suspension")
        // The channel of each open stream has room for 32 updates, and most of them have no job.
        .boxed(".snakepit.session.v1.JobUpdate.end")
        .boxed(".snakepit.session.v1.WatchUpdate.job")
        .boxed(".snakepit.bridge.VariableUpdate.draft")
        // Session exports contain these messages as JSON.
        .type_attribute("bridge.SessionConfig", SERDE)
        .type_attribute("bridge.Dependency", SERDE)
        .compile_fds(descriptors)
        .expect("the schemas generate code");
}
