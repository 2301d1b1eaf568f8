//! Help texts for metrics. They come from the manual, so each metric is described only once.

use metrics::{describe_counter, describe_gauge, describe_histogram};

const MANUAL: &str = include_str!("../../../../docs/reference/metrics.md");

/// Registers a help text for each row of the manual's tables.
pub(super) fn describe() {
    for row in MANUAL.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let [_, name, kind, _, meaning, ..] = cells[..] else {
            continue;
        };
        let (name, help) = (name.trim_matches('`'), strip_markdown(meaning));
        match kind {
            "counter" => describe_counter!(name, help),
            "histogram" => describe_histogram!(name, help),
            _ => describe_gauge!(name, help),
        }
    }
}

/// Strips code marks and link targets from Markdown.
fn strip_markdown(markdown: &str) -> String {
    let mut parts = markdown.split("](");
    let first = parts.next().unwrap_or_default();
    let others = parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest));
    let text: String = [first].into_iter().chain(others).collect();
    text.replace(['`', '['], "")
}
