//! `snakepit pool`: manages pools of workers.

mod add;
mod folder;
mod secrets;
mod settings;
mod tables;

use serde_json::json;

use self::settings::{Assignment, assignment, change};
use crate::bulk::DELETIONS_MAX;
use crate::{Context, Error, Result, bulk};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List pools
    Ls,
    /// Show the settings and tools of a pool, and its workers on each node
    Show {
        /// Name of the pool
        name: String,
    },
    /// Add a pool to the cluster
    Add(Box<add::Args>),
    /// Change settings of a pool
    Set {
        /// Name of the pool
        name: String,
        /// Settings and values, as in TOML: size=4, env.A=1, journal=full; KEY= restores the default
        #[arg(required = true, value_parser = assignment, value_name = "KEY=VALUE")]
        settings: Vec<Assignment>,
        /// Send secrets in `env` without a warning
        #[arg(short, long)]
        yes: bool,
    },
    /// Change the number of workers on each node
    Resize {
        /// Name of the pool
        name: String,
        /// Number of workers on each node
        size: u32,
    },
    /// Remove pools; their workers finish running calls
    Rm {
        /// Names of the pools
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Show statistics of calls and workers, for each pool and node
    Stats {
        /// Show only this pool
        name: Option<String>,
    },
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Ls => tables::list(context).await,
        Verb::Show { name } => tables::show(context, &name).await,
        Verb::Add(args) => add::run(context, *args).await,
        Verb::Set {
            name,
            settings,
            yes,
        } => {
            let version = change(context, &name, settings, yes).await?;
            context.done(
                &format!("{name} is at version {version}"),
                &json!({ "name": name, "version": version }),
            )
        }
        Verb::Resize { name, size } => {
            let setting = assignment(&format!("size={size}")).map_err(Error::usage)?;
            let version = change(context, &name, vec![setting], false).await?;
            context.done(
                &format!("set the size of {name} to {size} on each node"),
                &json!({ "name": name, "size": size, "version": version }),
            )
        }
        Verb::Rm { names } => {
            let client = context.client()?;
            // Only pools with the origin `cluster` can be removed.
            bulk::delete(
                context,
                "cluster pool",
                &names,
                DELETIONS_MAX,
                async |name| Ok(client.remove_pool(name).await?.value),
            )
            .await
        }
        Verb::Stats { name } => tables::stats(context, name.as_deref()).await,
    }
}
