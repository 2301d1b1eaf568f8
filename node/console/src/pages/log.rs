//! The event log with filters, the newest event first, and a single event.

use snakepit_client::{EventFilter, EventQuery, decode_event};
use snakepit_evidence::event::EventJson;
use snakepit_evidence::filter;
use snakepit_machine::Payload;

use super::{
    ROWS, UNFINISHED_SEARCH, older_link, removed_history, session_pattern, time_zone, values,
};
use crate::events;
use crate::html::{Block, Field, Form, Page, Problem, Result, Text, count};
use crate::links::{self, field, link};
use crate::live::{self, Subject};
use crate::request::Request;

/// The filters that are text: their names in the address, and their labels.
const FILTERS: [(&str, &str); 11] = [
    ("user", "User"),
    ("principal", "Who"),
    ("tool", "Tool"),
    ("session", "Session"),
    ("variable", "Variable"),
    ("worker", "Worker"),
    ("code", "Code"),
    ("call", "Call"),
    ("idempotency_key", "Idempotency key"),
    ("since", "Since"),
    ("until", "Until"),
];

pub(crate) async fn page(request: Request) -> Result {
    let page = search(&request).await;
    page.map_err(|problem| problem.with_form(filters(&request)))
}

async fn search(request: &Request) -> Result {
    let text = |name| request.filter(name).to_owned();
    let (kind, to) = (request.filter("event"), request.number("to")?);
    let live = live::start(request, Subject::Log).await?;
    let query = EventQuery {
        session: text("session"),
        with_calls: true,
        to,
        limit: ROWS.into(),
        filter: EventFilter {
            events: kind.split_whitespace().map(str::to_owned).collect(),
            principal: text("principal"),
            user: text("user"),
            idempotency_key: text("idempotency_key"),
            tool: text("tool"),
            variable: text("variable"),
            worker: text("worker"),
            code: text("code"),
            call_id: text("call"),
            since_ms: request.time_ms("since")?,
            until_ms: request.time_ms("until")?,
            ..EventFilter::default()
        },
        ..EventQuery::default()
    };
    let (mut found, next) = events::newest(&request.client, query.clone()).await?;
    for event in &mut found {
        filter::narrow(&query.session, &query.filter, event);
    }
    let step = |label: &str, to: u64| {
        let to = field(to);
        let filters = FILTERS.map(|(name, _)| (name, request.filter(name)));
        let fields = [&[("event", kind)], &filters[..], &[("to", &*to)]].concat();
        link(label, "/log", &fields)
    };
    let older = |next| older_link("Older events →", found.len(), next, |it| step(it, next));
    let steps = [(to > 0).then(|| step("Newest events", 0)), next.map(older)];
    let table = events::table("Events", &found).or(match next {
        Some(_) => UNFINISHED_SEARCH,
        None => "No events found.",
    });
    let page = Page::new(match to {
        0 => "Log".to_owned(),
        to => format!("Log up to event {}", count(to)),
    });
    let page = page.part("filters", "", [filters(request).into(), time_zone()]);
    let mut omissions = omissions(request, &query.filter);
    if next.is_none() {
        omissions.extend(removed_history(request, query.filter.since_ms).await);
    }
    let page = page.part("omissions", "", omissions);
    let page = page.part("events", "", [table, Block::steps(steps)]);
    Ok(if to == 0 { page.live(live) } else { page })
}

/// Says what a filter leaves out that its user may expect.
fn omissions(request: &Request, wanted: &EventFilter) -> Vec<Block> {
    let mut blocks = Vec::from_iter(session_pattern(request));
    if filter::has_exact_principal(wanted) {
        let name = wanted.principal.as_str();
        let filters = FILTERS.map(|(field, _)| match field {
            "user" => (field, name),
            "principal" => (field, ""),
            _ => (field, request.filter(field)),
        });
        let fields = [&[("event", request.filter("event"))], &filters[..]].concat();
        let wider = link(format!("Include {name}/…"), "/log", &fields);
        blocks.push(Block::Text(
            Text::dim("Who selects only this exact name. ") + wider,
        ));
    }
    let kinds = filter::omitted_kinds(wanted);
    if !kinds.is_empty() {
        blocks.push(Block::dim(format!(
            "Similar events are left out: {}.",
            kinds.join(", ")
        )));
    }
    blocks
}

fn filters(request: &Request) -> Form {
    let kinds = Payload::NAMES.iter().copied();
    let kind = Field::filter("event", "Event", request.filter("event"), kinds);
    let others = FILTERS.map(|(name, label)| {
        let field = Field::line(name, label, request.filter(name));
        match name {
            "since" | "until" => field.hint("7d or 2026-11-26"),
            _ => field,
        }
    });
    Form::search("/log", "Filter", [kind].into_iter().chain(others))
}

/// One event with all its fields.
pub(crate) async fn event(request: Request) -> Result {
    let position = request.number("position")?;
    let query = EventQuery::range(0, position).with_limit(1);
    let stored = request.client.newest_events(query).await?.0.pop();
    let stored = stored.filter(|stored| stored.position == position);
    let stored =
        stored.ok_or_else(|| Problem::not_found(format!("there is no event {position}")))?;
    let event = decode_event(&stored)?;
    let json = serde_json::to_string_pretty(&EventJson {
        event: &event,
        hash: &stored.hash,
    });
    let calls = event.payload.calls().into_iter().take(ROWS as usize);
    let calls: Vec<_> = calls
        .map(|call| events::call_link(call.tool, call.id, ""))
        .collect();
    let calls = (calls.len() > 1).then(|| Block::Text(Text::plain("Calls: ") + Text::join(calls)));
    let log = format!("/log?to={position}");
    let steps = [
        (position > 1).then(|| Text::link("← Earlier event", links::event(position - 1))),
        Some(Text::link("The log up to this event", log)),
    ];
    let row = events::table("The event", std::slice::from_ref(&event)).into();
    let steps = Block::steps(steps);
    let fields = values::lines(&json.unwrap_or_default());
    Ok(Page::new(format!("Event {}", count(position)))
        .above(Text::link("Log", "/log".into()) + " / Event")
        .part("event", "", [row].into_iter().chain(calls).chain([steps]))
        .part("fields", "All fields", [fields]))
}
