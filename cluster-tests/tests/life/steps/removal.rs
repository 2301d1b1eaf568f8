//! The step that removes a session from the history, and then deletes the old backup.

use std::fs;
use std::time::Duration;

use serde_json::json;
use snakepit_client::{Commit, EventQuery, NewSession};
use snakepit_cluster_tests::audit;
use snakepit_cluster_tests::settings::quoted;

use super::restores::Source;
use crate::life::Life;
use crate::life::machines::text;

/// A little more than the minimum age of a cut.
const OUTAGE_S: i64 = 11 * 60;

impl Life {
    pub async fn remove_history(&mut self) {
        let machine = self.healthy()[0];
        let name = format!("removed-{}", self.machines.catch_up(machine).await);
        let (client, secret) = (self.machines.client(machine), json!("a secret"));
        let session = NewSession {
            ttl: Some(Duration::from_secs(86_400)),
            ..NewSession::default()
        };
        client.open_session(&name, session).await.unwrap();
        let write = Commit::default().set("x", &secret);
        client.commit(&name, write).await.unwrap();
        client.delete_session(&name).await.unwrap();

        let directories = self.disaster().await;
        self.machines.advance_clocks(OUTAGE_S);
        if self.dir.path().join("archive").exists() {
            let archive = quoted(&text(&self.dir.path().join(&name)));
            let spec = &mut self.machines.cluster.spec;
            *spec = spec.clone().set("audit.archive_dir", archive);
        }
        let had_backups = !std::mem::take(&mut self.backups).is_empty();
        let option = self.pick(&[["--remove-before", "0s"], ["--remove-session", &name]]);
        self.restore_after(directories, Source::Majority, &option)
            .await;

        let machine = self.healthy()[0];
        let query = EventQuery::default().in_session(&name);
        let left = audit::events(self.machines.client(machine), query).await;
        assert!(left.is_empty(), "the removal has left {left:?}");
        self.operate(&["log", "verify"]).succeed();
        if had_backups {
            self.check_backup_is_refused(&self.machines, &[machine], "the rewritten cluster");
            fs::remove_dir_all(self.backup_folder()).unwrap();
        }
    }
}
