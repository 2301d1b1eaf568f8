//! Changes settings of a pool. Only the nodes check the names and values of settings.

use serde_json::Value as Json;
use snakepit_admin::pools;

use super::secrets;
use crate::input::assignments::{Assignment, apply};
use crate::{Context, Result};

/// Change settings of a pool, and return its new version and its previous definition. The change is refused if the pool
/// was changed at the same time. With `sends_secrets`, there is no warning about secrets.
pub(super) async fn change(
    context: &Context,
    name: &str,
    settings: Vec<Assignment>,
    sends_secrets: bool,
) -> Result<(u64, String)> {
    let client = context.client()?;
    let mut pool = pools::fetch_changeable(&client, name).await?;
    let previous = Json::Object(pool.definition.clone()).to_string();
    let environment = pool.definition.get("env").cloned();
    apply(&mut pool.definition, settings)?;
    secrets::warn(environment.as_ref(), &pool.definition, sends_secrets);
    let definition = Json::Object(pool.definition).to_string();
    let request = client.put_pool(name, &definition, pool.version, false);
    Ok((request.await?.value, previous))
}
