//! `snakepit session`: create, list, show, copy, roll back and delete sessions.

mod rollback;
mod ttl;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{
    Client, ClientError, Deletion, JobQuery, NewSession, Session, SessionQuery, export_from_json,
    export_to_json,
};
use snakepit_machine::SEALED_PREFIX;
use snakepit_report::file;
use snakepit_report::format::human_ms;

use crate::input::{MomentArg, duration, files, millis, pair, period};
use crate::output::{Cell, Column, lines};
use crate::shared::bulk::{self, AffectedJobs, DELETIONS_MAX, Targets};
use crate::shared::missing_session;
use crate::{Context, Result, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Create a session and print its id; an existing session is left unchanged
    Create(Create),
    /// List sessions
    Ls(List),
    /// Show a session's details
    Show {
        /// Session id
        id: String,
    },
    /// Change the TTL of sessions, counted from now
    ///
    /// This counts as a use of each session.
    SetTtl(ttl::Args),
    /// Delete sessions and the agent chats named after them, and cancel their unfinished jobs
    #[command(mut_arg("names", |names| names.required_unless_present("idle")))]
    Rm {
        #[command(flatten)]
        targets: Targets,
        /// With --matching: only sessions that have no open jobs and have been idle for this long, such as 30min, 90d or 6mo. Every write counts as a use; reads count once a day, or once per 10% of the TTL if that is sooner
        #[arg(long, value_parser = period, value_name = "TIME", requires = "matching", conflicts_with = "names")]
        idle: Option<Duration>,
        /// Delete sessions even if an optimization has locked one of their variables
        #[arg(long)]
        force: bool,
        /// Keep the agent chats that are named after the sessions
        #[arg(long)]
        keep_chats: bool,
    },
    /// Export a consistent snapshot of a session as JSON
    Export {
        /// Session id
        id: String,
        /// Output file; an existing file is replaced only once the export is complete [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Copy a session as it was at a point in time
    Fork {
        /// Id of the session to copy, even if it has since been deleted
        id: String,
        /// Log position, or a time such as 2026-11-26T12:00:00Z
        #[arg(long, value_name = "POSITION|TIME")]
        at: MomentArg,
        /// Id of the new session
        #[arg(long = "as", value_name = "ID")]
        new: String,
    },
    /// Roll back a session's variables to a point in time
    ///
    /// Variables deleted since then are restored, and variables created since then are deleted. The rollback is atomic.
    /// Access rules, programs and tools are not affected.
    Rollback(rollback::Args),
    /// Create a session from an export
    Import {
        /// File written by `session export`; - for standard input
        file: PathBuf,
        /// Id of the new session [default: the id of the exported session]
        #[arg(long = "as", value_name = "ID")]
        id: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    /// Session id [default: a new UUID]
    id: Option<String>,
    /// TTL of the session, counted from its last use [default: it doesn't expire, unless the node has session.default_ttl_s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Metadata; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Let nodes serve reads locally from data that is at most this stale [default without TIME: 5s]
    #[arg(
        long,
        value_parser = duration,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "0"
    )]
    cache: Option<Duration>,
    /// Encrypt the values with this data subject's key, so that you can erase them later; the session id must start
    /// with `sealed:`
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// Log every request for this session in the nodes' log output
    #[arg(long)]
    telemetry: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Only ids that match this pattern (wildcards: * and ?)
    #[arg(default_value = "", hide_default_value = true)]
    pattern: String,
    /// Only sessions with this metadata; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Only sessions that have been idle for this long. Every write counts as a use; reads count once a day, or once per 10% of the TTL if that is sooner
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "0")]
    idle: Duration,
    /// Maximum number of sessions to list; 0 for all
    #[arg(long, default_value_t = 0, value_name = "N")]
    limit: usize,
}

const COLUMNS: &[Column<Session>] = &[
    ("session", "id", |s| Cell::text(&s.id)),
    ("created", "created", |s| Cell::time(s.created_ms)),
    ("expires", "expires", |s| Cell::time(s.expires_ms)),
    ("ttl", "ttl_s", |s| {
        Cell::duration(s.ttl_s.saturating_mul(1_000)).with_json(s.ttl_s)
    }),
    ("variables", "variables", |s| Cell::number(s.variables)),
    ("locked", "locks", |s| Cell::number(s.locks)),
    ("programs", "programs", |s| Cell::number(s.programs)),
    ("tools", "tools", |s| Cell::number(s.tools)),
    ("values set", "updates", |s| Cell::number(s.updates)),
    ("revision", "revision", |s| Cell::number(s.revision)),
    ("cache", "cache_s", |s| match s.cache {
        Some(age) => Cell::duration(millis(age)).with_json(age.as_secs()),
        None => Cell::none(),
    }),
    ("subject", "subject", |s| Cell::text(&s.subject)),
    ("telemetry", "telemetry", |s| {
        Cell::text(if s.telemetry { "on" } else { "off" }).with_json(s.telemetry)
    }),
    ("metadata", "metadata", |s| Cell::pairs(&s.metadata)),
];

/// Titles of the columns that `ls` shows without `--wide`.
const LISTED: [&str; 5] = ["session", "created", "expires", "variables", "metadata"];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Create(args) => create(context, args).await,
        Verb::Ls(args) => list(context, args).await,
        Verb::Show { id } => {
            let client = context.client()?;
            let session = client.get_session(&id).await;
            let session = missing_session::explain(&client, session, &id).await?;
            context.record(COLUMNS, &session.value)
        }
        Verb::SetTtl(args) => ttl::run(context, args).await,
        Verb::Rm {
            targets,
            idle,
            force,
            keep_chats,
        } => {
            let client = context.client()?;
            let fetch = async |pattern: &str, size, token: &str| {
                let query = SessionQuery {
                    pattern: pattern.to_owned(),
                    idle: idle.unwrap_or_default(),
                    ..Default::default()
                };
                client.find_sessions(&query, size, token).await
            };
            let names = targets.names.clone();
            let mut ids = targets.resolve(fetch, |session| session.id).await?;
            if idle.is_some() {
                ids = without_open_jobs(&client, ids).await?;
            }
            remove(
                context,
                &client,
                &ids,
                &names,
                Deletion { force, keep_chats },
            )
            .await
        }
        Verb::Export { id, out } => export(context, &id, out.as_deref()).await,
        Verb::Fork { id, at, new } => fork(context, &id, at, &new).await,
        Verb::Rollback(args) => rollback::run(context, &args).await,
        Verb::Import { file, id } => import(context, &file, &id.unwrap_or_default()).await,
    }
}

async fn create(context: &Context, args: Create) -> Result {
    let id = args.id.unwrap_or_else(|| {
        let prefix = args.subject.as_ref().map_or("", |_| SEALED_PREFIX);
        format!("{prefix}{}", uuid::Uuid::now_v7())
    });
    let session = NewSession {
        ttl: args.ttl,
        metadata: args.meta.into_iter().collect(),
        cache: args.cache,
        telemetry: args.telemetry,
        subject: args.subject.unwrap_or_default(),
    };
    let client = context.client()?;
    let created = client.open_session(&id, session).await?.value;
    if !created {
        note!("session {id} already exists and was not changed");
    }
    // The session exists even if this read fails.
    if let Ok(session) = client.get_session(&id).await
        && session.value.ttl_s < ttl::FOREVER_S
    {
        let ttl = human_ms(session.value.ttl_s.saturating_mul(1_000));
        let advice = match created && args.ttl.is_some() {
            true => "",
            false => "; `snakepit session set-ttl` changes that",
        };
        note!("session {id} expires after {ttl} without use{advice}");
    }
    context.done(&id, &json!({ "id": id, "created": created }))
}

async fn list(context: &Context, args: List) -> Result {
    let query = SessionQuery {
        pattern: args.pattern,
        metadata: args.meta.into_iter().collect(),
        idle: args.idle,
    };
    let client = context.client()?;
    let mut list = context.list(&LISTED, COLUMNS);
    let fetch = async |size, token: &str| client.find_sessions(&query, size, token).await;
    bulk::for_each(args.limit, fetch, |session| list.push(&session)).await?;
    list.finish()
}

/// A session with an open job is in use, even if nothing has been written for a long time.
async fn without_open_jobs(client: &Client, ids: Vec<String>) -> Result<Vec<String>> {
    let reads = stream::iter(ids).map(|id| async move {
        let jobs = client.list_jobs(&JobQuery::open_in(&id), 1).await;
        (id, jobs)
    });
    let (mut reads, mut idle) = (reads.buffered(DELETIONS_MAX), Vec::new());
    while let Some((id, jobs)) = reads.next().await {
        match jobs {
            Ok(jobs) if !jobs.is_empty() => note!("kept session {id}, because it has open jobs"),
            // The deletion reports a session that is missing.
            Ok(_) | Err(ClientError::NotFound(_)) => idle.push(id),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(idle)
}

/// Deletes `ids`. The user has typed `names`, and a pattern has found the others.
async fn remove(
    context: &Context,
    client: &Client,
    ids: &[String],
    names: &[String],
    deletion: Deletion,
) -> Result {
    let affected = Some(AffectedJobs {
        fields: &[("cancelled_jobs", |_| true)],
        message: |job| format!("cancelled job {}", job.id()),
    });
    let delete = async |id: &str| {
        let jobs = match client.list_jobs(&JobQuery::open_in(id), usize::MAX).await {
            Err(error @ ClientError::Unavailable(_)) => return Err(error),
            // The deletion reports a session that is missing or forbidden.
            jobs => jobs.unwrap_or_default(),
        };
        let response = client.end_session(id, deletion).await?.value;
        let is_gone = response.resources_cleaned > 0 || !names.iter().any(|name| name == id);
        let own = is_gone.then(|| id.to_owned());
        Ok((
            own.into_iter().chain(response.deleted_chats).collect(),
            jobs,
        ))
    };
    bulk::delete_with_jobs(context, "session", ids, DELETIONS_MAX, affected, delete).await
}

async fn export(context: &Context, id: &str, out: Option<&Path>) -> Result {
    let export = context.client()?.export_session(id).await?.value;
    let text = export_to_json(&export)?;
    let Some(path) = out.filter(|path| !files::is_standard(path)) else {
        return lines(&text);
    };
    file::write(path, (text + "\n").as_bytes())?;
    let (variables, programs) = (export.variables.len(), export.programs.len());
    let sentence = format!(
        "{id} was written to {}: {variables} variables, {programs} programs",
        path.display()
    );
    let json = json!({
        "id": id,
        "file": path,
        "variables": variables,
        "programs": programs,
        "revision": export.revision,
    });
    context.done(&sentence, &json)
}

async fn fork(context: &Context, id: &str, at: MomentArg, new: &str) -> Result {
    let client = context.client_with_clock().await?;
    let export = client.export_session_at(id, at.in_log()).await?.value;
    let position = export.position;
    let created = client.import_session(new, export).await?.value;
    let sentence = format!(
        "created {} from {id} as it was after event {position}: {} variables, {} programs",
        created.session_id, created.variables, created.programs
    );
    let json = json!({
        "id": created.session_id,
        "origin": id,
        "position": position,
        "variables": created.variables,
        "programs": created.programs,
    });
    context.done(&sentence, &json)
}

/// Import a session. An empty id stands for that of the exported session.
async fn import(context: &Context, path: &Path, id: &str) -> Result {
    let export = export_from_json(&files::read_text(path)?)?;
    let client = context.client()?;
    let imported = client.import_session(id, export).await?.value;
    let sentence = format!(
        "created {}: {} variables, {} programs",
        imported.session_id, imported.variables, imported.programs
    );
    let json = json!({
        "id": imported.session_id,
        "variables": imported.variables,
        "programs": imported.programs,
    });
    context.done(&sentence, &json)
}
