//! `snakepit pool`: manages pools of workers.

mod add;
mod schedules;
mod set;
mod tables;

use serde_json::json;

use self::set::change;
use crate::input::assignments::assignment;
use crate::shared::bulk::{self, DELETIONS_MAX};
use crate::{Context, Error, Result};

const NOT_PLACED: &str = "the pool does not run: no node has the required labels";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List worker pools
    Ls,
    /// Show a pool's settings, tools, schedules and workers per node
    Show {
        /// Pool name
        name: String,
    },
    /// Add a worker pool to the cluster
    Add(Box<add::Args>),
    /// Change a pool's settings
    Set(set::Args),
    /// Change the number of workers per node
    Resize {
        /// Pool name
        name: String,
        /// Number of workers per node
        size: u32,
    },
    /// Remove pools; their workers finish running calls first
    Rm {
        /// Pool names
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Show call and worker statistics per pool and node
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
        Verb::Set(args) => set::run(context, args).await,
        Verb::Resize { name, size } => {
            let setting = assignment(&format!("size={size}")).map_err(Error::usage)?;
            let (version, _) = change(context, &name, vec![setting], false, false).await?;
            let sentence = format!("set the size of {name} to {size} on each node");
            let json = json!({ "name": name, "size": size, "version": version });
            context.done(&sentence, &json)
        }
        Verb::Rm { names } => {
            let client = context.client()?;
            // Only pools with the origin `cluster` can be removed.
            let remove = async |name: &str| Ok(client.remove_pool(name).await?.value);
            bulk::delete(context, "cluster pool", &names, DELETIONS_MAX, remove).await
        }
        Verb::Stats { name } => tables::stats(context, name.as_deref()).await,
    }
}
