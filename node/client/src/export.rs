//! Export and import of sessions.

mod parts;

use snakepit_proto::session::{
    self, ImportSessionResponse, SessionExport, sessions_client::SessionsClient as Sessions,
};

use crate::call::{Retry, Timeout, rpc};
use crate::error::Result;
use crate::{Client, ClientError, Indexed};

/// A point in the history of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The current state.
    Now,
    /// After the event at this position of the log.
    Position(u64),
    /// At this time, milliseconds since 1970.
    TimeMs(u64),
}

impl Client {
    /// Export the current state of a session.
    ///
    /// # Errors
    ///
    /// `Denied` if the caller may not read one of the variables.
    pub async fn export_session(&self, id: &str) -> Result<Indexed<SessionExport>> {
        self.export_session_at(id, Moment::Now).await
    }

    /// Export a past state of a session, which may have been deleted since.
    ///
    /// # Errors
    ///
    /// As for [`Self::export_session`], and `Invalid` if the moment is in the future.
    pub async fn export_session_at(
        &self,
        id: &str,
        moment: Moment,
    ) -> Result<Indexed<SessionExport>> {
        let (at_position, at_ms) = match moment {
            Moment::Now => (0, 0),
            Moment::Position(position) => (position, 0),
            Moment::TimeMs(time_ms) => (0, time_ms),
        };
        let request = session::ExportSessionRequest {
            session_id: id.to_owned(),
            at_position,
            at_ms,
        };
        let client = self.clone().with_raw_arrays();
        let send = rpc!(Sessions::export_session);
        let whole = client.call(Retry::Read, Timeout::Remaining, request.clone(), send);
        match whole.await {
            // It may be too large for one message.
            Err(ClientError::Exhausted(_)) => parts::export(&client, request).await,
            whole => whole,
        }
    }

    /// Create a session from an export. If `id` is empty, the session gets the id in the export. On failure, nothing is
    /// created. A session of several MiB refuses other requests until it is complete.
    ///
    /// # Errors
    ///
    /// `AlreadyExists` if a session with this id exists.
    pub async fn import_session(
        &self,
        id: &str,
        export: SessionExport,
    ) -> Result<Indexed<ImportSessionResponse>> {
        parts::import(self, id, export).await
    }

    /// Import an export or a part of one.
    async fn import_part(
        &self,
        id: &str,
        export: SessionExport,
        import_id: u64,
    ) -> Result<Indexed<ImportSessionResponse>> {
        let request = session::ImportSessionRequest {
            session_id: id.to_owned(),
            export: Some(export),
            // An export of an encrypted session contains the subject.
            subject: String::new(),
            import_id,
        };
        self.long_write(request, rpc!(Sessions::import_session))
            .await
    }
}
