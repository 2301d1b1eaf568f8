//! `snakepit log checkpoint`, `prove` and `keygen`: signed heads of the log's Merkle tree, and proofs about it. Each
//! proof is verified before it is printed.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_proto::hex;
use snakepit_report::file;
use snakepit_storage::tree::{self, Hash, ProofError};

use crate::input::files;
use crate::output::print;
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Checkpoint {
    /// Tree size in events; 0 for the whole log
    #[arg(long, default_value_t = 0, value_name = "N")]
    size: u64,
    /// Output file [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true, args = ["position", "old"])]
pub(crate) struct Prove {
    /// Prove that the log contains the event at this position
    #[arg(conflicts_with = "old", value_name = "POSITION")]
    position: Option<u64>,
    /// Prove that the first SIZE events are unchanged since the log had that size
    #[arg(long, value_name = "SIZE")]
    old: Option<u64>,
    /// Tree size in events; 0 for the whole log
    #[arg(long, default_value_t = 0, value_name = "SIZE")]
    size: u64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Keygen {
    /// Output file for the secret key
    file: PathBuf,
    /// Key name to use in signatures, for example snakepit/CLUSTER
    #[arg(long, default_value = "snakepit")]
    name: String,
}

pub(super) async fn checkpoint(context: &Context, args: &Checkpoint) -> Result {
    let checkpoint = context.client()?.checkpoint(args.size).await?;
    let (origin, size, key) = (&checkpoint.origin, checkpoint.size, &checkpoint.key);
    let text = if checkpoint.note.is_empty() {
        note!("the checkpoint is not signed: the node has no key; hint: set audit.signing_key");
        format!("{origin}\n{size}\n{}\n", STANDARD.encode(&checkpoint.root))
    } else {
        checkpoint.note.clone()
    };
    let json = json!({
        "origin": origin,
        "size": size,
        "root": hex(&checkpoint.root),
        "chain_hash": hex(&checkpoint.chain_hash),
        "key": key,
        "note": checkpoint.note,
        "file": args.out,
    });
    let Some(path) = args.out.as_ref().filter(|path| !files::is_standard(path)) else {
        return match context.is_json() {
            true => context.json(&json),
            false => print(&text),
        };
    };
    file::write(path, text.as_bytes())?;
    let sentence = format!(
        "the checkpoint of {size} events was written to {}; verify it with the public key",
        path.display()
    );
    context.done_in_lines([sentence.as_str(), key], &json)
}

pub(super) async fn prove(context: &Context, args: &Prove) -> Result {
    let client = context.client()?;
    let (sentence, mut json, proof) = if let Some(old) = args.old {
        let response = client.prove_consistency(old, args.size).await?;
        let (size, proof) = (response.new_size, hashes(&response.proof)?);
        let (old_root, root) = (hash(&response.old_root)?, hash(&response.new_root)?);
        tree::verify_consistency(old, &old_root, size, &root, &proof).map_err(invalid_proof)?;
        let (old_root, root) = (hex(&old_root), hex(&root));
        let sentence = format!(
            "the tree of {size} events, root {root}, extends the tree of {old} events, root {old_root}"
        );
        let json = json!({ "old_size": old, "old_root": old_root, "size": size, "root": root });
        (sentence, json, proof)
    } else {
        let position = args.position.unwrap_or(0);
        let response = client.prove_inclusion(position, args.size).await?;
        let (size, proof) = (response.size, hashes(&response.proof)?);
        let (leaf, root) = (hash(&response.leaf)?, hash(&response.root)?);
        let index = position.saturating_sub(1);
        tree::verify_inclusion(index, &leaf, size, &proof, &root).map_err(invalid_proof)?;
        let (leaf, root) = (hex(&leaf), hex(&root));
        let sentence =
            format!("event {position}, leaf {leaf}, is in the tree of {size} events, root {root}");
        let json = json!({ "position": position, "leaf": leaf, "size": size, "root": root });
        (sentence, json, proof)
    };
    let proof: Vec<_> = proof.iter().map(|hash| hex(hash)).collect();
    json["proof"] = json!(proof);
    let lines = [format!("{sentence}; proof:")].into_iter().chain(proof);
    context.done_in_lines(lines, &json)
}

fn invalid_proof(error: ProofError) -> Error {
    failed!("the proof from the node is invalid: {error}")
        .hint("the node is damaged or malicious; run `snakepit log verify`")
}

fn hash(bytes: &[u8]) -> Result<Hash> {
    let hash = bytes.try_into();
    hash.map_err(|_| failed!("the proof from the node has a hash of the wrong length"))
}

fn hashes(list: &[bytes::Bytes]) -> Result<Vec<Hash>> {
    list.iter().map(|bytes| hash(bytes)).collect()
}

pub(super) fn keygen(context: &Context, args: &Keygen) -> Result {
    let (path, name) = (&args.file, &args.name);
    let key = SigningKey::generate(name)
        .map_err(|error| Error::usage(format!("{name}: {error}; hint: use a different --name")))?;
    key.save(path).map_err(|error| {
        Error::failed(error).hint("an existing file is never replaced; choose a different file")
    })?;
    let public = key.verifying().to_text();
    let sentence = format!(
        "the secret key was written to {}; verify its signatures with the public key",
        path.display()
    );
    context.done_in_lines(
        [&sentence, &public],
        &json!({ "file": path, "key": public }),
    )
}
