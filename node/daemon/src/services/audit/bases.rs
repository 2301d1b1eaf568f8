//! The bases in the archive, for clients that cannot read it themselves.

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

/// Size of a part, and the number of parts that wait for the client.
const PART_BYTES: usize = 256 << 10;
const PARTS_MAX: usize = 4;

pub(super) async fn list(scope: Scope, _: ListBasesRequest) -> Reply<ListBasesResponse> {
    let url = scope.node.replica.settings.archive.url.clone();
    if url.is_empty() {
        return Ok((0, ListBasesResponse::default()));
    }
    let permit = row_streams::allow(&scope)?;
    let listing = tokio::task::spawn_blocking(move || {
        // A bucket may hang for longer than the client waits.
        let _permit = permit;
        snakepit_bucket::open(Path::new(&url))?.list()
    });
    let files = listing.await.map_err(io::Error::from).flatten();
    // Other nodes have the same archive, so the client must not retry.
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
    let (replica, permit) = (&scope.node.replica, row_streams::allow(&scope)?);
    let base = Base::parse(&request.name).filter(|_| !replica.settings.archive.url.is_empty());
    let wanted = base.clone();
    let is_own = replica.read_blocking(move |state| Ok(wanted.map(|base| state.has_base(&base))));
    // The archive may also have later states of a cluster that this one was restored from.
    let is_own = is_own
        .await?
        .transpose()
        .map_err(|error| Failure::Refused(error.to_string()))?;
    if !request.name.is_empty() && is_own != Some(true) {
        return Err(Rejection::new(
            RejectionKind::NotFound,
            "this cluster has no such base; hint: ListBases names the bases",
        )
        .into());
    }
    let (parts, outgoing) = mpsc::channel(PARTS_MAX);
    tokio::task::spawn_blocking(move || {
        let _permits = (scope.context, permit);
        let replica = &scope.node.replica;
        let mut out = BufWriter::with_capacity(PART_BYTES, Parts(&parts));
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

struct Parts<'a>(&'a mpsc::Sender<Result<BasePart, Status>>);

impl Write for Parts<'_> {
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
