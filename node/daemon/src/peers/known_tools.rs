//! Keeps tool specs out of load reports. Nodes poll each other several times a second, and the specs are large and
//! rarely change, so they are only sent when their digest differs.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use prost::Message as _;
use snakepit_proto::peer::CapacityResponse;

/// Sets a report's tools digest, and removes the tools if the requesting node already has that digest.
pub(crate) fn omit_if_known(report: &mut CapacityResponse, known_digest: u64) {
    let mut hasher = DefaultHasher::new();
    for pool in &report.pools {
        (&pool.name, pool.tools.len(), pool.tool_variants.len()).hash(&mut hasher);
        for spec in pool.tools.iter().chain(&pool.tool_variants) {
            spec.encode_to_vec().hash(&mut hasher);
        }
    }
    // A node that knows no tools yet asks with 0.
    report.tools_digest = hasher.finish().max(1);
    if report.tools_digest == known_digest {
        for pool in &mut report.pools {
            (pool.tools, pool.tool_variants) = Default::default();
        }
    }
}

/// Copies the tools from the previous report if the new one omits them.
pub(super) fn restore(report: &mut CapacityResponse, previous: CapacityResponse) {
    if report.tools_digest == previous.tools_digest {
        for (pool, previous) in report.pools.iter_mut().zip(previous.pools) {
            (pool.tools, pool.tool_variants) = (previous.tools, previous.tool_variants);
        }
    }
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::ToolSpec;
    use snakepit_proto::peer::PoolCapacity;

    use super::*;

    fn report(description: &str, known_digest: u64) -> CapacityResponse {
        let tools = vec![ToolSpec {
            description: description.into(),
            ..ToolSpec::default()
        }];
        let mut report = CapacityResponse {
            pools: vec![PoolCapacity {
                tool_variants: tools.clone(),
                tools,
                ..PoolCapacity::default()
            }],
            ..CapacityResponse::default()
        };
        omit_if_known(&mut report, known_digest);
        report
    }

    #[test]
    fn tools_are_sent_only_after_a_change() {
        let first = report("old", 0);
        let mut second = report("old", first.tools_digest);
        assert!(second.pools[0].tools.is_empty());
        restore(&mut second, first.clone());
        assert_eq!(second, first);
        let mut third = report("new", second.tools_digest);
        restore(&mut third, second);
        assert_eq!(third.pools[0].tools[0].description, "new");
    }
}
