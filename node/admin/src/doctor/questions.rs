//! Finds the open questions of workflows that no user could answer.

use snakepit_client::{Client, JobQuery, User};
use snakepit_local::check::Checks;
use snakepit_machine::glob;

use super::jobs::not_checked;

/// Maximum numbers of jobs that are checked, and of questions that are named.
const JOBS_MAX: usize = 10_000;
const NAMED_MAX: usize = 10;
/// The user name of those who hold the node key.
const NODE_KEY: &str = "node-key";

pub(super) async fn check(checks: &mut Checks, client: &Client) {
    // Only those who may read the log can list users. Without any, callers have no tokens, and can claim every name.
    let users = client.list_users().await.unwrap_or_default().users;
    if users.iter().all(|user| !may_call(user)) {
        return;
    }
    let query = JobQuery {
        states: vec!["asking".to_owned()],
        ..JobQuery::default()
    };
    // With a principal, the inbox would have only the questions for it.
    let client = client.clone().with_principal("");
    let jobs = match client.list_jobs(&query, JOBS_MAX + 1).await {
        Ok(jobs) => jobs,
        Err(error) => return not_checked(checks, "questions", &error),
    };
    if jobs.len() > JOBS_MAX {
        let found =
            format!("more than {JOBS_MAX} workflows are asking, so not all questions were checked");
        checks.warn(
            "jobs",
            found,
            "`snakepit job ls --state asking --limit 0` shows who may answer each",
        );
    }
    let questions = jobs
        .iter()
        .flat_map(|job| job.questions.iter().map(move |question| (job, question)));
    let unanswerable = questions.filter(|(job, question)| {
        let excluded = question.excluded_submitter.as_deref();
        !question.by.iter().any(|by| {
            let users = users
                .iter()
                .filter(|user| may_call(user) && may_use(user, &job.session_id));
            let operators = by.starts_with(NODE_KEY).then_some(NODE_KEY);
            let mut names = users.map(|user| user.name.as_str()).chain(operators);
            names.any(|user| could_answer(user, by, excluded))
        })
    });
    for (job, question) in unanswerable.take(NAMED_MAX) {
        let mut found = format!(
            "no user can answer question {} of workflow {}, which is for {}",
            question.id,
            job.id(),
            question.by.join(" or ")
        );
        if let Some(submitter) = &question.excluded_submitter {
            found += &format!(" and excludes its submitter {submitter}");
        }
        let remedy = "add a matching client with access to the session; for the users of a service, start `by` with `SERVICE/`";
        checks.warn("jobs", found, remedy);
    }
}

fn may_call(user: &User) -> bool {
    user.roles
        .iter()
        .any(|role| role == "client" || role == "admin")
}

fn may_use(user: &User, session_id: &str) -> bool {
    let matches = |pattern: &String| glob::matches(pattern, session_id);
    user.sessions.is_empty() || user.sessions.iter().any(matches)
}

/// Whether a user can claim a name that matches the glob `by`, and that doesn't count as the excluded submitter.
fn could_answer(user: &str, by: &str, excluded: Option<&str>) -> bool {
    let prefix = format!("{user}/");
    match excluded {
        Some(submitter) if submitter == user => false,
        Some(submitter) if submitter.starts_with(&prefix) => {
            by.starts_with(&prefix) && !format!("{by}/").starts_with(&format!("{submitter}/"))
        }
        _ => {
            // If the start of the glob matches the prefix, the user can choose a name that matches the rest.
            let mut starts = (1..=by.len()).filter_map(|end| by.get(..end));
            glob::matches(by, user) || starts.any(|start| glob::matches(start, &prefix))
        }
    }
}
