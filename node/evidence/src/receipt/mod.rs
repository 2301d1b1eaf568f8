//! Receipts: the events of one session, with proofs that anyone can check offline. proto/evidence-format.md
//! describes the format.

mod statement;

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use snakepit_client::{Client, EventQuery, GetCheckpointResponse, StoredEvent};
use snakepit_machine::Event;
use snakepit_proto::hex;
use snakepit_report::file::AtomicFile;
use snakepit_report::{Error, Result, failed};
use snakepit_storage::tree::leaf_hash;

pub use self::statement::Statement;
use crate::checkpoint::Checkpoint;
use crate::checkpoint::read_note;
use crate::event::put_fields;
use crate::export::decode_whole;

/// How a receipt of any format begins.
const MAGIC: &str = r#"{"format":"snakepit-receipt/"#;
/// What every receipt says that it leaves out. Verifiers compare this text.
pub const OMITS: &str =
    "events that sessions share, such as batches of calls, and the settings of pools";
/// Number of proofs that are requested at a time.
const PROOFS_AHEAD: usize = 16;

/// The first line.
#[derive(Serialize)]
struct Header<'a> {
    format: &'a str,
    omits: &'a str,
    statement: &'a str,
    checkpoint: &'a str,
    consistency: Vec<Consistency>,
}

/// The proof that the receipt's tree extends an earlier one.
#[derive(Serialize)]
struct Consistency {
    size: u64,
    root: String,
    proof: Vec<String>,
}

/// Each further line. It lacks the chain hash, which only the events of other sessions could confirm.
struct ProvenEvent {
    event: Event,
    stored: StoredEvent,
    proof: Vec<String>,
}

impl Serialize for ProvenEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        put_fields(&self.event, true, &mut object)?;
        object.serialize_entry("bytes", &STANDARD.encode(&self.stored.event))?;
        object.serialize_entry("proof", &self.proof)?;
        object.end()
    }
}

/// Write the receipt of a session. `earlier` are files with checkpoints that its reader has. Returns the node's statement,
/// and whether it is signed. After an error, the file is unchanged.
pub async fn write(
    client: &Client,
    session: &str,
    earlier: &[PathBuf],
    path: &Path,
) -> Result<(Statement, bool)> {
    check_replaceable(path)?;
    let tree = client.session_checkpoint(session).await?;
    let statement = Statement::from_note(&tree.statement)
        .ok_or_else(|| failed!("the node sent an invalid statement for the receipt"))?;
    let mut header = Header {
        format: statement.format(),
        omits: OMITS,
        statement: &tree.statement,
        checkpoint: &tree.note,
        consistency: Vec::new(),
    };
    for file in earlier {
        header
            .consistency
            .extend(prove_extension(client, &tree, file).await?);
    }
    let mut out = AtomicFile::create(path).map_err(Error::file("write", path))?;
    write_line(&mut out, &header).map_err(Error::file("write", path))?;
    let events = client.read_events(EventQuery::range(0, statement.position).in_session(session));
    let events = events.map(async |stored| prove_event(client, &tree, stored?).await);
    let mut events = events.buffered(PROOFS_AHEAD);
    let mut count = 0;
    while let Some(event) = events.try_next().await? {
        write_line(&mut out, &event).map_err(Error::file("write", path))?;
        count += 1;
    }
    if count != statement.events {
        return Err(log_changed());
    }
    out.finish().map_err(Error::file("write", path))?;
    Ok((statement, !tree.note.is_empty()))
}

/// A receipt may replace an earlier receipt, but no other file.
fn check_replaceable(path: &Path) -> Result {
    let mut start = Vec::new();
    if path.is_file() {
        File::open(path)
            .and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start))
            .map_err(Error::file("read", path))?;
    }
    if start.is_empty() || start == MAGIC.as_bytes() {
        return Ok(());
    }
    let error = Error::usage(format!("{} is not a receipt", path.display()));
    Err(error.hint("use a different file, or remove this one"))
}

fn write_line(out: &mut AtomicFile, line: &impl Serialize) -> std::io::Result<()> {
    out.write_all(&serde_json::to_vec(line)?)?;
    out.write_all(b"\n")
}

async fn prove_event(
    client: &Client,
    tree: &GetCheckpointResponse,
    stored: StoredEvent,
) -> Result<ProvenEvent> {
    let response = client.prove_inclusion(stored.position, tree.size).await?;
    if response.root != tree.root || response.leaf[..] != leaf_hash(&stored.event) {
        return Err(log_changed());
    }
    Ok(ProvenEvent {
        event: decode_whole(&stored)?,
        stored,
        proof: response.proof.iter().map(|hash| hex(hash)).collect(),
    })
}

/// Prove that the tree extends the checkpoint in a file. That of the empty log needs no proof.
async fn prove_extension(
    client: &Client,
    tree: &GetCheckpointResponse,
    file: &Path,
) -> Result<Option<Consistency>> {
    let earlier = Checkpoint::unverified(&read_note(file)?);
    let Checkpoint { size, root, .. } =
        earlier.map_err(|error| failed!("{}: {error}", file.display()))?;
    if size == 0 {
        return Ok(None);
    }
    if size <= tree.size {
        let response = client.prove_consistency(size, tree.size).await?;
        if response.old_root[..] == root {
            return Ok(Some(Consistency {
                size,
                root: hex(&root),
                proof: response.proof.iter().map(|hash| hex(hash)).collect(),
            }));
        }
    }
    Err(failed!("the log does not have the {size} events of {}", file.display()).hint(
        "if this is the cluster's checkpoint, look for a restore with `snakepit log replay --event ClusterRestored`",
    ))
}

fn log_changed() -> Error {
    failed!("the events do not match the checkpoint with which the receipt began")
        .hint("if the cluster was just restored, try again; otherwise run `snakepit log verify`")
}
