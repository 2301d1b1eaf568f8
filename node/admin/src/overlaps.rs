//! Finds tools that several pools offer although their adapters or their code are different. A call that names no pool
//! then fails, goes to the pool of the highest rank, or goes to either version of one adapter.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use crate::pools::PoolStatus;

/// For each tool, the pools that offer it.
pub fn pools_by_tool(pools: &[PoolStatus]) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut tools: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for pool in pools {
        for tool in pool.nodes.iter().flat_map(|node| &node.tools) {
            tools.entry(tool).or_default().insert(&pool.name);
        }
    }
    tools
}

/// A sentence for each group of pools with different adapters or code, and a tool of the same name. If `wanted` is given, only
/// for groups with this pool.
pub fn overlaps(pools: &[PoolStatus], wanted: Option<&str>) -> Vec<String> {
    let adapters = pools.iter().map(|pool| {
        let adapter = pool.definition.get("adapter").and_then(Json::as_str);
        // Processes that offer tools have no adapter. Each name stands for other code.
        let adapter = adapter.filter(|name| !name.is_empty());
        (pool.name.as_str(), adapter.unwrap_or(&pool.name))
    });
    let adapters: BTreeMap<_, _> = adapters.collect();
    let code = pools.iter().map(|pool| (pool.name.as_str(), pool.code()));
    let code: BTreeMap<_, _> = code.filter(|(_, code)| !code.is_empty()).collect();
    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (tool, pools) in pools_by_tool(pools) {
        let different: BTreeSet<_> = pools.iter().map(|pool| adapters[pool]).collect();
        let codes: BTreeSet<_> = pools.iter().filter_map(|pool| code.get(pool)).collect();
        let what = match (different.len(), codes.len()) {
            (2.., _) => "adapters",
            (_, 2..) => "code",
            _ => continue,
        };
        if wanted.is_none_or(|wanted| pools.contains(wanted)) {
            groups.entry((pools, what)).or_default().push(tool);
        }
    }
    let groups = groups.into_iter().map(|((pools, what), tools)| {
        let pools: Vec<_> = pools.into_iter().collect();
        format!(
            "the pools {} have different {what}, but tools with the same name: {}",
            pools.join(" and "),
            tools.join(", ")
        )
    });
    groups.collect()
}

/// How to call the tool that is meant.
pub const REMEDY: &str =
    "callers must choose a pool with --pool or pool=, unless you rename the tools";

#[cfg(test)]
mod tests {
    use serde_json::json;
    use snakepit_client::Pool;

    use super::*;

    #[test]
    fn only_pools_with_different_adapters_overlap() {
        let pool = |name: &str, adapter: &str, tools: &[&str]| PoolStatus {
            name: name.into(),
            definition: [("adapter".to_owned(), json!(adapter))]
                .into_iter()
                .collect(),
            nodes: vec![Pool {
                tools: tools.iter().map(|tool| (*tool).to_owned()).collect(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let pools = [
            pool("live", "production", &["send_mail", "log"]),
            pool("more", "production", &["send_mail", "log"]),
            pool("other", "x", &["y"]),
            pool("test", "staging", &["send_mail"]),
        ];
        let found = overlaps(&pools, None);
        let expected = "the pools live and more and test have different adapters, but tools with the same name: send_mail";
        assert_eq!(found, [expected]);
        assert_eq!(overlaps(&pools, Some("test")).len(), 1);
        assert_eq!(overlaps(&pools, Some("other")), [""; 0]);
        assert_eq!(overlaps(&pools[..2], None), [""; 0]);
        let mut pair = pools[..2].to_vec();
        pair[0].nodes[0].code = vec!["a".into()];
        assert_eq!(overlaps(&pair, None), [""; 0], "old workers report no code");
        pair[1].nodes[0].code = vec!["b".into()];
        assert!(overlaps(&pair, None)[0].contains("live and more have different code"));
    }
}
