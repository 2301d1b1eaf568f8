use snakepit_machine::{Body, JobRows as _, PauseJobs};
use snakepit_proto::session::{PauseJobsRequest, PauseJobsResponse};

use crate::failure::{Failure, invalid_data};
use crate::services::{Reply, Scope};

pub(super) async fn handle(scope: Scope, request: PauseJobsRequest) -> Reply<PauseJobsResponse> {
    let (replica, PauseJobsRequest { node, paused }) = (&scope.node.replica, request);
    // After a wrong number, an operator would stop a node that still starts jobs.
    if paused && node != 0 {
        replica.barrier(&scope.context).await?;
        let members = replica.group.status().members;
        if members.iter().all(|member| member.id != node) {
            return Err(Failure::Invalid(format!(
                "node {node} is not a member of the cluster; hint: `snakepit cluster status` lists the members"
            )));
        }
    }
    let body = PauseJobs {
        node,
        paused,
        reason: String::new(),
    };
    let (index, _) = scope.propose_done(Body::PauseJobs(body)).await?;
    let read = async {
        replica.wait_until_applied(&scope.context, index).await?;
        let read = replica.read_blocking(|state| state.rows().pauses().map_err(invalid_data));
        read.await
    };
    let pauses = read
        .await
        .map_err(|failure| failure.partly_done(str::to_owned))?;
    let response = PauseJobsResponse {
        all_paused: pauses.all,
        paused_nodes: pauses.nodes.into_iter().collect(),
    };
    Ok((index, response))
}
