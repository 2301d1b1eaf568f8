//! Checkpoints and proofs from the event log's Merkle tree. Checkpoints are signed if the node has the signing key.

use std::io;

use snakepit_evidence::checkpoint::{Checkpoint, origin};
use snakepit_evidence::receipt::Statement;
use snakepit_evidence::removal;
use snakepit_machine::{ID_BYTES_MAX, Rejection};
use snakepit_proto::cluster::*;
use snakepit_storage::StateStore;
use snakepit_storage::tree::{Hash, leaf_hash};

use crate::failure::{Failure, check_length};
use crate::services::{Reply, Scope};
use crate::telemetry::access::Kind;

pub(crate) async fn checkpoint(
    scope: Scope,
    request: GetCheckpointRequest,
) -> Reply<GetCheckpointResponse> {
    let read_head =
        |state: &StateStore, size| Ok((state.log_head(size)?, state.removals()?.to_vec()));
    let (_, (head, removals)) = read(&scope, request.size, read_head).await?;
    // Backups and exports begin here, and those of earlier releases would pass for an untouched log.
    if let Some(remark) = removal::remark(&removals).filter(|_| !request.knows_removals) {
        return Err(Failure::Invalid(format!(
            "{remark}, and this client cannot record that in a backup or an export; hint: use Snakepit 0.10.0 or later, or \
             set knows_removals in the request"
        )));
    }
    let replica = &scope.node.replica;
    let checkpoint = Checkpoint {
        origin: origin(&replica.settings.node.cluster_id),
        size: head.size,
        root: head.root,
    };
    let key = replica.signing_key.as_ref();
    let statement = match request.session_id.is_empty() {
        true => String::new(),
        false => statement(&scope, checkpoint.clone(), request.session_id)
            .await?
            .to_note(key),
    };
    let response = GetCheckpointResponse {
        note: key.map(|key| checkpoint.sign(key)).unwrap_or_default(),
        key: key.map(|key| key.verifying().to_text()).unwrap_or_default(),
        origin: checkpoint.origin,
        size: head.size,
        root: head.root.to_vec().into(),
        peaks: hashes_to_bytes(head.peaks),
        chain_hash: head.chain_hash.to_vec().into(),
        statement,
        removals,
    };
    Ok((0, response))
}

async fn statement(
    scope: &Scope,
    tree: Checkpoint,
    session_id: String,
) -> Result<Statement, Failure> {
    check_length("session_id", &session_id, ID_BYTES_MAX)?;
    scope
        .context
        .record_access(Kind::Export, &session_id, "a receipt");
    let read = scope.node.replica.read_blocking(move |state| {
        if let Some(statement) = Statement::of(state, &tree, &session_id)? {
            return Ok(statement);
        }
        let mut rejection = Rejection::no_session(&session_id);
        if let Some(message) = removal::of_missing_session(state.removals()?, &session_id) {
            rejection.message = message;
        }
        Err(rejection.into())
    });
    read.await
}

pub(crate) async fn inclusion(
    scope: Scope,
    request: ProveInclusionRequest,
) -> Reply<ProveInclusionResponse> {
    let position = request.position;
    read(&scope, request.size, move |state, size| {
        let proof = state.inclusion_proof(position, size)?;
        Ok(ProveInclusionResponse {
            size,
            leaf: leaf_hash(&state.event(position)?.bytes).to_vec().into(),
            proof: hashes_to_bytes(proof),
            root: state.tree_root(size)?.to_vec().into(),
        })
    })
    .await
}

pub(crate) async fn consistency(
    scope: Scope,
    request: ProveConsistencyRequest,
) -> Reply<ProveConsistencyResponse> {
    let old_size = request.old_size;
    read(&scope, request.new_size, move |state, new_size| {
        Ok(ProveConsistencyResponse {
            new_size,
            proof: hashes_to_bytes(state.consistency_proof(old_size, new_size)?),
            old_root: state.tree_root(old_size)?.to_vec().into(),
            new_root: state.tree_root(new_size)?.to_vec().into(),
        })
    })
    .await
}

/// Reads from the tree over the first `size` events, or over all events if `size` is 0. Fails if the log is shorter.
async fn read<T: Send + 'static>(
    scope: &Scope,
    size: u64,
    read: impl FnOnce(&StateStore, u64) -> io::Result<T> + Send + 'static,
) -> Reply<T> {
    let replica = &scope.node.replica;
    if size == 0 || size > replica.state.head().position {
        replica.wait_for_latest(&scope.context).await;
    }
    let result = replica.read_blocking(move |state| {
        let size = match size {
            0 => state.head().position,
            size => size,
        };
        Ok(read(state, size)?)
    });
    match result.await {
        Ok(result) => Ok((0, result)),
        Err(Failure::Storage(error)) if error.kind() == io::ErrorKind::InvalidInput => {
            Err(Failure::Invalid(format!(
                "{error}; hint: request sizes and positions that exist in the log"
            )))
        }
        Err(failure) => Err(failure),
    }
}

fn hashes_to_bytes(hashes: Vec<Hash>) -> Vec<bytes::Bytes> {
    hashes.iter().map(|hash| hash.to_vec().into()).collect()
}
