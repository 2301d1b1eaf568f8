//! Steps that submit jobs and release them much later, when their subject, their user or their cluster may be gone.

use std::time::Duration;

use snakepit_client::{EventQuery, Job, JobId, JobQuery, JobRequest};
use snakepit_cluster_tests::audit;
use snakepit_machine::Payload;

use crate::life::checks::is_lost_too_often;
use crate::life::clients::{Clients, job_for, new_item};
use crate::life::machines::Machine;
use crate::life::model::{HeldJob, Key, sealed};
use crate::life::{Life, wait_until};

/// Longer than any life.
const NEVER: Duration = Duration::from_secs(10 * 86_400);
/// A user who is often removed while its jobs wait.
const LEAVER: &str = "ann";

/// The job that another one waits for. Its item is not in the model, so it must never run.
fn gate_of(item: u64) -> String {
    format!("gate-{item}")
}

impl Life {
    /// Each user submits a job that waits, in any session.
    pub async fn hold_jobs(&mut self) {
        if !self.model.lock().users.contains_key(LEAVER) {
            self.add_user(LEAVER, "client");
        }
        let model = self.model.copy();
        for (user, known) in &model.users {
            let session = self.pick(&model.usable_sessions());
            let item = new_item(&session, &self.model);
            println!("    job {item}@{session} of {user}");
            let endpoint = self.machines.cluster.endpoint(self.healthy()[0]);
            let clients = Clients::new(&self.machines, known.strings.last().unwrap());
            let client = clients.client().at(&endpoint).unwrap();
            let gate = JobRequest {
                name: gate_of(item),
                delay: NEVER,
                ..job_for(&session, 0)
            };
            let held = JobRequest {
                when_ended: vec![gate_of(item)],
                ..job_for(&session, item)
            };
            for job in [gate, held] {
                let submit = async || client.submit_job(job.clone()).await.map(drop);
                wait_until("a user can submit a job", submit).await;
            }
            self.model
                .items(&session, |items| items.submitted.insert(item));
            let user = user.clone();
            self.model.lock().held.push(HeldJob {
                session,
                item,
                user,
            });
        }
    }

    /// A job runs if it still has its key and its user.
    pub async fn release_jobs(&mut self) {
        let is_user = self.model.lock().users.contains_key(LEAVER);
        if is_user && self.chance(0.5) {
            self.remove_user(LEAVER);
        }
        let held = std::mem::take(&mut self.model.lock().held);
        let (model, client) = (self.model.copy(), self.machines.client(self.healthy()[0]));
        for job in &held {
            let gate = JobId::new(gate_of(job.item), &job.session);
            assert!(client.cancel_job(&gate).await.unwrap(), "{gate} has ended");
        }
        let stuck = self.sessions_without_key();
        for job in held.iter().filter(|job| !stuck.contains(&job.session)) {
            let id = JobId::new(job.item.to_string(), &job.session);
            wait_until("a released job ends", async || {
                let found = client.job_status(&id).await.unwrap();
                (!found.is_open()).then_some(()).ok_or(format!("{found:?}"))
            })
            .await;
            let found = client.job_status(&id).await.unwrap();
            println!("    job {id} of {}: {}", job.user, found.state);
            let has_key = model.usable_sessions().contains(&job.session);
            let is_right = match (has_key, model.users.contains_key(&job.user)) {
                (true, true) => found.state == "succeeded" || is_lost_too_often(&found),
                (true, false) => found.state == "cancelled" && found.attempt == 0,
                (false, _) => found.state != "succeeded" && found.attempt == 0,
            };
            assert!(is_right, "{job:?} has ended as {found:?}");
        }
    }

    /// Their jobs wait, because the key may come back. They must not hold up others.
    fn sessions_without_key(&self) -> Vec<String> {
        let subjects = self.model.lock().subjects_with(Key::Lost);
        subjects.iter().map(|name| sealed(name)).collect()
    }

    /// Each job that was submitted until now must end, unless it is held or lacks its key.
    pub async fn await_jobs(&self) {
        let machine = self.healthy()[0];
        let position = self.machines.catch_up(machine).await;
        let (held, stuck) = (self.model.copy().held, self.sessions_without_key());
        let names = held.iter().map(|job| job.item);
        let names = Vec::from_iter(names.flat_map(|item| [item.to_string(), gate_of(item)]));
        wait_until("all jobs end", async || {
            let mut open = self.open_jobs(machine).await;
            open.retain(|job| job.position <= position && !names.contains(&job.name));
            open.retain(|job| !stuck.contains(&job.session_id));
            open.pop().map_or(Ok(()), |job| Err(format!("{job:?}")))
        })
        .await;
    }

    async fn open_jobs(&self, machine: Machine) -> Vec<Job> {
        let query = JobQuery {
            states: Job::OPEN.map(String::from).into(),
            ..JobQuery::default()
        };
        let jobs = self.machines.client(machine).list_jobs(&query, usize::MAX);
        jobs.await.unwrap()
    }

    /// A restored cluster starts no job until its operator says so. It has restored `events` events.
    pub async fn resume_restored_jobs(&self, machine: Machine, events: u64) {
        let open = self.open_jobs(machine).await;
        let is_paused = self.machines.status(machine).await.jobs_paused;
        assert!(
            is_paused || open.is_empty(),
            "the restore has not paused {open:?}"
        );
        let query = EventQuery {
            from: events + 1,
            ..EventQuery::default()
        };
        for event in audit::events(self.machines.client(machine), query).await {
            assert!(
                !matches!(event.payload, Payload::JobStarted(_)),
                "the restored cluster has started a job by itself: {event:?}"
            );
        }
        if is_paused {
            self.operate(&["job", "resume"]).succeed();
        }
    }
}
