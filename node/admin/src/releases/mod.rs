//! Deploys projects, and reads their releases from the event log.

mod history;
mod rollout;

use std::path::Path;

use serde_json::Value as Json;
use snakepit_client::{Client, ClientError};
use snakepit_evidence::{Error, Notes, Result, failed};
use snakepit_local::project::{MANIFEST, Project};
use snakepit_node::config::expand_home;
use snakepit_proto::cluster::Release;
use snakepit_release::{Listing, Target};

pub use self::history::{History, Record};
pub use self::rollout::{Deployed, Rollout};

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

/// Read a project, and check that it can be deployed.
pub fn read_project(dir: &Path) -> Result<Project> {
    let project = Project::read(dir)?;
    let env = project.settings.get("env").and_then(Json::as_object);
    if let Some(name) = env
        .into_iter()
        .flat_map(|env| env.keys())
        .find(|name| is_secret(name))
    {
        return Err(failed!(
            "{MANIFEST}: env.{name} looks like a secret, and the event log would keep it forever"
        )
        .hint("put it into a file on each node, and name that file in the setting env_file"));
    }
    let cwd = project
        .settings
        .get("cwd")
        .and_then(Json::as_str)
        .unwrap_or_default();
    if cwd.starts_with(['/', '~', '$']) || cwd.split('/').any(|part| part == "..") {
        return Err(failed!(
            "{MANIFEST}: cwd is outside the project, so workers would not run the release"
        )
        .hint("remove it, or name a directory of the project"));
    }
    let secrets = project.settings.get("env_file").and_then(Json::as_str);
    if let Some(Ok(secrets)) = secrets.map(|path| dir.join(expand_home(path.into())).canonicalize())
    {
        let files = snakepit_release::list(dir)?.files;
        let is_it = |name: &String| dir.join(name).canonicalize().is_ok_and(|it| it == secrets);
        if let Some((name, _)) = files.iter().find(|(name, _)| is_it(name)) {
            return Err(failed!("the release would contain {name}, which env_file names, and the event log would keep it forever")
                .hint("move it out of the project, or add it to .gitignore"));
        }
    }
    Ok(project)
}

/// Lock the dependencies of a project for the nodes, and pack it.
pub async fn pack<'a>(
    client: &'a Client,
    dir: &Path,
    notes: Notes,
) -> Result<(Rollout<'a>, Listing)> {
    let project = read_project(dir)?;
    let definition_json = Json::Object(project.settings).to_string();
    let plan = client.plan_release(&project.name, &definition_json).await;
    let plan = plan.map_err(|error| match error {
        ClientError::Invalid(_) => Error::from(error).after(MANIFEST),
        error => explain(error),
    })?;
    let target = Target {
        python_version: plan.python_version,
        requirements: plan.requirements,
        previous_lock: plan.current_lock,
    };
    let bundle = snakepit_release::pack(dir, &definition_json, &target).await?;
    let release = Release {
        digest: snakepit_release::digest(&bundle.bytes).to_vec().into(),
        size: bundle.bytes.len() as u64,
        definition_json,
        git_commit: bundle.git_commit,
        git_dirty: bundle.is_dirty,
        ..Release::default()
    };
    let rollout = Rollout::new(client, project.name, release, bundle.bytes, notes);
    Ok((rollout, bundle.listing))
}

/// Nodes of earlier releases do not know the requests.
pub fn explain(error: ClientError) -> Error {
    match error {
        ClientError::Other(_) => {
            Error::from(error).hint("releases need Snakepit 0.4 or later on all nodes")
        }
        error => error.into(),
    }
}
