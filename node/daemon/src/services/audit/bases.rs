//! Serves the bases in the archive to clients that have no access to it themselves.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;

use snakepit_machine::{Rejection, RejectionKind};
use snakepit_proto::cluster::{BasePart, ListBasesRequest, ListBasesResponse, ReadBaseRequest};
use snakepit_storage::base::Base;
use snakepit_storage::file_store::is_outage;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::failure::Failure;
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope, row_streams};
use crate::tasks;
use crate::telemetry::access::Kind;

/// The size of one message, and how many are buffered for the client.
const PART_BYTES: usize = 256 << 10;
const PART_BUFFER: usize = 4;

pub(super) async fn list(scope: Scope, _: ListBasesRequest) -> Reply<ListBasesResponse> {
    let url = scope.node.replica.settings.archive.url.clone();
    if url.is_empty() {
        return Ok((0, ListBasesResponse::default()));
    }
    let permit = row_streams::acquire_permit(&scope)?;
    let listing = tasks::spawn_blocking(move || {
        // The bucket may hang for longer than the client waits, so the thread holds the permit.
        let _permit = permit;
        snakepit_bucket::open(Path::new(&url))?.list()
    });
    let files = listing.await.map_err(io::Error::from).flatten();
    // All nodes share the archive, so retrying on another one wouldn't help.
    let files = files.map_err(|error| Failure::Refused(error.to_string()))?;
    let names = Base::all(&files)
        .into_iter()
        .map(|base| base.marker)
        .collect();
    Ok((0, ListBasesResponse { names }))
}

pub(super) async fn read(
    scope: Scope,
    request: ReadBaseRequest,
) -> Reply<ResponseStream<BasePart>> {
    let (replica, permit) = (&scope.node.replica, row_streams::acquire_permit(&scope)?);
    let base = Base::parse(&request.name).filter(|_| !replica.settings.archive.url.is_empty());
    let requested_base = base.clone();
    let belongs_to_cluster =
        replica.read_blocking(move |state| Ok(requested_base.map(|base| state.has_base(&base))));
    // The archive may also hold later states of the cluster that this one was restored from.
    let belongs_to_cluster = belongs_to_cluster
        .await?
        .transpose()
        .map_err(|error| Failure::Refused(error.to_string()))?;
    if !request.name.is_empty() && belongs_to_cluster != Some(true) {
        return Err(Rejection::new(
            RejectionKind::NotFound,
            "this cluster has no such base; hint: ListBases names the bases",
        )
        .into());
    }
    scope
        .context
        .record_access(Kind::Export, "", &format!("the base {:?}", request.name));
    let (parts, outgoing) = mpsc::channel(PART_BUFFER);
    tasks::spawn_blocking(move || {
        let _permits = (scope.context, permit);
        let replica = &scope.node.replica;
        let mut out = BufWriter::with_capacity(PART_BYTES, PartWriter(&parts));
        let result = match base {
            None => replica.state.write_first_base(&mut out),
            Some(base) => snakepit_bucket::open(Path::new(&replica.settings.archive.url))
                .and_then(|store| io::copy(&mut base.open(&store), &mut out))
                .and_then(|_| out.flush()),
        };
        drop(out.into_parts());
        if let Err(error) = result {
            let failure = match is_outage(&error) {
                true => Failure::Unavailable(error.to_string()),
                false => Failure::Refused(error.to_string()),
            };
            row_streams::send_result(&parts, Err(replica.status(failure)));
        }
    });
    Ok((0, Box::pin(ReceiverStream::new(outgoing))))
}

/// Sends whatever is written to it to the client.
struct PartWriter<'a>(&'a mpsc::Sender<Result<BasePart, Status>>);

impl Write for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(PART_BYTES);
        let bytes = bytes[..count].to_vec().into();
        match row_streams::send(self.0, BasePart { bytes }) {
            true => Ok(count),
            false => Err(ErrorKind::TimedOut.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
