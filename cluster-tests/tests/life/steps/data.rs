//! Steps that change subjects, users and the archive.

use std::time::Duration;

use rand::RngExt as _;
use snakepit_client::{EventQuery, NewSession};
use snakepit_cluster_tests::audit;

use crate::life::checks::has_key;
use crate::life::clients::append;
use crate::life::model::{Key, Subject, User, sealed};
use crate::life::{Life, wait_until};

/// Number of events in a segment. Segments of different histories then begin and end at the same positions.
const SEGMENT_EVENTS: u64 = 50;
/// Maximum number of segments that one step makes.
const SEGMENTS_MAX: u64 = 4;

impl Life {
    /// Create a session with one item. A plain one has no subject.
    pub async fn open_session(&self, name: &str, subject: &str) {
        let session = NewSession {
            subject: subject.into(),
            ttl: Some(Duration::from_secs(86_400)),
            ..NewSession::default()
        };
        let client = self.machines.client(self.healthy()[0]);
        client.open_session(name, session).await.unwrap();
        append(client, name, &self.model).await.unwrap();
    }

    /// The new subjects get the first free names, so they often have namesakes in undone histories.
    pub async fn create_subjects(&mut self) {
        let known = self.model.copy().subjects;
        let names = (1..).map(|number| format!("s{number:03}"));
        let names =
            names.filter(|name| !known.contains_key(name) && !self.record.erased.contains(name));
        let names = Vec::from_iter(names.take(self.random.random_range(1..=4)));
        println!("    {names:?}");
        for name in &names {
            self.open_session(&sealed(name), name).await;
        }
        let client = self.machines.client(self.healthy()[0]);
        for found in client.list_subjects().await.unwrap() {
            if names.contains(&found.name) {
                let (key_id, key) = (found.key_id, Key::Present);
                self.record.keys.insert(key_id.clone(), found.name.clone());
                let subject = Subject { key_id, key };
                self.model.lock().subjects.insert(found.name, subject);
            }
        }
    }

    pub async fn erase_any(&mut self) {
        let names = self.model.lock().subjects_with(Key::Present);
        let name = self.pick(&names);
        self.erase(&name).await;
    }

    pub async fn erase(&mut self, name: &str) {
        self.operate(&["subject", "erase", name]).succeed();
        self.record.erased.insert(name.into());
        let key_id = {
            let mut model = self.model.lock();
            let subject = model.subjects.get_mut(name).unwrap();
            subject.key = Key::Erased;
            subject.key_id.clone()
        };
        for machine in self.healthy() {
            let keys = self.machines.data(machine).join("keys");
            wait_until("the erased key is destroyed", || async {
                (!has_key(&keys, &key_id)).then_some(()).ok_or(machine)
            })
            .await;
        }
    }

    /// Returns its connection string.
    pub fn add_user(&mut self, name: &str, role: &'static str) -> String {
        let strings = Vec::new();
        self.model
            .lock()
            .users
            .insert(name.into(), User { role, strings });
        self.issue_token(name, &["user", "add", name, "--role", role])
    }

    pub fn remove_user(&mut self, name: &str) {
        self.operate(&["user", "rm", name]).succeed();
        self.model.lock().users.remove(name);
    }

    fn issue_token(&mut self, name: &str, words: &[&str]) -> String {
        let issued = self.operate(words).succeed();
        let string = issued["connection_string"].as_str().unwrap().to_owned();
        self.record.strings.push((name.into(), string.clone()));
        let mut model = self.model.lock();
        model
            .users
            .get_mut(name)
            .unwrap()
            .strings
            .push(string.clone());
        string
    }

    pub async fn change_users(&mut self) {
        let name = self.pick(&["ann", "bob"]);
        let role = self.model.lock().users.get(name).map(|user| user.role);
        match (role, self.random.random_range(0..3)) {
            (None, _) => drop(self.add_user(name, "admin")),
            (Some("admin"), 0) => {
                self.operate(&["user", "set", name, "--role", "client"])
                    .succeed();
                self.model.lock().users.get_mut(name).unwrap().role = "client";
            }
            (_, 1) => {
                // The second new token ends the one that has leaked.
                for _ in 0..2 {
                    self.issue_token(name, &["user", "renew", name]);
                }
            }
            _ => self.remove_user(name),
        }
        let machine = self.pick(&self.healthy());
        self.check(machine, "the cluster").tokens().await;
    }

    pub async fn archive(&mut self) {
        let machine = self.pick(&self.healthy());
        let position = self.machines.catch_up(machine).await;
        let client = self.machines.client(machine);
        let (_, segments) = client.segments().await.unwrap();
        let archived = segments.last().map_or(0, |segment| segment.last);
        let count = SEGMENTS_MAX.min(position.saturating_sub(archived) / SEGMENT_EVENTS);
        if count == 0 {
            return;
        }
        let last = archived + count * SEGMENT_EVENTS;
        let query = EventQuery {
            from: archived + 1,
            to: last,
            ..EventQuery::default()
        };
        let before = audit::events(client, query.clone()).await;
        for number in 1..=count {
            let through = (archived + number * SEGMENT_EVENTS).to_string();
            self.operate(&["log", "archive", "--through", &through])
                .succeed();
        }
        wait_until("archived events move to files", || async {
            let (_, mut segments) = client.segments().await.unwrap();
            let newest = segments
                .pop()
                .map(|segment| (segment.last, segment.standing));
            (newest == Some((last, "moved".into())))
                .then_some(())
                .ok_or(newest)
        })
        .await;
        let after = audit::events(client, query).await;
        assert!(
            before == after,
            "archiving has replaced events up to {last} with others"
        );
    }

    /// The thorough check of all members.
    pub async fn verify(&mut self) {
        self.heal().await;
        self.await_jobs().await;
        for machine in self.healthy() {
            self.complete_moment_of(machine).await;
            self.check(machine, "the cluster").everything().await;
        }
        self.operate(&["log", "verify"]).succeed();
    }
}
