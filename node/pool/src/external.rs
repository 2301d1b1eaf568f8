//! Admits external workers. Such a process connects to the node's client address, names its offer or fleet in the hello, and
//! then runs calls like any worker.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use snakepit_machine::{CODE_DIGITS, ID_BYTES_MAX, is_code};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::cluster::PackageRefusal;
use snakepit_proto::headers::{self, PRINCIPAL};
use snakepit_proto::worker::{FromWorker, Hello};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status, Streaming};

use crate::appends::AppendService;
use crate::connection::Connection;
use crate::error::shorten;
use crate::fleet::different_settings;
use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::state::{DistinctSpecs, ToolSet, Worker};
use crate::stream::messages::{read_hello, read_messages};
use crate::stream::outgoing::Outgoing;

/// Maximum number of processes in one offer or fleet.
const PROCESSES_MAX: usize = 256;
/// Maximum number of tools of one process.
const TOOLS_MAX: usize = 1_024;
/// Maximum length of a tool's name, in bytes.
const NAME_BYTES_MAX: usize = 4_096;
/// Maximum size of the distinct specs of all offers on one node, and of all fleets, in bytes. The node sends those of every
/// version to the others in one message.
const LISTED_BYTES_MAX: usize = 64 << 20;
/// The same in memory, where each version has its own copy of the specs that it shares with others.
const HELD_BYTES_MAX: usize = 256 << 20;

/// An external worker that has sent its hello.
pub struct Applicant {
    principal: String,
    hello: Hello,
    incoming: Streaming<FromWorker>,
}

impl Applicant {
    /// Read and check the beginning of a `Connect` request.
    pub async fn read(request: Request<Streaming<FromWorker>>) -> Result<Self, Status> {
        let principal = principal(request.metadata())?;
        let mut incoming = request.into_inner();
        let hello = read_hello(&mut incoming).await?;
        validate(&hello)?;
        Ok(Self {
            principal,
            hello,
            incoming,
        })
    }

    /// Whether it wants to join a fleet or an offer.
    pub fn kind(&self) -> PoolKind {
        match self.hello.pool.is_empty() {
            true => PoolKind::Offer,
            false => PoolKind::Fleet,
        }
    }
}

impl Pools {
    /// The fleets and offers whose workers this node has refused.
    pub fn package_refusals(&self) -> Vec<PackageRefusal> {
        self.inner.refusals.lock().list(Instant::now())
    }

    /// Forget the refusals of pools whose old workers are gone. `is_served` says whether a pool has workers on any node.
    pub fn forget_resolved_refusals(&self, is_served: impl Fn(&str) -> bool) {
        for PackageRefusal { pool, .. } in self.package_refusals() {
            if is_served(&pool) {
                let mut refusals = self.inner.refusals.lock();
                refusals.forget_if_idle(&pool, Instant::now());
            }
        }
    }

    /// Add an external worker to its pool, and return the messages for it. `user` is the verified sender, if there is one.
    pub fn admit(
        &self,
        applicant: Applicant,
        user: Option<&str>,
        appends: Arc<dyn AppendService>,
    ) -> Result<Outgoing, Status> {
        let kind = applicant.kind();
        let Applicant {
            principal,
            mut hello,
            incoming,
        } = applicant;
        let wanted_settings = std::mem::take(&mut hello.settings_json);
        let name = match kind {
            PoolKind::Fleet => std::mem::take(&mut hello.pool),
            _ => std::mem::take(&mut hello.offer),
        };
        let hello = needed_part(hello, kind);
        let admission = self.inner.offer_admission.lock();
        self.check_room_for(&name, &hello, kind)?;
        let pool = match kind {
            PoolKind::Fleet => self.fleet_for(&name, &hello, user)?,
            _ => self.offer_pool(&name)?,
        };
        // This comes last, so that only a worker that could otherwise join causes a finding in `doctor`.
        self.inner
            .refusals
            .lock()
            .check(&pool.name, pool.kind, &hello, Instant::now())
            .inspect_err(|_| self.remove_unused_offers())?;
        if pool.state().workers.len() >= PROCESSES_MAX {
            return Err(Status::resource_exhausted(format!(
                "{PROCESSES_MAX} processes already offer tools under {name}; hint: use another node"
            )));
        }
        let connection = Arc::new(Connection::new(pool.shared.new_key(), pool.settings()));
        // Other processes may use the same id.
        let id = format!("{}-{}", hello.worker_id, connection.key);
        tracing::info!(worker = id, pool = name, principal, "process offers tools");
        let mut worker = Worker::new(connection.clone(), kind, id, hello, Instant::now());
        worker.principal = principal;
        pool.add_worker(worker);
        drop(admission);
        // Another thread may have ended the pool just before, and would not have drained this worker.
        let is_listed = |listed: &Arc<Pool>| Arc::ptr_eq(listed, &pool);
        let is_stopping = kind == PoolKind::Fleet && pool.shared.stop.is_cancelled();
        if is_stopping || !self.all().iter().any(is_listed) {
            pool.remove_worker(connection.key, true, "disconnected during the call");
            return Err(Status::unavailable(
                "the pool has just ended on this node; hint: connect again",
            ));
        }
        let mut outgoing = Outgoing::new(pool.clone(), connection.clone());
        if kind == PoolKind::Fleet {
            outgoing = outgoing.for_fleet(different_settings(&wanted_settings, &pool.settings()));
            pool.spawn_task(pool.clone().supervise_fleet_worker(connection.clone()));
        }
        let pools = self.clone();
        tokio::spawn(async move {
            read_messages(incoming, pool, connection, Some(appends)).await;
            pools.remove_unused_offers();
        });
        Ok(outgoing)
    }

    /// Whether there are any offers or fleets.
    pub fn has_external(&self) -> bool {
        self.all().iter().any(|pool| pool.kind.is_external())
    }

    /// Tell external workers whether this node starts jobs, so that they can take them from another one.
    pub fn set_starts_jobs(&self, starts_jobs: bool) {
        for pool in self.all().iter() {
            pool.state().starts_no_jobs = !starts_jobs;
        }
    }

    /// Refuse a process whose tools do not fit beside those that are offered already.
    fn check_room_for(&self, name: &str, hello: &Hello, kind: PoolKind) -> Result<(), Status> {
        let bytes: usize = hello.tools.iter().map(ToolSpec::encoded_len).sum();
        let (mut listed, mut held) = (0, bytes);
        // A new pool isn't in the list yet.
        let mut new_bytes = bytes;
        for pool in self.all().iter().filter(|pool| pool.kind == kind) {
            let mut sets: Vec<Arc<ToolSet>> = Vec::new();
            for worker in &pool.state().workers {
                if !sets.iter().any(|set| Arc::ptr_eq(set, &worker.tools)) {
                    sets.push(worker.tools.clone());
                }
            }
            let mut specs = Vec::from_iter(sets.iter().flat_map(|set| &set.specs));
            if pool.name == name {
                if sets.iter().any(|set| set.specs == hello.tools) {
                    return Ok(());
                }
                specs.extend(&hello.tools);
                new_bytes = 0;
            }
            let mut distinct = DistinctSpecs::default();
            for spec in specs {
                distinct.insert(spec);
            }
            listed += distinct.bytes();
            held += sets.iter().map(|set| set.bytes).sum::<usize>();
        }
        for (total, limit) in [
            (listed + new_bytes, LISTED_BYTES_MAX),
            (held, HELD_BYTES_MAX),
        ] {
            if total > limit {
                return Err(Status::resource_exhausted(format!(
                    "the tools have {bytes} bytes, and {total} with the others that are offered on this node, the limit is {limit}; hint: shorten their descriptions and schemas, stop the workers of other versions, or use another node"
                )));
            }
        }
        Ok(())
    }
}

/// Only displayed, not used for access control.
fn principal(metadata: &MetadataMap) -> Result<String, Status> {
    let name = headers::text(metadata.as_ref(), PRINCIPAL);
    let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let name = name.unwrap_or_default();
    if name.len() > ID_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "{PRINCIPAL} has {} bytes, the limit is {ID_BYTES_MAX}; hint: shorten it",
            name.len()
        )));
    }
    Ok(name.into_owned())
}

fn validate(hello: &Hello) -> Result<(), Status> {
    let invalid = |text: String| Err(Status::invalid_argument(text));
    if hello.offer.is_empty() && hello.pool.is_empty() {
        return invalid("the hello has no offer; hint: set a name for the offer".into());
    }
    if !hello.offer.is_empty() && !hello.pool.is_empty() {
        return invalid("the hello has both an offer and a pool; hint: set only one".into());
    }
    if hello.worker_id.is_empty() || hello.worker_id.len() > ID_BYTES_MAX {
        return invalid(format!(
            "worker_id has {} bytes; hint: use 1 to {ID_BYTES_MAX}",
            hello.worker_id.len()
        ));
    }
    if hello.tools.is_empty() || hello.tools.len() > TOOLS_MAX {
        return invalid(format!(
            "{} tools are offered; hint: offer 1 to {TOOLS_MAX}",
            hello.tools.len()
        ));
    }
    let mut names = hello.tools.iter().map(|spec| &spec.name);
    if let Some(name) = names.find(|name| name.len() > NAME_BYTES_MAX) {
        return invalid(format!(
            "the name of tool {:?} has {} bytes; hint: use at most {NAME_BYTES_MAX}",
            shorten(name),
            name.len()
        ));
    }
    Ok(())
}

/// What the node keeps of a hello. The other fields have no limit of size.
fn needed_part(mut hello: Hello, kind: PoolKind) -> Hello {
    let is_fleet = kind == PoolKind::Fleet;
    let is_tool = |name: &String| hello.tools.iter().any(|spec| spec.name == *name);
    hello.single_thread_tools.truncate(TOOLS_MAX);
    hello
        .single_thread_tools
        .retain(|name| is_fleet && is_tool(name));
    Hello {
        concurrency: shorten(&hello.concurrency),
        single_thread_tools: hello.single_thread_tools,
        is_secondary: hello.is_secondary,
        python_version: shorten(&hello.python_version),
        sdk_version: shorten(&hello.sdk_version),
        worker_id: hello.worker_id,
        tools: hello.tools,
        slots: hello.slots,
        credits: hello.credits,
        gil: hello.gil,
        revision: hello.revision,
        // Hashed again, so that a client cannot pass its writes off as those of a pool's code.
        code: match is_code(&hello.code) {
            true => blake3::hash(hello.code.as_bytes()).to_hex()[..CODE_DIGITS].to_owned(),
            false => String::new(),
        },
        ..Hello::default()
    }
}
