//! Reads past releases and their bundles from the event log. Their events link to each other, so no search is needed.

use futures_util::TryStreamExt as _;
use snakepit_client::{Client, EventQuery, decode_event};
use snakepit_machine::wording::without_hint;
use snakepit_machine::{Event, Payload, Principal, RELEASE_ID_BYTES, RolloutOutcome};
use snakepit_proto::cluster::{PoolReleases, Release};
use snakepit_proto::hex;
use snakepit_report::{Error, Result, failed};

/// A release, with the outcome of one of its rollouts.
#[derive(Clone, Debug, Default)]
pub struct PastRelease {
    /// Its pool.
    pub pool: String,
    /// What was rolled out.
    pub release: Release,
    /// `candidate`, `current`, `previous`, `replaced`, `failed` or `cancelled`.
    pub state: String,
    /// Why the rollout failed.
    pub reason: String,
    /// What a node reported about the failure; see [`PastReleases::add_cause`].
    pub cause: String,
    /// The last output of the failed installation or worker.
    pub output: String,
    /// Who started the rollout.
    pub deployer: Principal,
    /// When it started, in milliseconds since 1970.
    pub time_ms: u64,
    last_part: u64,
}

impl PastRelease {
    /// Whether the release has served calls.
    pub fn was_deployed(&self) -> bool {
        matches!(&*self.state, "current" | "previous" | "replaced")
    }
}

/// Iterates over the rollouts of one pool or of all pools, newest first.
#[derive(Debug)]
pub struct PastReleases<'a> {
    client: &'a Client,
    pool: &'a str,
    /// The releases that the nodes have.
    pub pools: Vec<PoolReleases>,
    /// The log positions of the candidates that have not been returned yet.
    candidates: Vec<u64>,
    next_ended: u64,
}

impl<'a> PastReleases<'a> {
    /// An empty `pool` selects all.
    pub async fn open(client: &'a Client, pool: &'a str) -> Result<Self> {
        let response = client.releases(pool, "").await?;
        let candidates = response.pools.iter().filter_map(|it| it.candidate.as_ref());
        Ok(Self {
            client,
            pool,
            candidates: candidates.map(|it| it.staged).collect(),
            pools: response.pools,
            next_ended: response.last_ended,
        })
    }

    /// The next older rollout.
    pub async fn next(&mut self) -> Result<Option<PastRelease>> {
        if let Some(position) = self.candidates.pop() {
            return self.staged(position).await.map(Some);
        }
        while self.next_ended > 0 {
            let Payload::RolloutEnded(ended) = self.event(self.next_ended).await?.payload else {
                return Err(broken_link(self.next_ended));
            };
            if ended.previous >= self.next_ended {
                return Err(broken_link(self.next_ended));
            }
            self.next_ended = ended.previous;
            if !self.pool.is_empty() && ended.pool != self.pool {
                continue;
            }
            let is = |release: &Option<Release>| {
                release.as_ref().is_some_and(|it| it.staged == ended.staged)
            };
            let state = match RolloutOutcome::from_name(&ended.outcome) {
                _ if self.pools.iter().any(|pool| is(&pool.current)) => "current",
                _ if self.pools.iter().any(|pool| is(&pool.previous)) => "previous",
                Some(RolloutOutcome::Deployed) => "replaced",
                _ => &ended.outcome,
            };
            return Ok(Some(PastRelease {
                state: state.to_owned(),
                reason: ended.reason,
                last_part: ended.last_part,
                ..self.staged(ended.staged).await?
            }));
        }
        Ok(None)
    }

    /// The release with this full id and its pool, if the nodes keep its bundle for exactly one pool. This reads no
    /// events.
    pub fn kept(&self, id: &str) -> Option<(String, Release)> {
        let has_id = |release: &&Release| {
            id.len() >= 2 * RELEASE_ID_BYTES && hex(&release.digest).starts_with(id)
        };
        let mut found = self.pools.iter().filter_map(|it| {
            let release = it.current.iter().chain(&it.previous).find(has_id)?;
            Some((it.pool.clone(), release.clone()))
        });
        found.next().filter(|_| found.next().is_none())
    }

    /// The rollouts of the release whose digest begins with `id`, newest first. There is at least one.
    pub async fn find(&mut self, id: &str) -> Result<Vec<PastRelease>> {
        if id.len() < 4 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(
                Error::usage(format!("{id:?} is not the id of a release")).hint(format!(
                    "ids have {} hexadecimal digits; see `snakepit release ls`",
                    2 * RELEASE_ID_BYTES
                )),
            );
        }
        let (id, mut found) = (id.to_ascii_lowercase(), Vec::<PastRelease>::new());
        loop {
            let record = match self.next().await {
                Ok(Some(record)) => record,
                Err(error) if found.is_empty() => return Err(error),
                // Older events may be in a lost segment.
                _ => break,
            };
            let digest = &record.release.digest;
            if !hex(digest).starts_with(&id) {
                continue;
            }
            if let Some(other) = found.first().filter(|it| it.release.digest != digest) {
                let (one, other) = (hex(digest), hex(&other.release.digest));
                return Err(failed!("two releases begin with {id}: {one} and {other}")
                    .hint("give more digits"));
            }
            found.push(record);
        }
        if found.is_empty() {
            return Err(failed!("no release has the id {id}").hint(
                "see `snakepit release ls`; the log has no source of code that was not deployed",
            ));
        }
        Ok(found)
    }

    /// Ask the nodes why a rollout failed. The log doesn't say, because the cause may quote secrets.
    pub async fn add_cause(&self, record: &mut PastRelease) -> Result {
        if record.state == "failed" {
            let asked = self.client.releases(&record.pool, &record.release.rollout);
            let mut nodes = asked.await?.nodes.into_iter();
            if let Some(node) = nodes.find(|node| node.state == "failed") {
                record.cause = format!("node {}: {}", node.node_id, without_hint(&node.problem));
                record.output = node.problem_log;
            }
        }
        Ok(())
    }

    /// The bundle of a release, from the rollouts that [`Self::find`] has returned. It is checked against its digest.
    pub async fn bundle(&self, records: &[PastRelease]) -> Result<Vec<u8>> {
        let record = records.iter().find(|record| record.last_part > 0);
        let record = record.ok_or_else(|| {
            failed!("the release is still being rolled out, or its upload was not finished")
        })?;
        let (mut parts, mut position) = (Vec::new(), record.last_part);
        while position > 0 {
            match self.event(position).await?.payload {
                Payload::ReleasePartPut(part) if part.previous < position => {
                    position = part.previous;
                    parts.push(part.data);
                }
                _ => return Err(broken_link(position)),
            }
        }
        parts.reverse();
        let bundle = parts.concat();
        if snakepit_release::digest(&bundle)[..] != record.release.digest {
            return Err(failed!("the bundle does not match the digest in the log").hint(VERIFY));
        }
        Ok(bundle)
    }

    async fn staged(&self, position: u64) -> Result<PastRelease> {
        let event = self.event(position).await?;
        let Payload::ReleaseStaged(staged) = event.payload else {
            return Err(broken_link(position));
        };
        Ok(PastRelease {
            pool: staged.pool,
            release: Release {
                rollout: staged.rollout,
                digest: staged.digest.into(),
                size: staged.size,
                definition_json: staged.definition_json,
                git_commit: staged.git_commit,
                git_dirty: staged.git_dirty,
                uploaded: 0,
                staged: position,
            },
            state: "candidate".into(),
            deployer: event.principal,
            time_ms: event.time_ms,
            ..PastRelease::default()
        })
    }

    async fn event(&self, position: u64) -> Result<Event> {
        let query = EventQuery::range(position, 0).with_limit(1);
        let stored = self.client.read_events(query).try_next().await?;
        let event = stored.and_then(|stored| decode_event(&stored).ok());
        event.ok_or_else(|| broken_link(position))
    }
}

const VERIFY: &str = "check the log with `snakepit log verify`";

fn broken_link(position: u64) -> Error {
    failed!("event {position} is not the event of a release that the log refers to").hint(VERIFY)
}
