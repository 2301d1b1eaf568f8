//! The three steps of a rollout: stage a release, upload its bundle, and make it current or drop it.

use serde::{Deserialize, Serialize};

use super::checks::{check_id, check_length};
use super::put_pool::check_count;
use super::{CommandBody, Context, DecideError, Decision, PutPool};
use crate::{
    Answer, HASH_BYTES, ID_BYTES_MAX, Payload, RELEASE_BYTES_MAX, RELEASE_PART_BYTES, Reason,
    Rejection, RejectionKind, Release, RolloutOutcome, Rows, RowsError, RowsExt as _, stored,
};

/// Make a release the candidate of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRelease {
    /// The pool, which need not exist.
    pub pool: String,
    /// Unique id of the rollout: 1 to 256 bytes.
    pub rollout: String,
    /// SHA-256 of the bundle.
    pub digest: Vec<u8>,
    /// Size of the bundle, in bytes.
    pub size: u64,
    /// The pool's settings, checked by the node that received the request.
    pub definition_json: String,
    /// The deployer's Git commit; empty if none.
    pub git_commit: String,
    /// Whether the deployer has uncommitted changes.
    pub git_dirty: bool,
}

impl CommandBody for StageRelease {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.definition_json.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("the rollout", &self.rollout)?;
        check_length("the Git commit", &self.git_commit, ID_BYTES_MAX)?;
        if self.digest.len() != HASH_BYTES {
            return Err(Rejection::invalid("the digest is not a SHA-256 hash").into());
        }
        if !(1..=RELEASE_BYTES_MAX).contains(&self.size) {
            return Err(Rejection::invalid(format!(
                "the release has {} bytes, but must have 1 to {RELEASE_BYTES_MAX}; hint: keep models and data out of it",
                self.size
            ))
            .because(Reason::TooLarge)
            .into());
        }
        let releases = rows.releases()?;
        if candidate(rows, &self.pool)?.is_some() {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!(
                    "another deploy of {0} is in progress; hint: wait for it, or cancel it with `snakepit release \
                     rollback --pool {0}`",
                    self.pool
                ),
            )
            .into());
        }
        put_pool(rows, context, &self.pool, &self.definition_json)?;
        if !releases.pools.contains_key(&self.pool) {
            check_count(releases.pools.len() as u64, context.limits)?;
        }
        Ok(done(vec![Payload::ReleaseStaged(stored::ReleaseStaged {
            pool: self.pool.clone(),
            rollout: self.rollout.clone(),
            digest: self.digest.clone(),
            size: self.size,
            definition_json: self.definition_json.clone(),
            git_commit: self.git_commit.clone(),
            git_dirty: self.git_dirty,
        })]))
    }
}

/// Add the next part of a candidate's bundle. The answer says whether the rollout is still in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutReleasePart {
    /// The candidate's pool.
    pub pool: String,
    /// Id of its rollout.
    pub rollout: String,
    /// Where the part begins in the bundle. A part that is already stored changes nothing.
    pub offset: u64,
    /// [`RELEASE_PART_BYTES`], or the rest of the bundle.
    #[serde(with = "crate::byte_string")]
    pub data: Vec<u8>,
}

impl CommandBody for PutReleasePart {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.data.len()
    }

    fn decide(&self, rows: &dyn Rows, _context: Context<'_>) -> Result<Decision, DecideError> {
        let release = candidate(rows, &self.pool)?;
        let Some(release) = release.filter(|it| it.rollout == self.rollout) else {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        };
        let offset = release.uploaded();
        if self.offset < offset {
            return Ok(done(Vec::new()));
        }
        let length = RELEASE_PART_BYTES.min(release.size - offset);
        if (self.offset, self.data.len() as u64) != (offset, length) || length == 0 {
            return Err(Rejection::invalid(format!(
                "the next part must have {length} bytes at offset {offset}; hint: send the parts in order"
            ))
            .into());
        }
        let part = stored::ReleasePartPut {
            pool: self.pool.clone(),
            offset,
            data: self.data.clone(),
            previous: release.parts.last().copied().unwrap_or(0),
        };
        Ok(done(vec![Payload::ReleasePartPut(part)]))
    }
}

/// Make a candidate the current release, or drop it. The answer says whether the rollout was still in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRollout {
    /// The candidate's pool.
    pub pool: String,
    /// Id of its rollout.
    pub rollout: String,
    /// The wanted outcome. If the pool cannot be written, the rollout fails instead.
    pub outcome: RolloutOutcome,
    /// Why the candidate is dropped.
    pub reason: String,
}

impl CommandBody for EndRollout {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let release = candidate(rows, &self.pool)?;
        let Some(release) = release.filter(|it| it.rollout == self.rollout) else {
            return Ok(Decision::unchanged(Answer::Done { existed: false }));
        };
        let (mut outcome, mut reason) = (self.outcome, self.reason.clone());
        let mut events = Vec::new();
        if outcome == RolloutOutcome::Deployed {
            if !release.is_complete() {
                return Err(Rejection::invalid("the bundle is incomplete").into());
            }
            match put_pool(rows, context, &self.pool, &release.definition_json) {
                Ok(put) => events = put.events,
                Err(DecideError::Rejected(rejection)) => {
                    (outcome, reason) = (RolloutOutcome::Failed, rejection.message);
                }
                Err(error) => return Err(error),
            }
        }
        events.push(ended(rows, &self.pool, &release, outcome, reason)?);
        Ok(done(events))
    }
}

/// The event that cancels the rollout of a pool which is being removed, if it has one.
pub(super) fn cancel_for_removal(
    rows: &dyn Rows,
    pool: &str,
) -> Result<Option<Payload>, RowsError> {
    let cancel = |release| {
        let reason = "the pool was removed".to_owned();
        ended(rows, pool, &release, RolloutOutcome::Cancelled, reason)
    };
    candidate(rows, pool)?.map(cancel).transpose()
}

fn candidate(rows: &dyn Rows, pool: &str) -> Result<Option<Release>, RowsError> {
    let releases = rows.releases()?;
    Ok(releases.pools.get(pool).and_then(|it| it.candidate.clone()))
}

/// Decide the change of the pool. A rollout never overwrites a pool that no rollout has created.
fn put_pool(
    rows: &dyn Rows,
    context: Context<'_>,
    name: &str,
    definition_json: &str,
) -> Result<Decision, DecideError> {
    let releases = rows.releases()?;
    let is_deployed = (releases.pools.get(name)).is_some_and(|it| it.current.is_some());
    if !is_deployed && rows.pool(name)?.is_some() {
        return Err(Rejection::already_exists(format!(
            "pool {name} exists, and was not deployed; hint: rename the project, or remove the pool with `snakepit pool \
             rm {name}`; if `snakepit dev` runs it, deploy to another cluster"
        ))
        .into());
    }
    let put = PutPool {
        name: name.to_owned(),
        definition_json: definition_json.to_owned(),
        expected_version: 0,
        create_only: false,
    };
    put.decide(rows, context)
}

fn ended(
    rows: &dyn Rows,
    pool: &str,
    release: &Release,
    outcome: RolloutOutcome,
    reason: String,
) -> Result<Payload, RowsError> {
    let last_part = release.parts.last().filter(|_| release.is_complete());
    Ok(Payload::RolloutEnded(stored::RolloutEnded {
        pool: pool.to_owned(),
        outcome: outcome.name().to_owned(),
        reason,
        staged: release.staged,
        last_part: last_part.copied().unwrap_or(0),
        previous: rows.releases()?.last_ended,
    }))
}

fn done(events: Vec<Payload>) -> Decision {
    Decision {
        answer: Answer::Done { existed: true },
        events,
    }
}
