//! Finds the commands that are too large whatever the rows are, so that they need not be written to the log.
//!
//! This only selects. The node then lets [`step`](crate::step) decide such a command on its own rows, so the caller gets
//! the outcome that the log would have given: the first answer to a retry, a conflict, or the limit.

use std::collections::BTreeMap;

use super::call::check_size;
use super::checks::{Work, check_constraints_size, check_metadata};
use super::imported::Imported;
use super::{Body, ChangeAction, Commit, CommittedCall, SubmitJob};
use crate::{
    ACCESS_BYTES_MAX, HASH_BYTES, ID_BYTES_MAX, JOB_NAME_BYTES_MAX, JOBS_AWAITED_MAX,
    JOBS_STOPPED_MAX, Limits, RELEASE_PART_BYTES, Rejection, SEEN_MAX, USER_ROLES_MAX,
    USER_SESSIONS_MAX, Value, WORKER_ID_BYTES_MAX,
};

impl Body {
    /// Whether its fields, and all its changes together, are within their limits.
    pub fn fits(&self, limits: &Limits) -> bool {
        let mut size = Size {
            limits,
            work: Work::new(limits),
            fits: self.session_id().len() <= ID_BYTES_MAX,
        };
        size.body(self);
        size.fits
    }
}

struct Size<'a> {
    limits: &'a Limits,
    work: Work,
    fits: bool,
}

impl Size<'_> {
    fn body(&mut self, body: &Body) -> &mut Self {
        let limits = self.limits;
        match body {
            Body::CreateSession(it) => self.names([&it.subject]).metadata(&it.metadata),
            Body::ImportSession(it) => self
                .names([&it.imported_from, &it.subject])
                .metadata(&it.metadata)
                .imported(it.imported()),
            Body::ImportPart(it) => self.imported(it.imported()),
            Body::RegisterVariable(it) => self
                .names([&it.name])
                .value(Ok(&it.value))
                .metadata(&it.metadata)
                .documents(&it.constraints_json, &it.access_json),
            Body::SetVariables(it) => {
                for update in &it.updates {
                    self.names([&update.identifier]).set(update.value.as_ref());
                }
                self.metadata(&it.metadata)
                    .at_most(it.updates.len(), limits.batch_variables_max)
            }
            Body::Commit(it) => self.commit(it, &[]),
            Body::CommitJobs(it) => self.commit(&it.commit, &it.submit),
            Body::WaitJob(it) => self.commit(&it.end.commit, &it.end.submit),
            Body::SuspendWorkflow(it) => self.commit(&it.end.commit, &it.end.submit),
            Body::AppendJournal(it) => self
                .call(it.entries_bytes())
                .commit(&it.changes.commit, &it.changes.submit),
            Body::AnswerJob(it) => self.names([&it.name]).call(it.value.len()),
            // A resubmit repeats what the log already has.
            Body::CutJournal(it) => self.names([&it.name]).call(it.state.len()),
            Body::UnblockJob(it) => self.names([&it.name]),
            Body::RollbackVariable(it) => self.value(Ok(&it.value)).metadata(&it.metadata),
            Body::SetAccess(it) => self.names([&it.identifier]).documents("", &it.access_json),
            Body::StartOptimization(it) => self
                .names([&it.identifier, &it.optimizer_id])
                .metadata(&it.config),
            Body::PutProgram(it) => self
                .names([&it.program_id])
                .value(Ok(&it.value))
                .metadata(&it.metadata),
            Body::RegisterTools(it) => {
                for (name, spec) in &it.tools {
                    self.names([name])
                        .at_most(spec.len(), limits.value_bytes_max);
                }
                self.require(it.worker_id.len() <= WORKER_ID_BYTES_MAX)
                    .at_most(it.tools.len(), limits.tools_per_session_max)
            }
            Body::StartCall(it) => self.names([&it.tool, &it.pool]).call(it.arguments.len()),
            Body::EndCall(it) => self.call(it.result.len()),
            Body::PutChunks(it) => self.call(it.chunks.iter().map(Vec::len).sum()),
            Body::PutStep(it) => self.names([&it.step]).call(it.result.len()),
            Body::PutSignalStep(it) => self
                .names([&it.step.step, &it.variable, &it.by])
                .call(it.step.result.len()),
            Body::CancelWithChildren(it) => self
                .names(it.cancel.jobs.iter().map(|job| &job.name))
                .require(it.cancel.jobs.len() <= JOBS_STOPPED_MAX)
                .require(it.children.len() <= super::CHILDREN_STOPPED_MAX),
            Body::PutPool(it) => self
                .names([&it.name])
                .at_most(it.definition_json.len(), limits.pool_bytes_max),
            Body::StageRelease(it) => self
                .names([&it.pool, &it.rollout, &it.git_commit])
                .require(it.digest.len() == HASH_BYTES)
                .at_most(it.definition_json.len(), limits.pool_bytes_max),
            Body::PutReleasePart(it) => self
                .names([&it.pool, &it.rollout])
                .at_most(it.data.len(), RELEASE_PART_BYTES),
            Body::EndRollout(it) => self.names([&it.pool, &it.rollout]),
            Body::PutUser(it) => self
                .names(it.roles.iter().chain(&it.sessions).chain([&it.name]))
                .require(it.roles.len() <= USER_ROLES_MAX)
                .require(it.sessions.len() <= USER_SESSIONS_MAX),
            Body::StopJobs(it) => self
                .names(it.jobs.iter().map(|job| &job.name))
                .require(it.jobs.len() <= JOBS_STOPPED_MAX),
            Body::DeleteVariable(it) => self.names([&it.identifier]),
            Body::AddDependency(it) => self.names([&it.from, &it.to, &it.kind]),
            Body::RemoveDependency(it) => self.names([&it.from, &it.to]),
            Body::StopOptimization(it) => self.names([&it.identifier, &it.optimization_id]),
            Body::DeleteProgram(it) => self.names([&it.program_id]),
            Body::PutSubject(it) => self.names([&it.name]),
            Body::EraseSubject(it) => self.names([&it.name]),
            Body::RemovePool(it) => self.names([&it.name]),
            Body::RemoveUser(it) => self.names([&it.name]),
            // Apart from the session, their texts come from nodes or operators.
            Body::DeleteSession(_)
            | Body::TouchSession(_)
            | Body::ExpireSession(_)
            | Body::SetTtl(_)
            | Body::BindWorker(_)
            | Body::UnbindWorker(_)
            | Body::HoldCallKey(_)
            | Body::ExpireProgram(_)
            | Body::RecordCalls(_)
            | Body::ArchiveEvents(_)
            | Body::EndOutage(_)
            | Body::ChangeNodes(_)
            | Body::RestoreCluster(_)
            | Body::LogBackup(_)
            | Body::LogWorkerControl(_)
            | Body::StartJob(_)
            | Body::StartPacedJob(_)
            | Body::StartNewJob(_)
            | Body::StartSafeRun(_)
            | Body::WakeJob(_)
            | Body::ReleaseJob(_)
            | Body::PauseJobs(_) => self,
        }
    }

    fn commit(&mut self, commit: &Commit, jobs: &[SubmitJob]) -> &mut Self {
        let limits = self.limits;
        for seen in &commit.seen {
            self.names([&seen.name, &seen.id]).change(0);
        }
        for change in &commit.changes {
            self.names([&change.name]);
            match &change.action {
                ChangeAction::Set { value, .. } => self.set(value.as_ref()),
                ChangeAction::List(list) | ChangeAction::TrimmedList { list, .. } => {
                    let Ok(items) = &list.items else { continue };
                    self.require(items.sizes().all(|bytes| bytes <= limits.value_bytes_max))
                        .change(items.bytes())
                }
                _ => self.change(0),
            };
        }
        for job in jobs {
            self.names([&job.tool, &job.pool])
                .call(job.arguments.len())
                .metadata(&job.metadata)
                .change(job.size_bytes() as u64)
                .require(job.when_ended.len() <= JOBS_AWAITED_MAX);
            for name in &job.when_ended {
                self.require(name.len() <= JOB_NAME_BYTES_MAX).change(0);
            }
        }
        if let Some(CommittedCall::End(end)) = &commit.call {
            self.call(end.result.len());
        }
        let count = commit.to_make().count() + jobs.len();
        self.require(commit.seen.len() <= SEEN_MAX)
            .at_most(count, limits.batch_variables_max)
    }

    fn imported(&mut self, imported: Imported<'_>) -> &mut Self {
        for (name, variable) in imported.variables {
            self.names(variable.depends_on.keys().chain([name]))
                .metadata(&variable.metadata)
                .documents(&variable.constraints_json, &variable.access_json);
        }
        for (id, program) in imported.programs {
            self.names([id])
                .value(Ok(&program.value))
                .metadata(&program.metadata);
        }
        self.require(imported.check_work(self.limits).is_ok())
    }

    fn require(&mut self, fits: bool) -> &mut Self {
        self.fits &= fits;
        self
    }

    fn at_most(&mut self, number: usize, max: u64) -> &mut Self {
        self.require(number as u64 <= max)
    }

    fn names<'a>(&mut self, names: impl IntoIterator<Item = &'a String>) -> &mut Self {
        self.require(names.into_iter().all(|name| name.len() <= ID_BYTES_MAX))
    }

    fn metadata(&mut self, metadata: &BTreeMap<String, String>) -> &mut Self {
        self.require(check_metadata(metadata, self.limits).is_ok())
    }

    fn documents(&mut self, constraints: &str, access: &str) -> &mut Self {
        self.require(check_constraints_size(constraints, self.limits).is_ok())
            .require(access.len() <= ACCESS_BYTES_MAX)
    }

    fn call(&mut self, bytes: usize) -> &mut Self {
        self.require(check_size("", bytes as u64, self.limits).is_ok())
    }

    /// [`prepare`](crate::prepare) replaces a value that is too large by its rejection.
    fn value(&mut self, value: Result<&Value, &Rejection>) -> &mut Self {
        self.require(match value {
            Ok(value) => value.size_bytes() <= self.limits.value_bytes_max,
            Err(rejection) => !rejection.is_value_too_large(),
        })
    }

    fn set(&mut self, value: Result<&Value, &Rejection>) -> &mut Self {
        self.value(value).change(value.map_or(0, Value::size_bytes))
    }

    fn change(&mut self, bytes: u64) -> &mut Self {
        self.fits = self.fits && self.work.change(bytes).is_ok();
        self
    }
}
