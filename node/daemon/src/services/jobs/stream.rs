//! The items of a job, and its outcome.

use snakepit_proto::session::{JobUpdate, StreamJobRequest};

use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    Scope { node, context }: Scope,
    mut request: StreamJobRequest,
) -> Reply<ResponseStream<JobUpdate>> {
    request.session_id = node.jobs.enter_jobs(&context, &request.session_id).await?;
    Ok((0, node.router.job_streams.follow(context, request).await?))
}
