//! The request id of a write with an `Idempotency-Key`. It also names the content of the write. Otherwise, another write
//! with the same key would get the answer of the first one.

use snakepit_machine::{Rejection, RowsExt as _};
use snakepit_proto::hex;

use crate::failure::{Failure, invalid_data};
use crate::replica::is_sealed;
use crate::services::Scope;

/// These methods have no values, and their session exists only before or only after them.
const WITHOUT_VALUES: [&str; 2] = ["InitializeSession", "CleanupSession"];

/// `prefix` stands for the key and its sender, and `content` is a digest. Fails if the session remembers this prefix only
/// with other contents.
pub(super) async fn with_content(
    scope: &Scope,
    session_id: &str,
    prefix: &str,
    content: &str,
) -> Result<String, Failure> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    replica.barrier(context).await?;
    let mut id = format!("{prefix}:{content}");
    if is_sealed(session_id) && !WITHOUT_VALUES.contains(&context.name) {
        // The log keeps the id for ever. With a plain digest, anybody could try out values.
        context.check_session(session_id)?;
        let key = replica.sealer().session_key(context, session_id).await?;
        let key = key.ok_or_else(|| Rejection::no_session(session_id))?;
        id = format!("{prefix}:{:.32}", hex(&key.digest(id.as_bytes())));
    }
    let session_id = match session_id {
        "" => scope.node.jobs.enter_jobs(context, "").await?,
        id => id.to_owned(),
    };
    let prefix = prefix.to_owned();
    let read = replica.read_blocking(move |state| {
        state.with_view(|state| {
            let session = state.session(&session_id).map_err(invalid_data)?;
            session.map_or(Ok(Vec::new()), |session| {
                state.answered_ids(&session, &prefix)
            })
        })
    });
    let known = read.await?;
    if known.is_empty() || known.iter().any(|known| known.starts_with(&id)) {
        return Ok(id);
    }
    Err(Failure::Invalid(
        "this Idempotency-Key was already used for a different request, which took effect; hint: retry requests \
         unchanged, and use a new key for each new request".into(),
    ))
}
