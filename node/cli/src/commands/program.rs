//! `snakepit program`: named documents of a session or of the cluster.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, Program, PutProgram};

use crate::input::files::ValueArg;
use crate::input::{duration, pair};
use crate::output::{Cell, Column, object};
use crate::shared::bulk::{self, DELETIONS_MAX, Targets};
use crate::{Context, Result};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Create or replace a program
    Put(Put),
    /// Print a program as JSON
    Get {
        /// Program id
        id: String,
        #[command(flatten)]
        scope: Scope,
    },
    /// List programs
    Ls {
        /// Only ids that match this pattern (wildcards: * and ?)
        #[arg(default_value = "", hide_default_value = true)]
        pattern: String,
        #[command(flatten)]
        scope: Scope,
    },
    /// Delete programs
    Rm {
        #[command(flatten)]
        targets: Targets,
        #[command(flatten)]
        scope: Scope,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Scope {
    /// Session that owns the program [default: none, for a cluster-wide program]
    #[arg(
        short = 's',
        long = "session",
        default_value = "",
        hide_default_value = true,
        value_name = "ID"
    )]
    session: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    /// Program id
    id: String,
    #[command(flatten)]
    value: ValueArg,
    /// Metadata, replacing any existing metadata; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Fail if the current version is not VERSION
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
    if_version: Option<u64>,
    /// TTL of a cluster-wide program, counted from its last change [default: it doesn't expire]
    #[arg(long, value_parser = duration, value_name = "TIME", conflicts_with = "session")]
    ttl: Option<Duration>,
    #[command(flatten)]
    scope: Scope,
}

const COLUMNS: &[Column<Program>] = &[
    ("program", "id", |p| Cell::text(&p.id)),
    ("value", "value", |p| Cell::value(&p.value)),
    ("version", "version", |p| Cell::number(p.version)),
    ("", "created", |p| Cell::time(p.created_ms)),
    ("updated", "updated", |p| Cell::time(p.updated_ms)),
    ("expires", "expires", |p| match p.expires_ms {
        0 => Cell::none(),
        expires_ms => Cell::time(expires_ms),
    }),
    ("metadata", "metadata", |p| Cell::pairs(&p.metadata)),
];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = context.client()?;
    match verb {
        Verb::Put(args) => put(context, &client, args).await,
        Verb::Get { id, scope } => {
            let program = client.get_program(&scope.session, &id).await?.value;
            context.done(&program.value.to_string(), &object(COLUMNS, &program))
        }
        Verb::Ls { pattern, scope } => {
            let programs = bulk::list(0, async |size, token| {
                let session = &scope.session;
                client.list_programs(session, &pattern, size, token).await
            });
            context.table(COLUMNS, &programs.await?)
        }
        Verb::Rm { targets, scope } => {
            let fetch = async |pattern: &str, size, token: &str| {
                let session = &scope.session;
                client.list_programs(session, pattern, size, token).await
            };
            let ids = targets.resolve(fetch, |program| program.id).await?;
            bulk::delete(context, "program", &ids, DELETIONS_MAX, async |id| {
                Ok(client.delete_program(&scope.session, id).await?.value)
            })
            .await
        }
    }
}

async fn put(context: &Context, client: &Client, args: Put) -> Result {
    let put = PutProgram {
        value: args.value.read(None)?,
        metadata: args.meta.into_iter().collect(),
        expected_version: args.if_version,
        ttl: args.ttl,
    };
    let (id, session) = (&args.id, &args.scope.session);
    let version = client.put_program(session, id, put).await?.value;
    let sentence = format!("{id} is at version {version}");
    context.done(&sentence, &json!({ "id": id, "version": version }))
}
