//! Charts of the last hour, with the sums of all nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use snakepit_client::Sample;

use super::nodes::Node;
use crate::html::{Block, Chart, Text, count};

/// Length of a sample, in seconds.
const SAMPLE_S: f64 = 10.0;

pub(super) async fn charts(nodes: &BTreeMap<u64, Node>) -> Block {
    let samples = join_all(nodes.values().map(|node| node.client.list_samples())).await;
    let samples = add(samples.into_iter().flatten().collect());
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
        return Block::dim("Metrics appear ten seconds after a node starts.");
    };
    let chart = |title, value: fn(&Sample) -> f64| {
        let points: Vec<_> = samples
            .iter()
            .map(|sample| (sample.time_ms as f64, value(sample)))
            .collect();
        let ends = [first, last].map(|sample| Text::time(sample.time_ms));
        Chart::new(Some(0.0), title, &points, &amount, ends)
    };
    Block::Charts(vec![
        chart("Requests per second", |sample| {
            sample.requests as f64 / SAMPLE_S
        }),
        chart("Mean request latency, ms", |sample| {
            sample.requests_us as f64 / sample.requests.max(1) as f64 / 1_000.0
        }),
        chart("Tool calls per second", |sample| {
            sample.calls as f64 / SAMPLE_S
        }),
        chart("Queued calls", |sample| sample.queued.into()),
        chart("Ready workers", |sample| sample.workers_ready.into()),
    ])
}

/// Add the samples of the same time. Those that the slowest node has not taken yet are left out.
fn add(nodes: Vec<Vec<Sample>>) -> Vec<Sample> {
    let ends = nodes
        .iter()
        .filter_map(|samples| Some(samples.last()?.time_ms));
    let newest_ms = ends.clone().max().unwrap_or(0);
    // The time of a node stands still while it is cut off from the others.
    let ends = ends.filter(|end_ms| (newest_ms - end_ms) as f64 <= 1_000.0 * SAMPLE_S);
    let end_ms = ends.min().unwrap_or(0);
    let mut sums: BTreeMap<u64, Sample> = BTreeMap::new();
    for sample in nodes
        .into_iter()
        .flatten()
        .filter(|sample| sample.time_ms <= end_ms)
    {
        let sum = sums.entry(sample.time_ms).or_default();
        sum.time_ms = sample.time_ms;
        sum.requests += sample.requests;
        sum.requests_us += sample.requests_us;
        sum.calls += sample.calls;
        sum.queued += sample.queued;
        sum.workers_ready += sample.workers_ready;
    }
    sums.into_values().collect()
}

fn amount(value: f64) -> String {
    match value < 100.0 && value.fract() != 0.0 {
        true => format!("{value:.1}"),
        false => count(value.round() as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_sums_are_shown() {
        let node = |times: &[u64]| {
            let sample = |time_s: &u64| Sample {
                time_ms: time_s * 1_000,
                calls: 1,
                ..Sample::default()
            };
            times.iter().map(sample).collect()
        };
        let sums = add(vec![
            node(&[10, 20, 30]),
            node(&[20]),
            node(&[10]),
            node(&[]),
        ]);
        let sums: Vec<_> = sums.iter().map(|sum| (sum.time_ms, sum.calls)).collect();
        assert_eq!(sums, [(10_000, 2), (20_000, 2)]);
    }
}
