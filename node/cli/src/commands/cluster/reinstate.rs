//! `snakepit cluster reinstate`: lets a node use a data directory again that was refused as an old copy, or because
//! a restored cluster has replaced its own.

use std::path::PathBuf;

use serde_json::json;
use snakepit_storage::Identity;
use snakepit_storage::identity::DataLock;

use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Data directory of the node; stop the node first
    data_dir: PathBuf,
}

pub(crate) fn run(context: &Context, args: &Args) -> Result {
    let dir = args.data_dir.display();
    let Some(identity) = Identity::read(&args.data_dir).map_err(Error::failed)? else {
        return Err(failed!("{dir} is not the data directory of a node"));
    };
    let _lock = DataLock::acquire(&args.data_dir).map_err(Error::failed)?;
    Identity::reinstate(&args.data_dir).map_err(Error::failed)?;
    if identity.replaced_by > 0 {
        note!(
            "warning: this node has none of the changes made in the restored cluster\nhint: repeat any subject erasures and user removals that were made there"
        );
    }
    let id = identity.node_id;
    let sentence = format!("node {id} can use {dir} again");
    context.done(&sentence, &json!({ "node": id, "was": identity.retired }))
}
