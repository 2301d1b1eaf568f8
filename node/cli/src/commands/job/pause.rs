//! `snakepit job pause` and `resume`: stop and allow the start of jobs.

use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, Pauses};

use crate::input::duration;
use crate::{Context, Result, failed};

#[derive(Debug, clap::Args)]
pub(crate) struct PauseArgs {
    /// Pause only this node, for example before maintenance [default: all nodes]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
    /// Wait for the running jobs on the paused nodes to finish, optionally with a timeout
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Option<Duration>>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ResumeArgs {
    /// Lift only this node's pause [default: lift all pauses]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
}

pub(super) async fn pause(context: &Context, client: &Client, args: &PauseArgs) -> Result {
    let node = args.node.unwrap_or(0);
    let pauses = client.pause_jobs(node).await?;
    print(context, &pauses)?;
    if let Some(limit) = args.wait
        && let Some(job) = client.wait_until_no_job_runs(node, limit).await?
    {
        let error = failed!("job {} is still running on node {}", job.id(), job.node);
        return Err(error.hint("jobs remain paused; wait again, or use `snakepit job cancel`"));
    }
    Ok(())
}

pub(super) async fn resume(context: &Context, client: &Client, args: &ResumeArgs) -> Result {
    if let Some(node) = args.node {
        let status = client.status().await?;
        // A node that was removed can still have a pause.
        let members = status.members.iter().map(|member| member.node_id);
        if members
            .chain(status.jobs_paused_nodes.iter().copied())
            .all(|known| known != node)
        {
            return Err(failed!("node {node} is not a member of the cluster")
                .hint("`snakepit cluster status` lists the members"));
        }
    }
    let pauses = client.resume_jobs(args.node.unwrap_or(0)).await?;
    print(context, &pauses)
}

fn print(context: &Context, pauses: &Pauses) -> Result {
    let json = json!({ "all_paused": pauses.all, "paused_nodes": pauses.nodes });
    context.done(&pauses.to_string(), &json)
}
