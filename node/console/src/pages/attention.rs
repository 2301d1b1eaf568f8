//! The numbers of failed, blocked and asking jobs by tool, each linked to its list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use snakepit_client::{Attention, JobTotals};

use super::ROWS;
use crate::html::{Block, Table, Text, count};
use crate::links::link;
use crate::overview::Overview;

pub(super) fn blocks(overview: &Overview) -> Vec<Block> {
    let all = match &overview.totals {
        Ok(all) => all,
        Err(error) => return vec![Block::problem(error)],
    };
    let mut sums = BTreeMap::<&str, u64>::new();
    for total in all.iter().flat_map(|(_, totals)| &totals.tools) {
        *sums.entry(&total.example.tool).or_default() += total.count;
    }
    let mut tools: Vec<_> = sums.keys().copied().collect();
    tools.sort_by_key(|tool| Reverse(sums[tool]));
    let row = |label: &str, tool: &str| -> Vec<Text> {
        let cells = all
            .iter()
            .map(|(attention, totals)| cell(*attention, totals, tool));
        [Text::plain(label)].into_iter().chain(cells).collect()
    };
    let rows = tools.iter().take(ROWS as usize).map(|tool| row(tool, tool));
    let total = (tools.len() > 1).then(|| row("All tools", ""));
    let failed = format!("Failed in {}h", Attention::FAILED_HOURS);
    let columns = ["Tool", &failed, "Blocked", "Asking"];
    let table = Table::new("Jobs that need attention", &columns, rows.chain(total));
    let is_complete = all.iter().all(|(_, totals)| totals.is_complete);
    let mut blocks = Vec::new();
    if is_complete || !tools.is_empty() {
        blocks.push(table.or("No recently failed, blocked or asking jobs found."));
    }
    let hidden = tools.len().saturating_sub(ROWS as usize) as u64;
    blocks.extend(Block::not_shown(hidden, "more tool"));
    for (attention, _) in all.iter().filter(|(_, totals)| !totals.is_complete) {
        let state = attention.state();
        let text = Text::plain(format!(
            "The search for {state} jobs stopped early, so some may be missing. "
        ));
        blocks.push(Block::Note(
            text + link("List them", "/jobs", &[("state", state)]),
        ));
    }
    blocks
}

/// `tool` is empty for all tools.
fn cell(attention: Attention, totals: &JobTotals, tool: &str) -> Text {
    let number = match tool {
        "" => totals.total(),
        tool => totals.of(tool),
    };
    if number == 0 && totals.is_complete {
        return Text::dim("0");
    }
    let (since, class) = match attention {
        Attention::Failed => (format!("{}h", Attention::FAILED_HOURS), "bad"),
        Attention::Blocked => (String::new(), "bad"),
        Attention::Asking => (String::new(), "number"),
    };
    let fields = [
        ("state", attention.state()),
        ("tool", tool),
        ("since", &since),
    ];
    let bound = if totals.is_complete { "" } else { "≥ " };
    link(format!("{bound}{}", count(number)), "/jobs", &fields).class(class)
}
