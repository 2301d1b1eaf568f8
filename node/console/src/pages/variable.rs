//! A variable with its versions, their authors, and what these had read.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::try_join_all;
use snakepit_client::{Client, ClientError, HistoryEntry, VariableView};
use snakepit_evidence::journal::{Journal, arguments_text};
use snakepit_evidence::removal;
use snakepit_report::format::cut;

use super::reads::Versions;
use super::values::{self, VALUE_CHARS};
use crate::events::{self, author, through};
use crate::html::{Block, Chart, Page, Problem, Result, Table, Text};
use crate::links::{self, session_link, url};
use crate::live::{self, Subject};
use crate::request::Request;

/// Each row needs more requests for its reads, so there are fewer rows than on other pages.
const ROWS: usize = 20;
/// Maximum number of reads in a row. The page of the call has more.
const READS_MAX: usize = 4;
/// Maximum number of versions in the chart, and in the search for changes.
const CHART_VERSIONS: u32 = 500;
/// The record of a call is written within this time after its last change, unless the call takes longer.
const RECORD_DELAY_MS: i64 = 10_000;
const COLUMNS: &[&str] = &[
    "Version", "Value", "When", "Who", "Through", "Inputs", "Action",
];
/// Where the table has the arguments of calls, if the log has any.
const ARGUMENTS_COLUMN: usize = 5;

pub(crate) async fn page(request: Request) -> Result {
    let (session, name) = (request.required("session")?, request.required("name")?);
    let last = request.number("version")?;
    let only_changes = request.number("changes")? > 0;
    let mut live = live::start(&request, Subject::Session(session)).await?;
    let all_events = url("/log", &[("session", session), ("variable", name)]);
    let page = Page::new(name)
        .above(Text::link("Cluster", "/".into()) + " / " + session_link(session) + " / Variable");
    let variable = values::variable(&request.client, (session, name), 0, VALUE_CHARS).await?;
    let Some(variable) = variable.filter(|variable| !variable.value_json.is_empty()) else {
        let remark = removal::remark(&removal::of_cluster(&request.client).await);
        let limit = remark.map_or(String::new(), |remark| {
            format!(" Its session may be gone from there, because {remark}.")
        });
        let note = Text::plain(
            "This variable no longer exists, was never created, or has had its values erased. ",
        ) + Text::link("The log", all_events)
            + " has its earlier versions, if there are any."
            + Text::plain(limit);
        let page = page.live(live).part("facts", "", [Block::Note(note)]);
        return Ok(page.part("chart", "", []).part("versions", "", []));
    };
    let client = request.quick_client();
    let is_number = matches!(variable.r#type.as_str(), "integer" | "float");
    let limit = if is_number || only_changes {
        CHART_VERSIONS
    } else {
        ROWS as u32
    };
    let before = (1..variable.version).contains(&last).then_some(last + 1);
    let history = client.variable_history(session, name, limit, before);
    let history = history.await?.value.entries;
    let (shown, older) = select(&history, only_changes);
    let journals = journals(&client, &shown).await;
    if journals
        .as_ref()
        .is_ok_and(|journals| is_record_expected(&shown, journals))
    {
        // A record belongs to no session, so it gives this page no new version.
        live.version.clear();
    }
    let mut blocks = Vec::from_iter(journals.as_ref().err().map(|error| match error {
        ClientError::Denied(_) => {
            Block::dim("You need the auditor role to see which variables each call read.")
        }
        error => Block::problem(error),
    }));
    let journals = journals.unwrap_or_default();
    let mut reads = Vec::new();
    for Journal { call, .. } in journals.values() {
        reads.extend(call.reads.iter().take(READS_MAX).map(|read| (call, read)));
    }
    let versions = Versions::of(&client, reads.into_iter()).await;
    let mut columns = COLUMNS.to_vec();
    let has_arguments = journals.values().any(|journal| journal.request().is_some());
    if has_arguments {
        columns.insert(ARGUMENTS_COLUMN, "Arguments");
    }
    let rows = shown.iter().map(|entry| {
        let journal = journals.get(entry.cause.call_id.as_str());
        let inputs = had_read(entry, journal, &versions);
        let mut cells = row(session, &variable, entry, inputs);
        if has_arguments {
            cells.insert(ARGUMENTS_COLUMN, arguments(journal));
        }
        cells
    });
    let nothing = "None of these versions changed the value.";
    blocks.push(Table::new("Versions", &columns, rows).or(nothing));
    let step = |label, version, only_changes: bool| {
        let changes = if only_changes { "&changes=1" } else { "" };
        Text::link(label, links::variable(session, name, version) + changes)
    };
    let other_view = if only_changes {
        "All versions"
    } else {
        "Only changes"
    };
    let steps = [
        Some(step(other_view, last, !only_changes)),
        before.map(|_| step("Newest versions", 0, only_changes)),
        (older > 0).then(|| step("Older versions →", older, only_changes)),
    ];
    blocks.push(Block::steps(steps));
    Ok(page
        .live(live)
        .part("facts", "", [facts(session, &variable, all_events)])
        .part("chart", "", chart(&history))
        .part("versions", "Versions", blocks))
}

/// The versions that a page shows, and the version with which the next page begins; 0 if there is none.
fn select(history: &[HistoryEntry], only_changes: bool) -> (Vec<&HistoryEntry>, u64) {
    let (mut shown, mut older) = (Vec::new(), 0);
    for (index, entry) in history.iter().enumerate() {
        let before = history.get(index + 1);
        // The next page can compare this one with the version before it.
        let is_open = only_changes && before.is_none() && entry.version > 1 && index > 0;
        if shown.len() == ROWS || is_open {
            return (shown, entry.version);
        }
        // Of a change of a list, the history has only the new items.
        let is_whole = |entry: &HistoryEntry| entry.kind != "list_change";
        let is_same = |before: &HistoryEntry| {
            is_whole(before) && is_whole(entry) && before.value == entry.value
        };
        if !(only_changes && before.is_some_and(is_same)) {
            shown.push(entry);
        }
        older = entry.version.saturating_sub(1);
    }
    (shown, older)
}

fn arguments(journal: Option<&Journal>) -> Text {
    match journal.and_then(Journal::named_arguments) {
        Some(all) => Text::plain(cut(&arguments_text(&all), VALUE_CHARS as usize)).code(),
        None => Text::none(),
    }
}

/// The whole value of a variable, as JSON.
pub(crate) async fn whole_value(request: Request) -> Result<Response> {
    let (session, name) = (request.required("session")?, request.required("name")?);
    let variable =
        values::variable(&request.client, (session, name), request.number("at")?, 0).await?;
    let variable = variable
        .filter(|variable| !variable.value_json.is_empty())
        .ok_or_else(|| {
            Problem::not_found(format!(
                "variable {name} did not exist at this point, or its values were erased"
            ))
        })?;
    if variable.is_shortened {
        let message = "the list exceeds the maximum size of a value; hint: save it with `snakepit session export`";
        return Err(Problem::invalid(message));
    }
    let headers = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    Ok((headers, variable.value_json).into_response())
}

fn facts(session: &str, variable: &VariableView, all_events: String) -> Block {
    let mut facts = vec![
        ("Current value", values::of_view(session, variable, "code")),
        ("Type", Text::plain(&variable.r#type)),
        ("Version", Text::count(variable.version)),
    ];
    if !matches!(variable.constraints_json.as_str(), "" | "{}") {
        let constraints = Text::plain(&variable.constraints_json);
        facts.push(("Constraints", constraints.code()));
    }
    let json = links::value(session, &variable.name, variable.position);
    let more = [
        Text::link("as JSON", json),
        Text::link("all events", all_events),
    ];
    facts.push(("More", Text::join(more)));
    Block::Facts(facts)
}

/// The values over their versions, if several of them are numbers.
fn chart(history: &[HistoryEntry]) -> Option<Block> {
    let point = |entry: &HistoryEntry| Some((entry.version as f64, entry.value.as_f64()?));
    let points: Vec<_> = history.iter().rev().filter_map(point).collect();
    let [(first, _), .., (last, _)] = points[..] else {
        return None;
    };
    let ends = [first, last].map(|version| Text::plain(format!("version {version}")));
    let format = |value: f64| match value.abs() {
        0.0 | 1e-4..1e15 => format!("{value:.6}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned(),
        _ => format!("{value:.3e}"),
    };
    let chart = Chart::new(None, "Value", &points, &format, ends);
    Some(Block::Charts(vec![chart]))
}

/// The journals of the calls that have written these versions, by id.
async fn journals<'a>(
    client: &Client,
    entries: &[&'a HistoryEntry],
) -> std::result::Result<BTreeMap<&'a str, Journal>, ClientError> {
    let ids = entries.iter().map(|entry| entry.cause.call_id.as_str());
    let ids: BTreeSet<_> = ids.filter(|id| !id.is_empty()).collect();
    let journals = try_join_all(ids.iter().map(|id| events::journal(client, id))).await?;
    Ok(ids.into_iter().zip(journals).collect())
}

fn is_record_expected(entries: &[&HistoryEntry], journals: &BTreeMap<&str, Journal>) -> bool {
    let now_ms = snakepit_client::clock::now_ms().cast_signed();
    entries.iter().any(|entry| {
        let journal = journals.get(entry.cause.call_id.as_str());
        journal.is_some_and(|journal| journal.end_position == 0)
            && (now_ms - entry.time_ms as i64).abs() < RECORD_DELAY_MS
    })
}

fn had_read<'a>(
    entry: &HistoryEntry,
    journal: Option<&'a Journal>,
    versions: &Versions<'a>,
) -> Text {
    let Some(journal) = journal else {
        return Text::none();
    };
    if journal.end_position == 0 {
        return Text::dim("not in the journal");
    }
    let call = &journal.call;
    let reads = call
        .reads
        .iter()
        .take(READS_MAX)
        .map(|read| versions.link(call, read, entry.position));
    let more = call.reads.len().saturating_sub(READS_MAX) as u64 + call.reads_left_out;
    let more =
        (more > 0).then(|| Text::link(format!("{more} more"), links::call(&call.call_id, "")));
    Text::join(reads.chain(more))
}

fn row(session: &str, variable: &VariableView, entry: &HistoryEntry, had_read: Text) -> Vec<Text> {
    let (name, version) = (variable.name.as_str(), entry.version.to_string());
    let mut value = values::of_json(&entry.value, session, name, entry.position);
    if entry.kind == "list_change" {
        value = match entry.value.as_array().is_some_and(Vec::is_empty) {
            true => Text::dim("no new items"),
            false => Text::dim("added ") + value,
        };
    }
    let mut through = through(&entry.cause, session);
    if let Some(target) = entry.rolled_back_to {
        through = Text::link(
            format!("rollback to v{target}"),
            links::variable(session, name, target),
        );
    }
    let rollback = url(
        "/rollback",
        &[("session", session), ("name", name), ("version", &version)],
    );
    vec![
        Text::link(&version, links::session(session, entry.position)).number(),
        value,
        Text::time(entry.time_ms),
        author(&entry.cause),
        through,
        had_read,
        match entry.version == variable.version {
            true => Text::dim("present"),
            false => Text::link(format!("Roll back to v{version}"), rollback).unbroken(),
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shown versions and the next page, for the values of versions from `newest` down.
    fn changes(newest: u64, values: impl IntoIterator<Item = u64>) -> (Vec<u64>, u64) {
        let entries = (1..=newest).rev().zip(values);
        let entries = entries.map(|(version, value)| HistoryEntry {
            version,
            value: value.into(),
            ..HistoryEntry::default()
        });
        let history: Vec<_> = entries.collect();
        let (shown, older) = select(&history, true);
        (shown.iter().map(|entry| entry.version).collect(), older)
    }

    #[test]
    fn pages_of_changes_miss_no_version() {
        assert_eq!(changes(5, [7, 7, 3, 7, 7]), (vec![4, 3, 1], 0));
        assert_eq!(changes(9, [7, 7, 7]), (vec![], 7));
        assert_eq!(changes(9, [7]), (vec![9], 8));
        assert_eq!(changes(30, 0..30), ((11..=30).rev().collect(), 10));
    }
}
