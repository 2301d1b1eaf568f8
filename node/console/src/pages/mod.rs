//! The pages that show something. None of them changes the cluster.

mod activity;
mod attention;
mod bars;
pub(crate) mod call;
pub(crate) mod calls;
pub(crate) mod home;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod journal;
pub(crate) mod log;
pub(crate) mod nodes;
mod reads;
pub(crate) mod schedules;
pub(crate) mod session;
pub(crate) mod step_values;
pub(crate) mod tools;
pub(crate) mod values;
pub(crate) mod variable;

use snakepit_client::Moment;
use snakepit_evidence::removal;

use crate::html::{Block, Text, count};
use crate::links::link;
use crate::request::Request;

/// Maximum number of rows of a table.
const ROWS: u32 = 50;
/// Shown instead of an empty table if a search through the log has used up its budget.
const UNFINISHED_SEARCH: &str = "No matches yet, but the search is not finished.";

/// Names the time zone of a page's times and of its search form. The script replaces it with the browser's.
fn time_zone() -> Block {
    Block::Text(Text::dim("Times are in ") + Text::plain("UTC").class("zone"))
}

/// A note for a session filter that looks like a pattern, because filters take exact ids.
fn session_pattern(request: &Request) -> Option<Block> {
    let session = request.filter("session");
    session.contains(['*', '?']).then(|| {
        let search = link("Find sessions by pattern", "/", &[("search", session)]);
        Block::Note(Text::plain("Session takes an exact id. ") + search)
    })
}

/// The link to the next page of a backward search through the log, which continues at `next`. A search reads a limited
/// number of events, so a page with few `rows` need not be the last one.
fn older_link(label: &str, rows: usize, next: u64, link: impl Fn(&str) -> Text) -> Text {
    if rows == ROWS as usize {
        return link(label);
    }
    let searched = format!("Searched back to event {}. ", count(next + 1));
    Text::dim(searched) + link("Search further back →")
}

/// A note for a search that has gone back to a time, if history was removed there.
async fn removed_history(request: &Request, since_ms: u64) -> Option<Block> {
    let removals = removal::of_cluster(&request.client).await;
    let remark = removal::remark_at(&removals, Moment::TimeMs(since_ms))?;
    Some(Block::dim(format!(
        "Old sessions and calls may be missing, because {remark}."
    )))
}
