//! `snakepit release`: lists, shows, unpacks and restores deployed releases.

use std::path::PathBuf;

use serde_json::{Value as Json, json};
use snakepit_admin::releases::{PastRelease, PastReleases, Rollout};
use snakepit_client::Client;
use snakepit_local::project::{MANIFEST, Project};
use snakepit_proto::cluster::{PoolReleases, Release};
use snakepit_proto::{ROLLBACK_PREFIX, hex, release_id};
use snakepit_report::failed;
use snakepit_report::format::human_bytes;

use crate::input::signals::interrupted;
use crate::output::{Cell, Column, Tone, print_note};
use crate::shared::rollout;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List deploys and rollbacks, newest first
    Ls {
        /// Show only this pool
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
    },
    /// Show a release: who deployed it, its Git commit, its settings and why it has failed
    Show {
        /// Id of the release
        id: String,
    },
    /// Roll out an earlier release, or cancel the deploy that is in progress
    Rollback {
        /// Id of the release [default: the previous one]
        id: Option<String>,
        /// The pool, if several are deployed
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
    },
    /// Unpack the source of a release, checked against the event log
    Get {
        /// Id of the release, which `var blame` shows as `code`
        id: String,
        /// A new or empty directory [default: POOL-ID]
        #[arg(value_name = "DIR")]
        to: Option<PathBuf>,
    },
}

const COLUMNS: &[Column<PastRelease>] = &[
    ("release", "release", |it| {
        Cell::text(release_id(&it.release.digest))
    }),
    ("pool", "pool", |it| Cell::text(&it.pool)),
    ("state", "state", |it| {
        Cell::state(&it.state, &["current"], &["failed"])
    }),
    ("time", "time_ms", |it| Cell::time_ms(it.time_ms)),
    ("by", "principal", |it| {
        Cell::who(&it.deployer.name, it.deployer.verified)
    }),
    ("commit", "git_commit", |it| {
        let commit = &it.release.git_commit;
        let dirty = if it.release.git_dirty { "-dirty" } else { "" };
        Cell::text(format!("{commit}{dirty}"))
            .with_short(format!("{commit:.8}{dirty}"))
            .with_json(commit.as_str())
    }),
    ("", "git_dirty", |it| Cell::json(it.release.git_dirty)),
    ("reason", "reason", |it| Cell::toned(&it.reason, Tone::Long)),
    ("digest", "digest", |it| Cell::text(hex(&it.release.digest))),
    ("size", "bytes", |it| {
        Cell::text(human_bytes(it.release.size)).with_json(it.release.size)
    }),
    ("position", "position", |it| Cell::number(it.release.staged)),
    ("settings", "settings", |it| {
        Cell::value(&serde_json::from_str::<Json>(&it.release.definition_json).unwrap_or_default())
    }),
];
const FAILURE: &[Column<PastRelease>] = &[
    ("cause", "cause", |it| Cell::toned(&it.cause, Tone::Long)),
    ("output", "output", |it| {
        Cell::toned(it.output.trim_end(), Tone::Long)
    }),
];
const LISTED: &[&str] = &["release", "pool", "state", "time", "by", "commit", "reason"];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = context.client()?;
    match verb {
        Verb::Ls { pool } => {
            let mut past = PastReleases::open(&client, pool.as_deref().unwrap_or_default()).await?;
            let mut records = Vec::new();
            while let Some(record) = past.next().await? {
                records.push(record);
            }
            context.table_of(LISTED, COLUMNS, &records)
        }
        Verb::Show { id } => {
            let mut past = PastReleases::open(&client, "").await?;
            let mut records = past.find(&id).await?;
            // The latest rollout may have failed although an earlier one has not, for example for a missing secret.
            past.add_cause(&mut records[0]).await?;
            let deployed = records.iter().find(|record| record.was_deployed());
            let mut shown = deployed.unwrap_or(&records[0]).clone();
            shown.cause.clone_from(&records[0].cause);
            shown.output.clone_from(&records[0].output);
            context.record(&[COLUMNS, FAILURE].concat(), &shown)
        }
        Verb::Rollback { id, pool } => {
            let project = match (&id, &pool) {
                (None, None) => current_project()?,
                _ => None,
            };
            let pool = pool.or_else(|| project.clone()).unwrap_or_default();
            let past = PastReleases::open(&client, &pool).await?;
            if project.is_some() && past.pools.is_empty() {
                return Err(
                    failed!("{pool}, the project in this directory, is not deployed")
                        .hint("name another pool with --pool; see `snakepit release ls`"),
                );
            }
            roll_back(context, &client, past, id).await
        }
        Verb::Get { id, to } => {
            let mut past = PastReleases::open(&client, "").await?;
            let records = past.find(&id).await?;
            let (pool, digest) = (&records[0].pool, &records[0].release.digest);
            let id = release_id(digest);
            // The name comes from the cluster.
            let to = to.unwrap_or_else(|| format!("{}-{id}", pool.replace('/', "-")).into());
            let (bundle, release) = (past.bundle(&records).await?, &records[0].release);
            snakepit_release::unpack(&bundle, &to, &release.git_commit, release.git_dirty)?;
            Project::keep_name(&to, pool)?;
            let json = json!({ "pool": pool, "release": id, "digest": hex(digest), "dir": to.to_string_lossy() });
            context.done(
                &format!("unpacked release {id} of {pool} into {}", to.display()),
                &json,
            )
        }
    }
}

async fn roll_back(
    context: &Context,
    client: &Client,
    mut past: PastReleases<'_>,
    id: Option<String>,
) -> Result {
    let (pool, release, bundle) = match id {
        Some(id) => match past.kept(&id) {
            Some((pool, release)) => (pool, release, Vec::new()),
            None => {
                let records = past.find(&id).await?;
                let bundle = past.bundle(&records).await?;
                (records[0].pool.clone(), records[0].release.clone(), bundle)
            }
        },
        None => {
            let releases = only_pool(past.pools)?;
            let pool = releases.pool;
            if let Some(candidate) = releases.candidate {
                return cancel(context, client, &pool, &candidate).await;
            }
            let previous = releases
                .previous
                .ok_or_else(|| failed!("{pool} has no previous release"))?;
            (pool, previous, Vec::new())
        }
    };
    note!(
        "rolling {pool} back to release {}",
        release_id(&release.digest)
    );
    let mut earlier = Rollout::new(client, pool, release, bundle, print_note);
    earlier.release.rollout.insert_str(0, ROLLBACK_PREFIX);
    rollout::follow(context, client, earlier, interrupted()).await
}

async fn cancel(context: &Context, client: &Client, pool: &str, candidate: &Release) -> Result {
    let id = release_id(&candidate.digest);
    if !client.cancel_rollout(pool, &candidate.rollout).await? {
        return Err(
            failed!("the rollout of release {id} has just ended").hint("see `snakepit release ls`")
        );
    }
    let json = json!({ "pool": pool, "cancelled": id });
    context.done(
        &format!("cancelled the rollout of release {id} of {pool}"),
        &json,
    )
}

/// The name of the project that contains the current directory. A project that cannot be read is an error.
fn current_project() -> Result<Option<String>> {
    let current = std::env::current_dir().unwrap_or_default();
    for dir in current.ancestors() {
        let manifest = snakepit_proto::text::read(dir.join(MANIFEST)).unwrap_or_default();
        match Project::read(dir) {
            Ok(project) => return Ok(Some(project.name)),
            Err(error) if manifest.contains("tool.snakepit") => {
                return Err(error.append_hint("or name the pool with --pool"));
            }
            Err(_) => {}
        }
    }
    Ok(None)
}

fn only_pool(mut pools: Vec<PoolReleases>) -> Result<PoolReleases> {
    if pools.len() > 1 {
        let names: Vec<_> = pools.iter().map(|it| it.pool.as_str()).collect();
        return Err(Error::usage("several pools are deployed")
            .hint(format!("choose one with --pool: {}", names.join(", "))));
    }
    pools
        .pop()
        .ok_or_else(|| failed!("no such pool is deployed").hint("see `snakepit release ls`"))
}
