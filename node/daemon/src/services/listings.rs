//! Keeps lists of tools, pools and workers within the message size limit. Externally started workers can make these
//! lists arbitrarily long, so their entries (called offers) are dropped first or listed last.

use prost::Message;
use snakepit_pool::PoolKind;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::cluster::ListToolsResponse;
use snakepit_proto::cluster::list_tools_response::Tool;

use crate::tools::ListedTool;

/// The largest response that clients accept. `limits.message_bytes_max` doesn't apply to operator requests.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The metadata key that marks a tool whose description didn't fit into the response.
const SHORTENED_KEY: &str = "shortened";
/// Space reserved for a response's fields other than its list and page token.
const OVERHEAD_BYTES: usize = 32;

/// The encoded size of an item in a response.
fn item_bytes(item: &impl Message) -> usize {
    prost::encoding::message::encoded_len(1, item)
}

/// Removes items until the rest fit, starting with the largest ones that external workers have offered. Returns how
/// many were removed.
pub(crate) fn drop_until_fits<T: Message>(
    items: &mut Vec<T>,
    bytes_max: usize,
    is_offer: impl Fn(&T) -> bool,
) -> u64 {
    let mut bytes: usize = items.iter().map(item_bytes).sum();
    let mut removal_order: Vec<_> = (0..items.len()).collect();
    removal_order.sort_by_cached_key(|&index| (is_offer(&items[index]), item_bytes(&items[index])));
    let mut is_kept = vec![true; items.len()];
    while bytes + OVERHEAD_BYTES > bytes_max
        && let Some(index) = removal_order.pop()
    {
        bytes -= item_bytes(&items[index]);
        is_kept[index] = false;
    }
    let left_out = items.len() - removal_order.len();
    let mut is_kept = is_kept.into_iter();
    items.retain(|_| is_kept.next() == Some(true));
    left_out as u64
}

/// The page of tools after a page token, sorted by name. Tools from pools come on earlier pages than offered tools.
pub(crate) fn page_of_tools(
    tools: Vec<ListedTool>,
    after: &str,
    bytes_max: usize,
) -> ListToolsResponse {
    let with_sort_key = |tool: ListedTool| {
        let key = format!(
            "{}{}",
            u8::from(tool.kind == PoolKind::Offer),
            tool.spec.name
        );
        let (spec, nodes) = (Some(tool.spec), tool.nodes);
        (key, Tool { spec, nodes })
    };
    let mut tools: Vec<_> = tools.into_iter().map(with_sort_key).collect();
    tools.retain(|(key, _)| key.as_str() > after);
    tools.sort_by(|one, other| one.0.cmp(&other.0));
    let mut tools = tools.into_iter().peekable();
    let (mut page, mut bytes) = (ListToolsResponse::default(), OVERHEAD_BYTES);
    while let Some((key, mut tool)) = tools.next() {
        let token = tools.peek().map_or_else(String::new, |_| key);
        if bytes + item_bytes(&tool) + token.len() > bytes_max {
            if !page.tools.is_empty() {
                break;
            }
            tool.spec = tool.spec.map(without_description);
        }
        bytes += item_bytes(&tool);
        page.tools.push(tool);
        page.next_page_token = token;
    }
    let name = |tool: &Tool| tool.spec.as_ref().map(|spec| spec.name.clone());
    page.tools.sort_by_cached_key(name);
    page
}

fn without_description(spec: ToolSpec) -> ToolSpec {
    ToolSpec {
        name: spec.name,
        description: "(This tool's description is too large to include in the response.)".into(),
        metadata: [(SHORTENED_KEY.to_owned(), "true".to_owned())].into(),
        supports_streaming: spec.supports_streaming,
        session: spec.session,
        ..ToolSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use snakepit_proto::cluster::Pool;

    use super::*;

    /// The names on each page, given tools with these names and sizes. Names that start with `o` are offered tools.
    fn pages(tools: &[(&str, usize)], bytes_max: usize) -> Vec<String> {
        let tool = |&(name, bytes): &(&str, usize)| ListedTool {
            spec: ToolSpec {
                name: name.into(),
                description: "d".repeat(bytes),
                ..ToolSpec::default()
            },
            kind: match name.starts_with('o') {
                true => PoolKind::Offer,
                false => PoolKind::Managed,
            },
            nodes: vec![1],
        };
        let (mut pages, mut token) = (Vec::new(), String::new());
        loop {
            let page = page_of_tools(tools.iter().map(tool).collect(), &token, bytes_max);
            assert!(page.encoded_len() <= bytes_max);
            let specs = page.tools.into_iter().filter_map(|tool| tool.spec);
            let name = |spec: ToolSpec| match spec.metadata.contains_key(SHORTENED_KEY) {
                true => format!("({})", spec.name),
                false => spec.name,
            };
            pages.push(specs.map(name).collect::<Vec<_>>().join(" "));
            token = page.next_page_token;
            if token.is_empty() {
                return pages;
            }
        }
    }

    #[test]
    fn pool_tools_are_listed_before_offered_tools() {
        let tools = [("a", 400), ("o1", 400), ("o2", 2_000), ("z", 400)];
        assert_eq!(pages(&tools, 4_000), ["a o1 o2 z"]);
        assert_eq!(pages(&tools, 1_000), ["a z", "o1", "(o2)"]);
        assert_eq!(pages(&[], 1_000), [""]);
    }

    #[test]
    fn the_largest_offers_are_left_out_first() {
        let pool = |(name, bytes): (&str, usize)| Pool {
            name: name.into(),
            problem: "p".repeat(bytes),
            ..Pool::default()
        };
        for (bytes_max, kept, left_out) in [(2_000, "o1 o2 p", 0), (1_000, "o2 p", 1), (9, "", 3)] {
            let mut pools = Vec::from([("o1", 300), ("o2", 100), ("p", 600)].map(pool));
            let is_offer = |pool: &Pool| pool.name.starts_with('o');
            assert_eq!(drop_until_fits(&mut pools, bytes_max, is_offer), left_out);
            let names: Vec<_> = pools.into_iter().map(|pool| pool.name).collect();
            assert_eq!(names.join(" "), kept);
        }
    }
}
