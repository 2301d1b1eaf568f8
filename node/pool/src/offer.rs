//! Tools that external processes offer. Such a process connects to the node's client address, names its offer
//! in the hello, and then runs calls like a worker. Processes with the same offer name share its calls. The
//! offer ends when its last process disconnects.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use snakepit_machine::{CODE_DIGITS, ID_BYTES_MAX, is_code};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::headers::{self, PRINCIPAL};
use snakepit_proto::worker::worker_service_server::{WorkerService, WorkerServiceServer};
use snakepit_proto::worker::{FromWorker, Hello};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use crate::connection::Connection;
use crate::error::shorten;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::{Concurrency, PoolSettings, SLOTS_MAX};
use crate::state::{ToolSet, Worker};
use crate::stream::messages::{read_hello, read_messages};
use crate::stream::outgoing::Outgoing;

/// Maximum number of offers on one node.
const OFFERS_MAX: usize = 256;
/// Maximum number of processes with the same offer name.
const PROCESSES_MAX: usize = 256;
/// Maximum number of tools of one process.
const TOOLS_MAX: usize = 1_024;
/// Maximum length of a tool's name, in bytes.
const NAME_BYTES_MAX: usize = 4_096;
/// Maximum size of the tools of all offers on one node, in bytes. The node sends them to the others in one message.
const LISTED_BYTES_MAX: usize = 64 << 20;
/// The same, but also with the different tools that other processes of an offer have, for example during a deployment.
const HELD_BYTES_MAX: usize = 256 << 20;

/// The gRPC service for external processes that offer tools.
#[derive(Clone)]
pub struct OfferEndpoint {
    pools: Pools,
}

impl Pools {
    /// The service for external processes that offer tools, for the server on the client address.
    pub fn offers(&self, message_bytes_max: usize) -> WorkerServiceServer<OfferEndpoint> {
        WorkerServiceServer::new(OfferEndpoint {
            pools: self.clone(),
        })
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(message_bytes_max)
    }

    /// The pool of an offer. Creates it if necessary.
    fn offer_pool(&self, name: &str) -> Result<Arc<Pool>, Status> {
        let settings = PoolSettings {
            name: name.to_owned(),
            adapter: "outside".into(),
            size: 0,
            slots: SLOTS_MAX,
            concurrency: Concurrency::Thread,
            credits_per_slot: 2,
            ..PoolSettings::default()
        };
        if let Some(problem) = settings.validate().first() {
            return Err(Status::invalid_argument(format!("offer: {problem}")));
        }
        self.update(|pools| {
            let existing = pools.iter().find(|pool| pool.name == name);
            if existing.is_some_and(|pool| !pool.offer) || self.inner.reserved.lock().contains(name)
            {
                return Err(Status::already_exists(format!(
                    "{name} is already the name of a worker pool; hint: offer the tools under another name"
                )));
            }
            if let Some(pool) = existing {
                return Ok(pool.clone());
            }
            if pools.iter().filter(|pool| pool.offer).count() >= OFFERS_MAX {
                return Err(Status::resource_exhausted(format!(
                    "this node already has {OFFERS_MAX} offers; hint: use another node"
                )));
            }
            let pool = Pool::new(settings, self.inner.shared.clone(), true);
            pools.push(pool.clone());
            Ok(pool)
        })
    }

    /// Refuse a process whose tools do not fit beside those that are offered already.
    fn check_room_for(&self, hello: &Hello) -> Result<(), Status> {
        let bytes: usize = hello.tools.iter().map(ToolSpec::encoded_len).sum();
        let (mut listed, mut held) = (bytes, bytes);
        for pool in self.all().iter().filter(|pool| pool.offer) {
            let mut sets: Vec<Arc<ToolSet>> = Vec::new();
            for worker in &pool.state().workers {
                if !sets.iter().any(|set| Arc::ptr_eq(set, &worker.tools)) {
                    sets.push(worker.tools.clone());
                }
            }
            // An offer lists the tools of one of its processes.
            let largest = sets.iter().map(|set| set.bytes).max().unwrap_or(0);
            if pool.name != hello.offer {
                listed += largest;
            } else if sets.iter().any(|set| set.specs == hello.tools) {
                return Ok(());
            } else {
                listed += largest.saturating_sub(bytes);
            }
            held += sets.iter().map(|set| set.bytes).sum::<usize>();
        }
        for (total, limit) in [(listed, LISTED_BYTES_MAX), (held, HELD_BYTES_MAX)] {
            if total > limit {
                return Err(Status::resource_exhausted(format!(
                    "the tools have {bytes} bytes, and {total} with the others that are offered on this node, the limit is {limit}; hint: shorten their descriptions and schemas, or use another node"
                )));
            }
        }
        Ok(())
    }

    /// Remove offers without processes.
    fn remove_unused_offers(&self) {
        self.update(|pools| {
            pools.retain(|pool| {
                let is_unused = pool.offer && pool.state().workers.is_empty();
                if is_unused {
                    pool.stop.cancel();
                }
                !is_unused
            });
        });
    }
}

#[tonic::async_trait]
impl WorkerService for OfferEndpoint {
    type ConnectStream = Outgoing;

    async fn connect(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Outgoing>, Status> {
        let principal = principal(request.metadata())?;
        let mut incoming = request.into_inner();
        let hello = read_hello(&mut incoming).await?;
        validate(&hello)?;
        let hello = needed_part(hello);
        let admission = self.pools.inner.offer_admission.lock();
        self.pools.check_room_for(&hello)?;
        let pool = self.pools.offer_pool(&hello.offer)?;
        if pool.state().workers.len() >= PROCESSES_MAX {
            return Err(Status::resource_exhausted(format!(
                "{PROCESSES_MAX} processes already offer tools under {}; hint: use another node",
                hello.offer
            )));
        }
        let connection = Arc::new(Connection::new(pool.shared.new_key(), pool.settings()));
        // Other processes may use the same id.
        let id = format!("{}-{}", hello.worker_id, connection.key);
        let name = &pool.name;
        tracing::info!(worker = id, pool = name, principal, "process offers tools");
        let mut worker = Worker::new(connection.clone(), id, hello, Instant::now());
        worker.principal = principal;
        pool.add_worker(worker);
        drop(admission);
        // Another thread may have removed the pool just before, because its last process had disconnected.
        let is_listed = |listed: &Arc<Pool>| Arc::ptr_eq(listed, &pool);
        if !self.pools.all().iter().any(is_listed) {
            pool.remove_worker(connection.key, true, "disconnected during the call");
            return Err(Status::unavailable(
                "the offer has just ended; hint: connect again",
            ));
        }
        let outgoing = Outgoing::new(pool.clone(), connection.clone());
        let pools = self.pools.clone();
        tokio::spawn(async move {
            read_messages(incoming, pool, connection).await;
            pools.remove_unused_offers();
        });
        Ok(Response::new(outgoing))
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
    if hello.offer.is_empty() {
        return invalid("the hello has no offer; hint: set a name for the offer".into());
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
fn needed_part(hello: Hello) -> Hello {
    Hello {
        python_version: shorten(&hello.python_version),
        sdk_version: shorten(&hello.sdk_version),
        worker_id: hello.worker_id,
        offer: hello.offer,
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
