//! Reads a finished job from the event log if its row was deleted while an open job still depends on it.

use snakepit_machine::{JobRow, JobRows as _, Payload};
use snakepit_storage::{StateStore, StateView};

use super::past::job_after;
use crate::failure::Failure;
use crate::replica::repeats::find_back;
use crate::replica::versions::event_at;

/// The last row of a job that is no longer stored. `None` unless an open job names it in `when_ended`.
pub(super) fn needed_job(
    state: &StateStore,
    rows: &StateView<'_>,
    session_id: &str,
    name: &str,
) -> Result<Option<JobRow>, Failure> {
    // Rows are deleted only at the start of an epoch, from the third one on.
    let epochs = rows.session_jobs(session_id)?.ended;
    if epochs.epoch < 2 {
        return Ok(None);
    }
    for open in rows.open_jobs(Some(session_id), None)? {
        let open = open?;
        // A submit can only name jobs that are stored.
        if open.submitted_ms <= epochs.began_ms
            && let Payload::JobSubmitted(job) = event_at(state, open.submitted)?.payload
            && job.when_ended.iter().any(|needed| needed == name)
        {
            let from = state.position_after(open.submitted, epochs.began_ms)?;
            let end = find_back(
                state,
                session_id,
                from,
                |event| matches!(&event.payload, Payload::JobEnded(end) if end.name == name),
            )?;
            return Ok(end.map_or(Ok(None), |end| job_after(state, &end))?);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::evolve::ENDED_JOBS_KEPT_MS;
    use snakepit_machine::{
        Body, Command, Commit, CommitJobs, CreateSession, DIGEST_BYTES, JobState, Limits, Origin,
        Proposal, StopJobs, StoppedJob, SubmitJob, VERSIONS,
    };
    use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _};

    use super::*;

    fn submit(name: &str, when_ended: &[&str]) -> Body {
        let job = SubmitJob {
            name: name.into(),
            tool: "tool".into(),
            key: name.into(),
            digest: vec![0; DIGEST_BYTES],
            when_ended: when_ended.iter().map(|name| (*name).into()).collect(),
            ..SubmitJob::default()
        };
        Body::CommitJobs(CommitJobs {
            commit: Commit {
                session_id: "s".into(),
                ..Commit::default()
            },
            submit: vec![job],
            end: None,
        })
    }

    fn cancel(name: &str) -> Body {
        Body::StopJobs(StopJobs {
            session_id: "s".into(),
            jobs: vec![StoppedJob {
                name: name.into(),
                ..StoppedJob::default()
            }],
            ..StopJobs::default()
        })
    }

    #[test]
    fn a_finished_job_stays_readable_while_an_open_one_depends_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let mut index = 0;
        let mut apply = |weeks: u64, bodies: Vec<Body>| {
            let commands = bodies.into_iter().map(|body| Command {
                origin: Origin::default(),
                body,
            });
            let payload = EntryPayload::Proposal(Proposal {
                time_ms: 1_000 + weeks * (ENDED_JOBS_KEPT_MS + 1),
                version: *VERSIONS.end(),
                limits: Limits::default(),
                commands: commands.collect(),
            });
            index += 1;
            let id = EntryId { term: 1, index };
            state.apply(vec![ApplyEntry { id, payload }]).unwrap();
        };
        let session = Body::CreateSession(CreateSession {
            session_id: "s".into(),
            metadata: Default::default(),
            ttl_ms: 3_600_000,
            config: Default::default(),
            subject: String::new(),
        });
        apply(0, vec![session]);
        apply(
            0,
            ["before", "after", "late", "other"]
                .map(|name| submit(name, &[]))
                .into(),
        );
        apply(
            0,
            vec![
                cancel("before"),
                submit("sum", &["before", "after", "late"]),
            ],
        );
        apply(0, vec![cancel("after"), cancel("other")]);
        for (weeks, name) in [(1, "a"), (2, "b")] {
            apply(weeks, vec![submit(name, &[]), cancel(name)]);
        }
        let read = |name| {
            state.with_view(|rows| {
                assert!(rows.job("s", name).unwrap().is_none(), "{name} is stored");
                needed_job(&state, rows, "s", name)
                    .unwrap()
                    .map(|job| job.state())
            })
        };
        let ended = Some(JobState::Cancelled);
        assert_eq!(["before", "after", "other"].map(read), [ended, ended, None]);
        apply(2, vec![cancel("sum")]);
        assert_eq!(read("before"), None);
    }
}
