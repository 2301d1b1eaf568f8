//! Prepares commands for proposal: validates their values against this node's rows, and encrypts those of sealed
//! sessions. Expensive checks run on a bounded number of blocking threads.

use snakepit_machine::prepare::{Prepared, Time, prepare};
use snakepit_machine::{Body, Command, DecideError, Value};
use snakepit_raft::ReadError;

use super::is_sealed;
use crate::failure::Failure;
use crate::replica::Replica;
use crate::request::RequestContext;

/// A command is only copied for a retry if its values total at most this many bytes.
const COPY_BYTES_MAX: u64 = 64 << 10;

impl Replica {
    /// Validates a command, and encrypts its values if its session is sealed.
    pub(crate) async fn prepare_command(
        &self,
        context: &RequestContext,
        mut command: Command,
    ) -> Result<Command, Failure> {
        let session_id = command.body.session_id();
        if matches!(command.body, Body::RollbackVariable(_)) && is_sealed(session_id) {
            command.body = Box::pin(self.decrypt_rollback(context, command.body)).await?;
        }
        let limits = self.settings.limits.machine_limits();
        let rows = self.state.cached_rows();
        let prepared = match prepare(&rows, &limits, &mut command, Time::Short) {
            Err(DecideError::Rows(_)) if rows.missed() => Prepared::Not,
            prepared => prepared?,
        };
        drop(rows);
        if prepared != Prepared::Fully {
            command = Box::pin(self.prepare_on_thread(context, command, prepared)).await?;
        }
        command.body = self.seal_command(context, command.body).await?;
        Ok(command)
    }

    /// Validates a command on a blocking thread. If one of its variables is missing locally, waits for a barrier and
    /// tries again.
    async fn prepare_on_thread(
        &self,
        context: &RequestContext,
        mut command: Command,
        mut prepared: Prepared,
    ) -> Result<Command, Failure> {
        let limits = self.settings.limits.machine_limits();
        let mut passed_barrier = false;
        loop {
            if prepared == Prepared::WithoutAVariable {
                if passed_barrier {
                    return Ok(command);
                }
                self.barrier(context).await?;
                passed_barrier = true;
            }
            let permit = self.validation_permits.clone().acquire_owned();
            let permit = tokio::time::timeout_at(context.deadline, permit).await;
            let permit = permit.map_err(|_| Failure::Read(ReadError::Deadline))?;
            let check = self.read_blocking(move |state| {
                // Hold the permit until validation finishes, even if the request is cancelled first.
                let _permit = permit;
                let prepared = prepare(&state.rows(), &limits, &mut command, Time::Any);
                Ok((prepared, command))
            });
            let result = tokio::time::timeout_at(context.deadline, check).await;
            let (outcome, checked_command) =
                result.map_err(|_| Failure::Read(ReadError::Deadline))??;
            (prepared, command) = (outcome?, checked_command);
            if prepared == Prepared::Fully {
                return Ok(command);
            }
        }
    }
}

impl From<DecideError> for Failure {
    fn from(error: DecideError) -> Self {
        match error {
            DecideError::Rejected(rejection) => rejection.into(),
            DecideError::Rows(error) => error.into(),
        }
    }
}

/// Copies a command that may need to be proposed again, either because its variables' rules changed or because another
/// principal used its request id. Returns `None` for other commands, and for large ones.
pub(crate) fn copy_for_retry(command: &Command, has_client_request_id: bool) -> Option<Command> {
    let bytes = match &command.body {
        Body::SetVariables(body) => {
            let values = body.updates.iter().map(|update| update.value.as_ref());
            values.map(|value| value.map_or(0, Value::size_bytes)).sum()
        }
        Body::RollbackVariable(body) => body.value.size_bytes(),
        // Always copy commits, however large: if two callers create the same variable concurrently, the second commit
        // must be retried rather than fail.
        Body::Commit(_) => 0,
        Body::CommitJobs(body) if !body.commit.changes.is_empty() => 0,
        Body::AppendJournal(body) if !body.changes.commit.changes.is_empty() => 0,
        Body::WaitJob(body) if !body.end.commit.changes.is_empty() => 0,
        body if has_client_request_id => body.size_bytes() as u64,
        _ => return None,
    };
    (bytes <= COPY_BYTES_MAX).then(|| command.clone())
}
