//! What a pool reports to other nodes about the versions of its workers.

use snakepit_proto::peer::PoolCapacity;
use snakepit_proto::tools::ANY_TOOL;

use super::*;

/// The report of an offer whose workers have these tools, as names and descriptions. The last worker is the newest.
fn report_of(workers: &[&[(&str, &str)]]) -> PoolCapacity {
    let mut bench = Bench::of_kind(PoolKind::Offer);
    for (key, tools) in (1..).zip(workers) {
        let spec = |&(name, description): &(&str, &str)| ToolSpec {
            name: name.into(),
            description: description.into(),
            ..ToolSpec::default()
        };
        let hello = worker_proto::Hello {
            tools: tools.iter().map(spec).collect(),
            code: format!("{key:012x}"),
            ..hello(1, 1, &[])
        };
        bench.join(key, hello);
    }
    let mut report = PoolCapacity::default();
    bench.state.report_tools(&mut report, bench.now);
    report
}

#[test]
fn every_differing_spec_is_reported_once_however_large() {
    let large = "d".repeat(5 << 20);
    let report = report_of(&[
        &[("a", &large), ("b", "old")],
        &[("a", &large), ("b", "new"), ("c", "removed")],
        &[("a", "new"), ("b", "new")],
    ]);
    let variants = report.tool_variants.iter();
    let variants = Vec::from_iter(variants.map(|it| (it.name.as_str(), it.description.len())));
    assert_eq!(variants, [("a", large.len()), ("b", 3), ("c", 7)]);
    let indexes = Vec::from_iter(report.all_versions.into_iter().map(|it| it.variants));
    assert_eq!(indexes, [vec![0, 1], vec![0, 2], vec![]]);
}

#[test]
fn a_version_without_a_spec_does_not_inherit_the_newest_one() {
    let report = report_of(&[&[(ANY_TOOL, "")], &[("b", "")], &[("a", "")]]);
    let versions = report.all_versions.into_iter();
    let lacks = Vec::from_iter(versions.map(|it| (it.undeclared_tools, it.missing_tools)));
    assert_eq!(
        lacks,
        [(vec![0], vec![]), (vec![], vec![0]), (vec![], vec![])]
    );
}
