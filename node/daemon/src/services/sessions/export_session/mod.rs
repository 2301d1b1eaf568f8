//! Exports a session, either in one message or as a stream of parts.

use snakepit_machine::types::ANY;
use snakepit_machine::{self as machine, ListKey, ProgramRow, SessionRow, VariableRow};
use snakepit_proto::session::{ExportSessionRequest, ListItems, SessionExport};
use snakepit_proto::times;
use snakepit_report::format::time;
use snakepit_storage::StateView;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::failure::Failure;
use crate::messages::convert::{self, ResponseStream, ViewContext};
use crate::messages::readable::Readable;
use crate::services::{Reply, Scope, row_streams};
use crate::tasks;
use crate::telemetry::access::Kind;

mod past;

/// The export format version.
pub(super) const FORMAT: u32 = 1;

/// Receives every part of an export except the last.
type SendPart = Box<dyn FnMut(SessionExport) -> Result<(), Failure> + Send>;

/// Where the parts of an export go, and how large they may be.
struct PartSink {
    /// The size limit for a part. A larger value gets a part to itself.
    bytes_max: u64,
    send: SendPart,
}

pub(crate) async fn export_session(
    scope: Scope,
    request: ExportSessionRequest,
) -> Reply<SessionExport> {
    let bytes_max = scope.node.replica.settings.limits.message_bytes_max as u64;
    let fail_on_extra_part = move |_: SessionExport| {
        let message = format!(
            "the session does not fit into one message, message_bytes_max is {bytes_max}; hint: use `snakepit session export`"
        );
        Err(Failure::response_too_large(message))
    };
    let parts = PartSink {
        bytes_max,
        send: Box::new(fail_on_extra_part),
    };
    read(&scope, request, parts).await
}

/// Reads a session. Sends every part except the last, which it returns.
async fn read(
    scope: &Scope,
    request: ExportSessionRequest,
    parts: PartSink,
) -> Reply<SessionExport> {
    scope.context.check_session(&request.session_id)?;
    let detail = match (request.at_position, request.at_ms) {
        (0, 0) => "the current state".to_owned(),
        (0, time_ms) => format!("the state at {}", time(time_ms)),
        (position, _) => format!("the state at position {position}"),
    };
    // Record it first, because an export that fails or is cancelled may already have sent parts.
    scope
        .context
        .record_access(Kind::Export, &request.session_id, &detail);
    if request.at_position > 0 || request.at_ms > 0 {
        return past::read(scope, request, parts).await;
    }
    let read = scope.read_session(&request.session_id, move |state, session, view| {
        state.with_view(|state| export(state, session, view, parts))
    });
    read.await
}

/// Exports a session from one snapshot. Fails if the caller may not read one of its variables.
fn export(
    state: &StateView<'_>,
    session: &SessionRow,
    view: &ViewContext,
    parts: PartSink,
) -> Result<SessionExport, Failure> {
    let mut builder = ExportBuilder::new(session.clone(), parts);
    let session_id = &session.id;
    for row in state.find_variables(session_id, "*", "")? {
        let row = row?;
        let key = ListKey {
            session_id,
            name: &row.name,
        };
        let span = row.value.list_span().unwrap_or_default();
        builder.add_variable(view.readable(session_id, &row)?, &row, |skip, bytes_max| {
            Ok(key.items(state, span, skip, u64::MAX, bytes_max)?)
        })?;
    }
    for row in state.find_programs(session_id, "*", "")? {
        builder.add_program(row?, view)?;
    }
    Ok(builder.export)
}

/// Collects rows into an export, and sends each part as it fills up.
struct ExportBuilder {
    /// The current part.
    export: SessionExport,
    bytes: u64,
    parts: PartSink,
}

impl ExportBuilder {
    fn new(session: SessionRow, parts: PartSink) -> Self {
        let export = SessionExport {
            format: FORMAT,
            created_at: Some(times::timestamp(session.created_ms)),
            config: Some(convert::config(&session)),
            revision: session.revision,
            session_id: session.id,
            subject: session.subject,
            metadata: session.metadata,
            ..SessionExport::default()
        };
        Self {
            export,
            bytes: 0,
            parts,
        }
    }

    /// Adds a variable. For a list that is stored as rows, `next_items` is called with the number of items returned so
    /// far and a size limit.
    fn add_variable(
        &mut self,
        readable: Readable<'_>,
        row: &VariableRow,
        mut next_items: impl FnMut(u64, u64) -> Result<machine::ListItems, Failure>,
    ) -> Result<(), Failure> {
        let mut exported_count = 0;
        let mut next_batch = |builder: &mut Self, exported_count: &mut u64| {
            let items = next_items(*exported_count, builder.parts.bytes_max)?;
            *exported_count += items.len() as u64;
            builder.add_bytes(items.bytes())?;
            readable.list(items)
        };
        let span = row.value.list_span();
        let mut variable = match span {
            Some(_) => convert::variable(readable, row, &next_batch(self, &mut exported_count)?)?,
            None => {
                self.add_bytes(row.value.size_bytes())?;
                convert::variable(readable, row, &row.value)?
            }
        };
        // Locks are temporary, so they aren't exported.
        variable.optimization_status = None;
        self.export.variables.push(variable);
        while exported_count < span.map_or(0, |span| span.length()) {
            let items = next_batch(self, &mut exported_count)?;
            self.export.list_items.push(ListItems {
                variable: row.name.clone(),
                items: Some(readable.value(&items, ANY)?.any),
            });
        }
        Ok(())
    }

    fn add_program(&mut self, row: ProgramRow, view: &ViewContext) -> Result<(), Failure> {
        self.add_bytes(row.value.size_bytes())?;
        let program = convert::program(&self.export.session_id, row, &Default::default(), view)?;
        self.export.programs.push(program);
        Ok(())
    }

    /// Accounts for the next value, starting a new part if it doesn't fit into the current one.
    fn add_bytes(&mut self, value_bytes: u64) -> Result<(), Failure> {
        let bytes = value_bytes + 256;
        if self.bytes + bytes >= self.parts.bytes_max {
            let next = SessionExport {
                format: FORMAT,
                session_id: self.export.session_id.clone(),
                part: self.export.part + 1,
                ..SessionExport::default()
            };
            let mut part = std::mem::replace(&mut self.export, next);
            part.more = true;
            (self.parts.send)(part)?;
            self.bytes = 0;
        }
        self.bytes += bytes;
        Ok(())
    }
}

/// The size limit for a part with more than one value.
const PART_BYTES_MAX: u64 = 4 << 20;
/// How many parts are buffered for the client.
const PART_BUFFER: usize = 2;

pub(crate) async fn export_parts(
    scope: Scope,
    request: ExportSessionRequest,
) -> Reply<ResponseStream<SessionExport>> {
    scope.context.check_session(&request.session_id)?;
    let permit = row_streams::acquire_permit(&scope)?;
    let (messages, outgoing) = mpsc::channel(PART_BUFFER);
    tasks::spawn(async move {
        let sender = messages.clone();
        let send = move |part| match row_streams::send(&sender, part) {
            true => Ok(()),
            false => Err(Failure::FellBehind(
                "the client is reading the export too slowly; hint: retry".into(),
                None,
            )),
        };
        let message_bytes_max = scope.node.replica.settings.limits.message_bytes_max as u64;
        let parts = PartSink {
            // Leave space for metadata and other fields.
            bytes_max: PART_BYTES_MAX.min(message_bytes_max / 2),
            send: Box::new(send),
        };
        let last_part = read(&scope, request, parts).await;
        drop(permit);
        let replica = &scope.node.replica;
        let last_part = match last_part {
            Ok((_, part)) => Ok(part),
            Err(failure) => Err(replica.status(replica.explain_expiry(failure).await)),
        };
        if let (Ok(_), Some(reads)) = (&last_part, &scope.context.response_reads) {
            reads.commit_to_call();
        }
        if let (Err(status), Some(trail)) = (&last_part, &scope.context.trail) {
            trail.access().record_error(status);
        }
        let _ = messages.send(last_part).await;
    });
    Ok((0, Box::pin(ReceiverStream::new(outgoing))))
}
