//! What a cluster must contain. A restore continues with a copy of an earlier model, so each history has its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The position of the last event, if this is a remembered moment.
    pub position: u64,
    /// The list in each session.
    pub sessions: BTreeMap<String, Items>,
    pub subjects: BTreeMap<String, Subject>,
    pub users: BTreeMap<String, User>,
    /// Jobs that wait until a step releases them.
    pub held: Vec<HeldJob>,
    /// Earlier moments of this history.
    pub moments: Vec<Arc<Model>>,
}

/// The items of a list. Each is a number that is used only once in a life.
#[derive(Clone, Debug, Default)]
pub struct Items {
    /// The list must have these.
    pub acknowledged: BTreeSet<u64>,
    /// It may have these, and no others.
    pub sent: BTreeSet<u64>,
    /// The session must have a job for each of these, whose name is the item.
    pub submitted: BTreeSet<u64>,
}

#[derive(Clone, Debug)]
pub struct HeldJob {
    pub session: String,
    pub item: u64,
    pub user: String,
}

#[derive(Clone, Debug)]
pub struct Subject {
    pub key_id: String,
    pub key: Key,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Present,
    /// A restore did not get it.
    Lost,
    Erased,
}

#[derive(Clone, Debug)]
pub struct User {
    pub role: &'static str,
    /// Connection strings, the newest one last. The last two work.
    pub strings: Vec<String>,
}

/// What has happened in any history.
#[derive(Debug, Default)]
pub struct Record {
    /// The name of the subject for each key id.
    pub keys: BTreeMap<String, String>,
    /// Names of erased subjects.
    pub erased: BTreeSet<String>,
    /// Each connection string with the name of its user, the newest one last.
    pub strings: Vec<(String, String)>,
}

/// A successful run of `snakepit backup`.
#[derive(Clone, Debug)]
pub struct Backup {
    pub manifest: PathBuf,
    pub model: Model,
}

/// The folder of `snakepit backup --keys`.
#[derive(Debug, Default)]
pub struct KeyCopies {
    pub exists: bool,
    pub ids: BTreeSet<String>,
    /// Names of the subjects that it knows as erased.
    pub erased: BTreeSet<String>,
}

/// The session of a subject.
pub fn sealed(subject: &str) -> String {
    format!("sealed:{subject}")
}

impl Model {
    /// A moment between this one and a later one of the same history.
    pub fn until(mut self, later: &Self) -> Self {
        for (name, items) in &mut self.sessions {
            items.sent.extend(&later.sessions[name].sent);
        }
        self
    }

    /// The names of the subjects whose keys are in this state.
    pub fn subjects_with(&self, key: Key) -> Vec<String> {
        let subjects = self.subjects.iter();
        let subjects = subjects.filter(|(_, subject)| subject.key == key);
        subjects.map(|(name, _)| name.clone()).collect()
    }

    /// The ids of the keys that the cluster has.
    pub fn key_ids(&self) -> BTreeSet<String> {
        let names = self.subjects_with(Key::Present).into_iter();
        let ids = names.map(|name| self.subjects[&name].key_id.clone());
        ids.collect()
    }

    /// The sessions that can be read and written.
    pub fn usable_sessions(&self) -> Vec<String> {
        let subjects = self.subjects_with(Key::Present).into_iter();
        let sealed = subjects.map(|name| sealed(&name));
        ["plain".to_owned()].into_iter().chain(sealed).collect()
    }

    /// The result of a restore to this moment. `end` is the end of the source, and `keys` are the ids of the keys in it.
    pub fn restored(
        &self,
        end: &Self,
        mut keys: BTreeSet<String>,
        copies: Option<&KeyCopies>,
    ) -> Self {
        let mut restored = self.clone();
        restored.users = end.users.clone();
        for name in end.subjects_with(Key::Erased) {
            let subject = end.subjects[&name].clone();
            restored.subjects.insert(name, subject);
        }
        keys.extend(copies.iter().flat_map(|copies| copies.ids.clone()));
        for (name, subject) in &mut restored.subjects {
            let is_erased = copies.is_some_and(|copies| copies.erased.contains(name));
            subject.key = match keys.contains(&subject.key_id) {
                _ if is_erased || subject.key == Key::Erased => Key::Erased,
                true => Key::Present,
                false => Key::Lost,
            };
        }
        restored
    }
}

/// The model of the present, which clients and steps change.
#[derive(Clone, Debug, Default)]
pub struct Shared(Arc<Mutex<Model>>);

impl Shared {
    pub fn new(model: Model) -> Self {
        Self(Arc::new(Mutex::new(model)))
    }

    pub fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn copy(&self) -> Model {
        self.lock().clone()
    }

    /// Change the items of a session.
    pub fn items<T>(&self, session: &str, change: impl FnOnce(&mut Items) -> T) -> T {
        change(self.lock().sessions.entry(session.into()).or_default())
    }
}
