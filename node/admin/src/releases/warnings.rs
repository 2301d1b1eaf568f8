//! The warnings of a deploy.

use snakepit_client::Client;
use snakepit_report::format::counted;
use snakepit_report::{Error, Notes, Result, failed};

/// Reports each warning once, and keeps them for the result.
#[derive(Debug)]
pub struct Warnings {
    /// The messages so far, without their hints.
    pub messages: Vec<String>,
    /// Whether a warning fails the deploy.
    pub is_strict: bool,
    notes: Notes,
}

impl Warnings {
    /// None so far.
    pub fn new(notes: Notes, is_strict: bool) -> Self {
        Self {
            messages: Vec::new(),
            is_strict,
            notes,
        }
    }

    /// Add a warning, which may end in a hint.
    pub fn add(&mut self, text: &str) {
        let warning = Error::failed(text);
        if !self.messages.contains(&warning.message) {
            warning.tell("warning", self.notes);
            self.messages.push(warning.message);
        }
    }

    /// Add those about a release's settings, and about the pool that they replace.
    pub async fn add_for_pool(
        &mut self,
        client: Option<&Client>,
        pool: &str,
        definition_json: &str,
    ) -> Result {
        if has_size_0(definition_json) {
            self.add("the release has size = 0, so no worker has tested its code");
        }
        let Some(client) = client else { return Ok(()) };
        let releases = client.releases(pool, "").await?;
        let current = releases.pools.into_iter().find_map(|it| it.current);
        let mut pools = client.list_pools().await?.value.into_iter();
        match (pools.find(|it| it.name == pool), current) {
            (Some(pool), Some(current)) if pool.definition_json != current.definition_json => {
                self.add("the release's settings replace those that `pool set` has changed");
            }
            (Some(_), None) => {
                return Err(failed!("pool {pool} exists, and was not deployed").hint(format!(
                    "rename the project, or remove the pool with `snakepit pool rm {pool}`; if `snakepit dev` runs it, deploy to another cluster"
                )));
            }
            _ => {}
        }
        Ok(())
    }

    /// Fail if there are warnings, and they are not allowed.
    pub fn check(&self) -> Result {
        match self.messages.len() as u64 {
            count @ 1.. if self.is_strict => Err(failed!(
                "stopped by --strict after {}; nothing was deployed",
                counted(count, "warning")
            )),
            _ => Ok(()),
        }
    }
}

pub(super) fn has_size_0(definition_json: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(definition_json)
        .is_ok_and(|it| it["size"].as_u64() == Some(0))
}
