//! The tools of the cluster.

use snakepit_proto::bridge::SessionUse;
use snakepit_proto::tools::ANY_TOOL;

use super::ROWS;
use crate::html::{Block, Page, Result, Table, Text};
use crate::links::{self, link};
use crate::request::Request;

pub(crate) async fn page(request: Request) -> Result {
    let (session, from) = (request.text("session"), request.text("from"));
    let mut tools = request.client.list_tools().await?.value;
    tools.retain(|tool| tool.spec.name != ANY_TOOL && tool.spec.name.as_str() >= from);
    let rows = tools.iter().take(ROWS as usize).map(|tool| {
        let spec = &tool.spec;
        vec![
            Text::link(&spec.name, links::tool(&spec.name, session)),
            Text::plain(spec.description.trim().lines().next().unwrap_or_default()),
            match spec.session_use() {
                SessionUse::Required => Text::plain("required").unbroken(),
                SessionUse::Optional => Text::plain("optional").unbroken(),
                SessionUse::None | SessionUse::Unspecified => Text::none(),
            },
            Text::join(tool.nodes.iter().map(|node| Text::count(*node))),
            Text::join(
                [("its calls", "/calls"), ("its jobs", "/jobs")]
                    .map(|(label, path)| link(label, path, &[("tool", &spec.name)]).unbroken()),
            ),
        ]
    });
    let columns = ["Tool", "Description", "Session", "Nodes", "Lists"];
    let table = Table::new("Tools", &columns, rows);
    let next = tools.get(ROWS as usize).map(|next| {
        let fields = [("session", session), ("from", &next.spec.name)];
        Block::Steps(vec![link("More tools →", "/tools", &fields)])
    });
    let table = table.or("There are no tools. Add a pool with: snakepit pool add");
    Ok(Page::new("Tools").part("tools", "", [table].into_iter().chain(next)))
}
