//! Calls on sessions that the bridge protocol lacks. Most calls have their own file; `programs` has all calls on
//! programs.

pub(crate) mod commit;
pub(crate) mod export_session;
pub(crate) mod import_session;
pub(crate) mod programs;
pub(crate) mod read_list;
pub(crate) mod remove_dependency;
pub(crate) mod set_access;
mod subjects;
mod view_session;

use snakepit_proto::session::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl sessions_server::Sessions {
        type ExportPartsStream = ResponseStream<SessionExport>;
    }
    "Commit" commit(CommitRequest) -> CommitResponse;
    "ReadList" read_list(ReadListRequest) -> ReadListResponse;
    "ViewSession" view_session(ViewSessionRequest) -> SessionView;
    "SetAccess" set_access(SetAccessRequest) -> SetAccessResponse;
    "RemoveDependency" remove_dependency(RemoveDependencyRequest) -> RemoveDependencyResponse;
    "PutProgram" put_program(PutProgramRequest) -> PutProgramResponse = programs::put;
    "GetProgram" get_program(GetProgramRequest) -> GetProgramResponse = programs::get;
    "ListPrograms" list_programs(ListProgramsRequest) -> ListProgramsResponse = programs::list;
    "DeleteProgram" delete_program(DeleteProgramRequest)
        -> DeleteProgramResponse = programs::delete;
    "ExportParts" export_parts(ExportSessionRequest)
        -> ResponseStream<SessionExport> = export_session::parts::handle;
    "ExportSession" export_session(ExportSessionRequest) -> SessionExport;
    "ImportSession" import_session(ImportSessionRequest) -> ImportSessionResponse;
    "EraseSubject" erase_subject(EraseSubjectRequest) -> EraseSubjectResponse = subjects::erase;
    "ListSubjects" list_subjects(ListSubjectsRequest) -> ListSubjectsResponse = subjects::list;
}
