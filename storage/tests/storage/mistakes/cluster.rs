//! A cluster without Raft: stores that apply the same entries, and the real uploader, dropper and backup.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use snakepit_machine::{Body, VERSIONS};
use snakepit_storage::backup::{
    BackupRequest, BackupRun, Events, Folder, Leader, Loss, Original, Points, Round, Run, Takeover,
    Uploader,
};
use snakepit_storage::base::{Base, BaseMaker};
use snakepit_storage::{EntryPayload, StateStorage as _, StateStore};
use tempfile::TempDir;

use super::bucket::{Bucket, URL};
use crate::suite::{apply, command};

const SEGMENT_BYTES: u64 = 5_000;

pub struct Cluster {
    /// The first one leads.
    pub nodes: Vec<Node>,
    uploader: Uploader,
    maker: BaseMaker,
    pub archive: Bucket,
    pub second: Bucket,
}

pub struct Node {
    pub state: StateStore,
    dir: TempDir,
}

impl Node {
    /// Open the directory `data`.
    pub fn open(dir: TempDir, archive: &Bucket) -> Self {
        let state = StateStore::open(&dir.path().join("data")).unwrap();
        let this = Self { state, dir };
        this.connect(archive);
        this
    }

    /// This also ends its pause after an outage.
    pub fn connect(&self, archive: &Bucket) {
        let store = archive.store();
        let open = Arc::new(move |_: &Path| Ok(store.clone()));
        self.state.connect_archive(URL, open);
    }
}

impl Cluster {
    pub fn of(nodes: Vec<Node>, archive: &Bucket) -> Self {
        Self {
            nodes,
            uploader: Uploader::new(16 * SEGMENT_BYTES),
            maker: BaseMaker::default(),
            archive: archive.clone(),
            second: Bucket::default(),
        }
    }

    pub fn leader(&self) -> &StateStore {
        &self.nodes[0].state
    }

    pub fn change_leader(&mut self) {
        self.nodes.rotate_left(1);
        (self.uploader, self.maker) = (Uploader::new(16 * SEGMENT_BYTES), BaseMaker::default());
    }

    /// Stop the leader, copy its disk, and start it again.
    pub fn clone_disk(&mut self) -> Self {
        let Node { state, dir } = self.nodes.remove(0);
        state.build_snapshot().unwrap();
        drop(state);
        let (copy, data) = (tempfile::tempdir().unwrap(), dir.path().join("data"));
        let copied = Command::new("cp")
            .arg("-a")
            .args([&data, copy.path()])
            .status();
        assert!(copied.unwrap().success());
        self.nodes.insert(0, Node::open(dir, &self.archive));
        Self::of(vec![Node::open(copy, &self.archive)], &self.archive)
    }

    pub fn log(&self, bodies: Vec<Body>) {
        let index = self
            .leader()
            .head()
            .applied
            .map_or(0, |last| last.index + 1);
        let commands = bodies.into_iter().map(|body| command("", body));
        let mut entry = apply(index, now_ms(), commands.collect());
        if let EntryPayload::Proposal(proposal) = &mut entry.payload {
            proposal.version = *VERSIONS.end();
        }
        for node in &self.nodes {
            for outcome in node.state.apply(vec![entry.clone()]).unwrap().remove(0) {
                outcome.unwrap();
            }
        }
    }

    fn origin(&self, interval_s: u64) -> BackupRun {
        BackupRun {
            cluster_id: "c".into(),
            history: self.leader().history().unwrap().cloned(),
            interval_s,
            ..BackupRun::default()
        }
    }

    /// Upload all events, and make a base if one is due. Returns the reported gap.
    pub fn upload(&mut self) -> io::Result<Option<String>> {
        let (store, origin) = (self.archive.store(), self.origin(60));
        for _ in 0..200 {
            let (mut round, leader) = (Round::default(), &self.nodes[0]);
            self.uploader
                .upload(&store, leader, origin.clone(), &mut round)?;
            if round.is_behind {
                continue;
            }
            let folder = self.uploader.folder().unwrap();
            match folder.plan_base(&mut self.maker, &leader.state, SEGMENT_BYTES)? {
                Some(plan) => drop(plan.make(&leader.state, &|| Ok(()))?),
                None => return Ok(round.gap),
            }
        }
        panic!("the uploader never catches up");
    }

    /// What `snakepit backup` does. Returns the reported gap.
    pub fn back_up(
        &self,
        to: &Bucket,
        forces: bool,
        accepts_loss: bool,
    ) -> io::Result<Option<String>> {
        let leader = &self.nodes[0];
        let run = |lost| {
            let mut run = Run {
                original: leader,
                folder: &mut Folder::read(&to.store())?,
                origin: self.origin(0),
                bytes: 0,
            };
            let request = BackupRequest {
                size: leader.state.head().position,
                time: leader.time(now_ms()),
                accepts_through: if accepts_loss { u64::MAX } else { 0 },
                lost,
                ..BackupRequest::default()
            };
            let takeover = if forces {
                Takeover::Forced
            } else {
                Takeover::IfAbandoned
            };
            run.check_owner(request.size, takeover)?;
            run.back_up(&request, |_| {}).map(|outcome| outcome.problem)
        };
        run(None).or_else(|error| {
            let mut base = Vec::new();
            if error.kind() == ErrorKind::NotFound {
                leader.state.write_first_base(&mut base)?;
            }
            match base.is_empty() {
                true => Err(error),
                false => run(Base::receive(&to.store(), &*base, &mut |_| {})?),
            }
        })
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

impl Original for Node {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.state.chain_hash(position)?.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        Ok((self.state.tree_root(size)?.to_vec(), String::new()))
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        Box::new((from..=to).map(|position| self.state.event(position)))
    }

    fn time(&self, time_ms: u64) -> String {
        format!("{time_ms:016}Z")
    }

    fn peaks(&self, size: u64) -> io::Result<Vec<[u8; 32]>> {
        Ok(self.state.log_head(size)?.peaks)
    }

    fn lost(&self) -> Vec<Loss> {
        self.state.lost_events()
    }

    fn end_of_loss(&self, from: u64, to: u64) -> io::Result<u64> {
        self.state.end_of_loss(from, to)
    }
}

impl Leader for Node {
    fn confirmed_end(&self) -> io::Result<u64> {
        Ok(self.state.head().position)
    }

    fn has_news(&self, _: u64) -> io::Result<bool> {
        Ok(true)
    }

    fn dropped(&self) -> u64 {
        self.state.dropped()
    }

    fn points(&self, session_id: &str, first: u64, last: u64) -> io::Result<Points> {
        self.state.points(session_id, first, last)
    }
}
