//! The pool that runs a project from its directory.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value as Json, json};
use snakepit_client::{Client, DeclaredSchedule};
use snakepit_config::parse_pool;
use snakepit_local::project::{ENV_FILE, MANIFEST, Project};
use snakepit_local::python;
use snakepit_proto::HASH_SEED_VARIABLE;
use snakepit_schedule::DEV_LABEL;

use crate::output::warn;
use crate::{Error, Result, note};

/// Makes workers warn about mistakes in workflows.
const DEV_VARIABLE: &str = "_SNAKEPIT_DEV";

/// Read the project, and add the settings for this machine. `python` is the interpreter from the command line.
pub(super) fn read(dir: &Path, python: Option<&str>) -> Result<Project> {
    let mut project = Project::read(dir)?;
    let has_src = project.has_src_layout(dir);
    let settings = &mut project.settings;
    // This machine rarely has the labels of production nodes.
    settings.remove("placement");
    let env_file = dir.join(ENV_FILE);
    if env_file.is_file() {
        settings.insert("env_file".into(), json!(env_file.to_string_lossy()));
    }
    if let Some(python) = python {
        settings.remove("venv");
        settings.insert("python".into(), json!(python));
    } else if !settings.contains_key("python") && !settings.contains_key("venv") {
        match python::environment_in(dir) {
            Some(venv) => settings.insert("venv".into(), json!(venv)),
            None => settings.insert("python".into(), json!(python::default())),
        };
    }
    settings
        .entry("cwd")
        .or_insert(json!(dir.to_string_lossy()));
    // A single worker reloads fastest, and loads a model only once.
    settings.entry("size").or_insert(json!(1));
    if let Json::Object(labels) = settings.entry("labels").or_insert(json!({})) {
        labels.insert(DEV_LABEL.into(), json!("true"));
    }
    if let Json::Object(env) = settings.entry("env").or_insert(json!({})) {
        env.insert(DEV_VARIABLE.into(), json!("1"));
    }
    let src = dir.join("src");
    if has_src && let Json::Object(env) = settings.entry("env").or_insert(json!({})) {
        let given = env.get("PYTHONPATH").and_then(Json::as_str);
        let others = given.map(str::to_owned);
        let others = others.or_else(|| std::env::var("PYTHONPATH").ok());
        let others = others.map_or(String::new(), |others| format!(":{others}"));
        let path = format!("{}{others}", src.display());
        env.insert("PYTHONPATH".into(), json!(path));
    } else if src.is_dir()
        && let Json::Object(env) = settings.entry("env").or_insert(json!({}))
    {
        env.insert("SNAKEPIT_WORKER_SRC".into(), json!(src.to_string_lossy()));
    }
    Ok(project)
}

/// The interpreter of the workers. `None` if a custom command starts them.
pub(super) fn interpreter(project: &Project) -> Option<String> {
    let text = |name: &str| project.settings.get(name).and_then(Json::as_str);
    let python = text("venv").map(|venv| format!("{venv}/bin/python"));
    let python = python.or_else(|| text("python").map(str::to_owned));
    python.filter(|_| !project.settings.contains_key("command"))
}

/// Give the cluster the project's settings, unless it has them.
pub(super) async fn apply(client: &Client, project: &Project) -> Result {
    let mut wanted = Json::Object(project.settings.clone());
    let pools = definitions(client).await?;
    if let Json::Object(env) = &mut wanted["env"] {
        let earlier = pools
            .values()
            .find_map(|it| it["env"].get(HASH_SEED_VARIABLE));
        let random = || json!(rand::random::<u32>().to_string());
        env.insert(
            HASH_SEED_VARIABLE.into(),
            earlier.cloned().unwrap_or_else(random),
        );
    }
    if pools.get(&project.name) != Some(&wanted) {
        let definition = wanted.to_string();
        let put = client.put_pool(&project.name, &definition, 0, false).await;
        put.map_err(|error| Error::from(error).context(MANIFEST))?;
    }
    if let Ok(pool) = parse_pool(&project.name, &wanted.to_string())
        && let Some(warning) = pool.env_file_warning()
    {
        warn(&Error::failed(warning));
    }
    Ok(())
}

/// List the project's schedules, which don't fire here.
pub(super) async fn list_schedules(client: &Client, pool: &str) {
    let schedules = client.declared_schedules().await.unwrap_or_default();
    for it in schedules.iter().filter(|it| it.pool == pool) {
        let (name, tool, cron) = (&it.name, &it.schedule.tool, &it.schedule.cron);
        if it.lacks_tool {
            note!("warning: schedule {name} names the tool {tool}, which the project doesn't have");
        } else {
            note!(
                "schedule {name} ({cron}) fires only when deployed; to run it now, {}; then: {}",
                DeclaredSchedule::BEFORE_RUN,
                it.run_command()
            );
        }
    }
}

/// Remove the pools that the project had under earlier names.
pub(super) async fn remove_renamed(client: &Client, current: &str) -> Result {
    for (name, settings) in definitions(client).await? {
        if name != current && settings["labels"][DEV_LABEL].is_string() {
            client.remove_pool(&name).await?;
        }
    }
    Ok(())
}

async fn definitions(client: &Client) -> Result<BTreeMap<String, Json>> {
    let pools = client.list_pools().await?.value.into_iter();
    let pools = pools.map(|pool| {
        let settings = serde_json::from_str(&pool.definition_json).unwrap_or_default();
        (pool.name, settings)
    });
    Ok(pools.collect())
}
