//! Deploys projects, and reads their releases from the event log.

mod job_findings;
mod past_releases;
mod rollout;
mod schedule_changes;
mod warnings;

use std::path::Path;
use std::time::Duration;

use serde_json::Value as Json;
use snakepit_client::{Client, ClientError};
use snakepit_config::{check_cancel_yield, expand_home, parse_pool};
use snakepit_local::project::{ENV_FILE, MANIFEST, Project};
use snakepit_local::python;
use snakepit_proto::cluster::Release;
use snakepit_release::{Bundle, Runtime, Target};
use snakepit_report::{Error, Notes, Result, failed, tell};

pub use self::job_findings::{Coverage, tell_findings};
pub use self::past_releases::{PastRelease, PastReleases};
pub use self::rollout::{Deployed, Rollout};
pub use self::schedule_changes::{ScheduleChange, current_schedules, schedule_changes};
pub use self::warnings::Warnings;

/// How long a dry run looks for the cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Words in the names of environment variables that contain secrets.
const SECRETS: [&str; 7] = [
    "TOKEN",
    "SECRET",
    "PASSWORD",
    "PASSWD",
    "KEY",
    "CREDENTIAL",
    "CREDENTIALS",
];

/// Whether the name of an environment variable suggests a secret.
pub fn is_secret(name: &str) -> bool {
    let mut words = name.split('_').map(str::to_ascii_uppercase);
    words.any(|word| SECRETS.contains(&word.as_str()))
}

/// Check what nodes cannot know about a project's settings.
fn check(dir: &Path, project: &Project) -> Result {
    let env = project.settings.get("env").and_then(Json::as_object);
    if let Some(name) = env.and_then(|env| env.keys().find(|name| is_secret(name))) {
        return Err(failed!(
            "{MANIFEST}: env.{name} looks like a secret, and the event log would keep it forever"
        )
        .hint("put it into a file on each node, and name that file in the setting env_file"));
    }
    check_cancel_yield(&project.settings, None)
        .map_err(|problem| Error::failed(problem).context(MANIFEST))?;
    let text = |name: &str| project.settings.get(name).and_then(Json::as_str);
    let cwd = text("cwd").unwrap_or_default();
    if cwd.starts_with(['/', '~', '$']) || cwd.split('/').any(|part| part == "..") {
        return Err(failed!(
            "{MANIFEST}: cwd is outside the project, so workers would not run the release"
        )
        .hint("remove it, or name a directory of the project"));
    }
    let secrets = text("env_file");
    if let Some(Ok(secrets)) = secrets.map(|path| dir.join(expand_home(path.into())).canonicalize())
    {
        let files = snakepit_release::list(dir)?.files;
        let is_it = |name: &String| dir.join(name).canonicalize().is_ok_and(|it| it == secrets);
        if let Some((name, _)) = files.iter().find(|(name, _)| is_it(name)) {
            return Err(failed!("the release would contain {name}, which env_file names, and the event log would keep it forever")
                .hint("move it out of the project, or list it in `exclude` in [tool.snakepit]"));
        }
    }
    Ok(())
}

/// A project that is ready to be rolled out.
#[derive(Debug)]
pub struct Packed {
    /// Its pool.
    pub pool: String,
    /// What the log will record about it.
    pub release: Release,
    /// Its `warnings` also cover the settings and the cluster.
    pub bundle: Bundle,
}

/// Whether the cluster answers, even if it rejects this user.
pub async fn is_reachable(client: &Client) -> bool {
    let probe = tokio::time::timeout(PROBE_TIMEOUT, client.releases("", ""));
    matches!(probe.await, Ok(Ok(_) | Err(ClientError::Denied(_))))
}

/// Lock the dependencies of the project in `dir` for the nodes, and pack it. Without a client, this machine stands in
/// for the nodes.
pub async fn pack(
    client: Option<&Client>,
    dir: &Path,
    project: Project,
    notes: Notes,
) -> Result<Packed> {
    check(dir, &project)?;
    let (pool, definition_json) = (project.name, Json::Object(project.settings).to_string());
    let settings = parse_pool(&pool, &definition_json);
    let target = match client {
        Some(client) => plan(client, &pool, &definition_json).await?,
        None => {
            settings
                .as_ref()
                .map_err(|problem| Error::failed(problem).context(MANIFEST))?;
            tell!(
                notes,
                "no cluster is available, so the Python and the labels of its nodes are not checked"
            );
            let runtime = Runtime::detect(&python::default()).await;
            let requirements = runtime.map(|it| it.requirements).unwrap_or_default();
            Target {
                requirements,
                ..Target::default()
            }
        }
    };
    let mut bundle = snakepit_release::pack(dir, &definition_json, &target).await?;
    bundle.listing.check_tracked()?;
    if target.previous_lock.is_empty() {
        bundle.changes.clear();
    }
    let settings = settings.unwrap_or_default();
    let mut local_secrets = bundle
        .listing
        .left_out
        .extract_if(.., |(path, _)| path == ENV_FILE);
    if local_secrets.next().is_some() && settings.env_file.is_empty() {
        bundle.warnings.push(format!(
            "{ENV_FILE} is not deployed, so the workers won't have its variables; hint: copy it to each node and set env_file to its path there, or list it in `exclude` in [tool.snakepit]"
        ));
    }
    drop(local_secrets);
    bundle.warnings.extend(settings.env_file_warning());
    let release = Release {
        digest: snakepit_release::digest(&bundle.bytes).to_vec().into(),
        size: bundle.bytes.len() as u64,
        definition_json,
        git_commit: bundle.git_commit.clone(),
        git_dirty: bundle.is_dirty,
        ..Release::default()
    };
    Ok(Packed {
        pool,
        release,
        bundle,
    })
}

async fn plan(client: &Client, pool: &str, definition_json: &str) -> Result<Target> {
    let plan = client.plan_release(pool, definition_json).await;
    let plan = plan.map_err(|error| match error {
        ClientError::Invalid(_) => Error::from(error).context(MANIFEST),
        error => error.into(),
    })?;
    Ok(Target {
        python_version: plan.python_version,
        requirements: plan.requirements,
        previous_lock: plan.current_lock,
    })
}
