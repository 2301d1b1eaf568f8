//! `snakepit log archive` and `snakepit log segments`.

use serde_json::json;
use snakepit_client::Segment;
use snakepit_proto::hex;

use crate::input::MomentArg;
use crate::output::{Cell, Column, objects};
use crate::{Context, Result};

const COLUMNS: &[Column<Segment>] = &[
    ("first", "first", |s| Cell::number(s.first)),
    ("last", "last", |s| Cell::number(s.last)),
    ("", "root", |s| Cell::json(hex(&s.root))),
    ("", "hash", |s| Cell::json(hex(&s.hash))),
    ("archived", "archived", |s| Cell::time(s.archived_ms)),
    ("", "archived_ms", |s| Cell::json(s.archived_ms)),
    ("standing", "standing", |s| {
        Cell::state(&s.standing, &["moved", "dropped"], &["missing"])
    }),
    ("bytes", "bytes", |s| Cell::number(s.bytes)),
    ("file", "file", |s| Cell::text(&s.file)),
];

pub(super) async fn archive(context: &Context, through: MomentArg) -> Result {
    let segments = context
        .client_with_clock()
        .await?
        .archive_events(through.in_log())
        .await?;
    let lines = match (segments.first(), segments.last()) {
        (Some(first), Some(last)) => vec![
            format!(
                "events {} to {} are archived; each node is now moving them out of its store",
                first.first, last.last,
            ),
            first.file.clone(),
        ],
        _ => vec![format!("events up to {through} were already archived")],
    };
    context.done_in_lines(lines, &objects(COLUMNS, &segments))
}

pub(super) async fn list(context: &Context) -> Result {
    let (node_id, segments) = context.client()?.segments().await?;
    if !context.is_json() {
        return context.table(COLUMNS, &segments);
    }
    context.json(&json!({ "node_id": node_id, "segments": objects(COLUMNS, &segments) }))
}
