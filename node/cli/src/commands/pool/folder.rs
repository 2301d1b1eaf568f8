//! Remembers the folder of an adapter. Otherwise, the pool would break as soon as somebody starts the cluster in another
//! folder.

use serde_json::{Map, Value as Json};
use snakepit_client::Client;
use snakepit_local::Record;
use snakepit_local::python::folder_of;

/// Set the working directory of a pool's workers to the current one, if the adapter is in it. This is possible only if the
/// nodes run on this machine.
pub(super) fn remember(client: &Client, settings: &mut Map<String, Json>) {
    let is_chosen = ["cwd", "command"]
        .iter()
        .any(|name| settings.contains_key(*name));
    let adapter = settings.get("adapter").and_then(Json::as_str);
    if let Some(folder) = adapter.and_then(folder_of)
        && !is_chosen
        && runs_here(client)
    {
        settings.insert("cwd".to_owned(), Json::String(folder));
    }
}

/// Whether the client is connected to the local cluster in the user's directory.
fn runs_here(client: &Client) -> bool {
    let record = Record::of_user().ok().flatten();
    let endpoints: Vec<_> = client.endpoints().iter().map(ToString::to_string).collect();
    let nodes = record.map_or(Vec::new(), |record| record.nodes);
    let mut running = nodes.iter().filter(|node| node.running().is_some());
    running.any(|node| endpoints.contains(&node.client))
}
