//! A session at any moment, and what has changed since another one.

use std::collections::BTreeMap;

use snakepit_client::{SessionView, VariableView, ViewSessionRequest};
use snakepit_evidence::removal;

use super::values::{self, VALUE_CHARS};
use super::{ROWS, jobs, time_zone};
use crate::events::{author, through};
use crate::html::{Block, Field, Form, Page, Problem, Result, Table, Text, Timeline};
use crate::links::{self, field, link, url};
use crate::live::{self, Subject};
use crate::request::{Request, number, parse_time_ms};

/// The variables of two moments with the same name.
type Pair<'a> = (Option<&'a VariableView>, Option<&'a VariableView>);

/// What the address of the page names.
#[derive(Clone, Copy)]
struct Address<'a> {
    id: &'a str,
    /// Both moments are positions or times, or empty.
    at: &'a str,
    compare: &'a str,
    /// The name of the first variable.
    from: &'a str,
}

impl Address<'_> {
    fn url(&self) -> String {
        let fields = [
            ("id", self.id),
            ("at", self.at),
            ("compare", self.compare),
            ("from", self.from),
        ];
        url("/session", &fields)
    }

    fn form(&self) -> Form {
        let fields = [
            Field::hidden("id", self.id),
            Field::line("at", "Point in time", self.at).hint("now, position or time"),
            Field::line("compare", "Compare with", self.compare).hint("position or time"),
            Field::line("from", "Start at name", self.from).hint("first variable"),
        ];
        Form::search("/session", "Show", fields)
    }

    fn link_at(&self, label: &str, position: u64) -> Text {
        let at = &field(position);
        Text::link(label, Address { at, ..*self }.url())
    }
}

pub(crate) async fn page(request: Request) -> Result {
    let address = Address {
        id: request.required("id")?,
        at: request.text("at").trim(),
        compare: request.text("compare").trim(),
        from: request.text("from"),
    };
    let page = show(&request, address).await;
    page.map_err(|problem| match (address.at, address.compare) {
        ("", "") => problem,
        _ => problem.with_form(address.form()),
    })
}

async fn show(request: &Request, address: Address<'_>) -> Result {
    let id = address.id;
    let live = live::start(request, Subject::Session(id)).await?;
    let view = view_at(request, &address, address.at).await?;
    if view.last_position == 0 {
        let removals = removal::of_cluster(&request.client).await;
        let problem = removal::of_missing_session(&removals, id);
        let problem = problem.unwrap_or_else(|| format!("session {id} has never existed"));
        return Err(Problem::not_found(format!(
            "{problem}; hint: search for it on the Cluster page"
        )));
    }
    let other = match address.compare {
        "" => None,
        moment => Some(view_at(request, &address, moment).await?),
    };
    // Past states have no jobs.
    let jobs = match view.exists && view.position == view.last_position {
        true => jobs::of_session(&request.client, id).await,
        false => Vec::new(),
    };
    let variables = variables(&address, &view, other.as_ref());
    Ok(Page::new(id)
        .above(Text::link("Cluster", "/".into()) + " / Session")
        .live(live)
        .part("facts", "", [facts(id, &view)])
        .part("slider", "", [timeline(&address, &view)])
        .part("moment", "", moment(&address, &view))
        .part("moments", "", [address.form().into(), time_zone()])
        .part("variables", "Variables", variables)
        .part("jobs", if jobs.is_empty() { "" } else { "Open jobs" }, jobs))
}

async fn view_at(request: &Request, address: &Address<'_>, moment: &str) -> Result<SessionView> {
    let (at_position, at_ms) = parse_moment(moment).ok_or_else(|| {
        Problem::invalid(format!(
            "{moment:.100} is not a valid point in time; hint: use a log position, or a time such as 2026-12-22 14:05:00, 2026-12-22, or 10m for ten minutes ago"
        ))
    })?;
    let view = request.client.view_session(ViewSessionRequest {
        session_id: address.id.to_owned(),
        at_position,
        at_ms,
        first_name: address.from.to_owned(),
        page_size: ROWS as i32,
        value_chars_max: VALUE_CHARS,
    });
    Ok(view.await?)
}

/// A position and a time in milliseconds, of which at least one is 0. Both are 0 for now.
fn parse_moment(text: &str) -> Option<(u64, u64)> {
    if text.eq_ignore_ascii_case("now") {
        return Some((0, 0));
    }
    if let Some(position) = number(text) {
        return Some((position, 0));
    }
    // Pages show whole seconds, so a time means the end of its second.
    let time_ms = parse_time_ms(text).ok()?;
    Some((0, time_ms + if time_ms % 1_000 == 0 { 999 } else { 0 }))
}

fn facts(id: &str, view: &SessionView) -> Block {
    let mut facts = Vec::new();
    if view.exists {
        let mut created = Text::time(view.created_ms);
        if let Some(cause) = view.creator.as_ref().filter(|it| !it.principal.is_empty()) {
            created = created + " by " + author(cause);
        }
        facts.push(("Created", created));
        facts.push(("Expires if idle", Text::time(view.expires_ms)));
        facts.push(("Variables", Text::count(view.variable_count)));
    }
    let log = link("all events", "/log", &[("session", id)]);
    let tools = link("call a tool", "/tools", &[("session", id)]);
    let calls = link("its calls", "/calls", &[("session", id)]);
    let jobs = link("its jobs", "/jobs", &[("session", id)]);
    let jobs = view.exists.then_some(jobs);
    let more = [log, calls].into_iter().chain(jobs).chain([tools]);
    facts.push(("More", Text::join(more)));
    Block::Facts(facts)
}

fn timeline(address: &Address<'_>, view: &SessionView) -> Block {
    let fields = [
        ("id", address.id),
        ("compare", address.compare),
        ("from", address.from),
    ];
    // Between two events of the session, the knob stays where the user has left it.
    let position = number(address.at)
        .filter(|at| *at > 0)
        .unwrap_or(view.position);
    Block::Timeline(Timeline {
        fields: fields.map(|(name, value)| (name, value.to_owned())).into(),
        first: view.first_position,
        last: view.last_position,
        position: position.clamp(view.first_position, view.last_position),
        changes: view.changes.clone(),
    })
}

/// The last change at this moment, and the links to other moments.
fn moment(address: &Address<'_>, view: &SessionView) -> Vec<Block> {
    let next = view
        .changes
        .partition_point(|change| *change <= view.position);
    let change = |index: usize| view.changes.get(index).copied();
    let [earlier, present, later] = [2, 1, 0].map(|back| change(next.wrapping_sub(back)));
    let step = |label, position: Option<u64>, class| match position {
        Some(position) => address.link_at(label, position).class(class),
        None => Text::dim(label),
    };
    let mut steps = vec![
        step("← Earlier change", earlier, "earlier"),
        step("Later change →", later, "later"),
        step("Now", (!address.at.is_empty()).then_some(0), ""),
    ];
    if let Some(earlier) = earlier {
        let comparison = Address {
            at: &field(present.unwrap_or(view.position)),
            compare: &field(earlier),
            ..*address
        };
        let label = "Compare with the previous state";
        steps.push(Text::link(label, comparison.url()));
    }
    let Some((cause, position)) = view.cause.as_ref().zip(present) else {
        return vec![Block::Steps(steps)];
    };
    let when = if address.at.is_empty() {
        "Now"
    } else {
        "At this point"
    };
    let event = Text::link(format!("event {position}"), links::event(position));
    let mut last = Text::plain(when).class("good")
        + ", the last change is "
        + event
        + " of "
        + Text::time(view.time_ms);
    if !cause.principal.is_empty() {
        last = last + ", by " + author(cause);
    }
    if !cause.call_id.is_empty() {
        last = last + ", through " + through(cause, address.id);
    }
    vec![Block::Text(last + "."), Block::Steps(steps)]
}

fn variables(address: &Address<'_>, view: &SessionView, other: Option<&SessionView>) -> Vec<Block> {
    let mut blocks = Vec::new();
    if !view.exists {
        blocks.push(Block::note(match view.position {
            0 => "The session did not exist yet at this point.",
            _ => "The session had expired or been deleted by this point. Move the slider back to see its variables.",
        }));
    }
    let (pairs, next_name) = pairs(view, other);
    let before = other.map(|other| format!("At {}", other.position));
    let mut columns = vec![
        "Variable", "Type", "Value", "Version", "Changed", "Who", "Through",
    ];
    if let Some(before) = &before {
        columns.splice(3..3, ["Difference", before]);
    }
    let rows = pairs
        .iter()
        .map(|(name, pair)| row(address.id, name, *pair, other.is_some()));
    if view.exists || !pairs.is_empty() {
        blocks.push(Table::new("Variables", &columns, rows).or("There are no variables."));
    }
    let page = |label, from| Text::link(label, Address { from, ..*address }.url());
    let first = (!address.from.is_empty()).then(|| page("First variables", ""));
    let more = next_name.map(|from| page("More variables →", from));
    blocks.push(Block::steps([first, more]));
    blocks
}

/// The variables of both moments as far as both pages go, and the name with which the next page begins.
fn pairs<'a>(
    view: &'a SessionView,
    other: Option<&'a SessionView>,
) -> (BTreeMap<&'a str, Pair<'a>>, Option<&'a str>) {
    let mut pairs: BTreeMap<&str, Pair<'_>> = BTreeMap::new();
    for variable in &view.variables {
        pairs.entry(&variable.name).or_default().0 = Some(variable);
    }
    for variable in other.iter().flat_map(|other| &other.variables) {
        pairs.entry(&variable.name).or_default().1 = Some(variable);
    }
    let ends = [view]
        .into_iter()
        .chain(other)
        .map(|view| view.next_name.as_str());
    let ends = ends.filter(|name| !name.is_empty());
    let next_name = ends.chain(pairs.keys().nth(ROWS as usize).copied()).min();
    pairs.retain(|name, _| next_name.is_none_or(|next| *name < next));
    (pairs, next_name)
}

fn row(session: &str, name: &str, (variable, other): Pair<'_>, is_comparison: bool) -> Vec<Text> {
    let difference = match (variable, other) {
        (Some(variable), Some(other)) if variable.position == other.position => None,
        (Some(_), Some(_)) => Some("changed"),
        (Some(_), None) => Some("added"),
        (None, _) => Some("missing"),
    };
    let class = if is_comparison && difference.is_some() {
        "changed"
    } else {
        "code"
    };
    let known = variable.filter(|variable| variable.refusal.is_empty());
    let cell = |show: &dyn Fn(&VariableView) -> Text| known.map_or_else(Text::none, show);
    let cause = known.and_then(|variable| variable.cause.as_ref());
    let mut cells = vec![
        Text::link(name, links::variable(session, name, 0)),
        cell(&|variable| Text::plain(&variable.r#type).unbroken()),
        variable.map_or_else(Text::none, |variable| {
            values::of_view(session, variable, class)
        }),
        cell(&|variable| Text::count(variable.version)),
        cell(&|variable| Text::time(variable.time_ms)),
        cell(&|_| cause.map_or_else(|| Text::dim("unknown"), author)),
        cause.map_or_else(Text::none, |cause| through(cause, session)),
    ];
    if is_comparison {
        let before = other.filter(|_| difference.is_some());
        let before =
            before.map_or_else(Text::none, |other| values::of_view(session, other, "code"));
        let difference = difference.map_or_else(|| Text::dim("same"), Text::good);
        cells.splice(3..3, [difference, before]);
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_pages_show_them() {
        for (text, expected) in [
            ("", Some((0, 0))),
            ("Now", Some((0, 0))),
            ("48,102", Some((48_102, 0))),
            ("2023-11-14 22:13:20 UTC", Some((0, 1_700_000_000_999))),
            (
                "2023-11-14T23:13:20.123+01:00",
                Some((0, 1_700_000_000_123)),
            ),
            ("2023-11-14 22:13:20", Some((0, 1_700_000_000_999))),
            ("2023-11-14", Some((0, 1_699_920_000_999))),
            ("-1", None),
        ] {
            assert_eq!(parse_moment(text), expected, "{text}");
        }
    }

    #[test]
    fn a_comparison_ends_where_either_page_ends() {
        let view = |names: &[&str], next_name: &str| SessionView {
            variables: names
                .iter()
                .map(|&name| VariableView {
                    name: name.into(),
                    ..VariableView::default()
                })
                .collect(),
            next_name: next_name.into(),
            ..SessionView::default()
        };
        let (one, other) = (view(&["a", "b"], "c"), view(&["b", "d"], ""));
        let (pairs, next_name) = pairs(&one, Some(&other));
        assert_eq!(
            (pairs.into_keys().collect(), next_name),
            (vec!["a", "b"], Some("c"))
        );
    }
}
