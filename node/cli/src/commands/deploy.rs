//! `snakepit deploy`: sends a project to the cluster.

use std::path::PathBuf;

use snakepit_admin::releases::{pack, read_project};
use snakepit_evidence::format::{counted, human_bytes};
use snakepit_proto::release_id;
use snakepit_release::Listing;

use crate::input::signals::interrupted;
use crate::output::{Cell, Column, print_note, rollout};
use crate::{Context, Result, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory of the project
    #[arg(default_value = ".", value_name = "DIR")]
    project: PathBuf,
    /// List the files that would be sent, and send nothing
    #[arg(long)]
    dry_run: bool,
}

const FILES: &[Column<(String, u64)>] = &[
    ("file", "path", |(path, _)| Cell::text(path)),
    ("size", "bytes", |(_, size)| {
        Cell::text(human_bytes(*size)).with_json(*size)
    }),
];

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    if args.dry_run {
        read_project(&args.project)?;
        let listing = snakepit_release::list(&args.project)?;
        tell_left_out(&listing);
        return context.table(FILES, &listing.files);
    }
    let client = context.client()?;
    let (packed, listing) = pack(&client, &args.project, print_note).await?;
    tell_left_out(&listing);
    note!(
        "deploying release {} of {}: {}, {}",
        release_id(&packed.release.digest),
        packed.pool,
        counted(listing.files.len() as u64, "file"),
        human_bytes(packed.release.size)
    );
    rollout::follow(context, &client, packed, interrupted()).await
}

fn tell_left_out(listing: &Listing) {
    for (path, reason) in &listing.left_out {
        note!("left out {path}: {reason}");
    }
}
