//! Cron jobs while the cluster is down for long, and while the clocks of their zones change.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use serde_json::json;
use snakepit_client::{JobId, JobRequest};
use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::tools::{Lines, WORKERS};
use snakepit_cluster_tests::{Cluster, Spec, within};

const JOBS: [(&str, &str); 2] = [
    ("berlin", "30 2 * * * Europe/Berlin"),
    ("new-york", "30 1,2 * * * America/New_York"),
];

/// An hour and a minute on a day of 2027 in UTC, in seconds since 1970. The first of January is day 1.
const fn utc(day: u64, hour: u64, minute: u64) -> u64 {
    1_798_761_600 + (((day - 1) * 24 + hour) * 60 + minute) * 60
}

const MARCH: u64 = 59;
const OCTOBER: u64 = 273;
const NOVEMBER: u64 = 304;

/// When the node starts, and the next time of each job then. Each outage covers at least three times of both.
const STARTS: [(u64, [u64; 2]); 4] = [
    // New York skips 2:30.
    (
        utc(MARCH + 14, 6, 31),
        [utc(MARCH + 15, 1, 30), utc(MARCH + 14, 7, 0)],
    ),
    // Berlin skips 2:30.
    (
        utc(MARCH + 27, 12, 0),
        [utc(MARCH + 28, 1, 0), utc(MARCH + 28, 5, 30)],
    ),
    // Berlin has had its first 2:30, and will have it again.
    (
        utc(OCTOBER + 31, 0, 40),
        [utc(NOVEMBER + 1, 1, 30), utc(OCTOBER + 31, 5, 30)],
    ),
    // New York has had its first 1:30, and will have it again.
    (
        utc(NOVEMBER + 7, 5, 40),
        [utc(NOVEMBER + 8, 1, 30), utc(NOVEMBER + 7, 7, 30)],
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_gives_one_run_and_no_change_of_the_clocks_doubles_or_drops_one() {
    let mut cluster = Cluster::prepare(Spec::nodes(1).faulty().workers(1).adapter("busy"));
    let (client, lines) = (cluster.client(), Lines::default());
    for (runs, (start_s, next_s)) in STARTS.into_iter().enumerate() {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let ahead_s = start_s.cast_signed() - now_s.as_secs().cast_signed();
        cluster.node(1).kill();
        cluster.node(1).faults().clock_ahead_s(ahead_s);
        cluster.restart(&[1]).await;
        for ((name, cron), next_s) in JOBS.into_iter().zip(next_s) {
            // As a service does at each of its starts.
            let job = JobRequest {
                tool: "append".into(),
                name: name.into(),
                cron: cron.into(),
                replace: true,
                parameters: [
                    ("path".into(), json!(lines.path())),
                    ("line".into(), json!(name)),
                ]
                .into(),
                ..JobRequest::default()
            };
            client.submit_job(job).await.unwrap();
            within(WORKERS, "the job waits for its next time", || async {
                let job = client.job_status(&JobId::new(name, "")).await.unwrap();
                let waits = job.state == "waiting" && job.due_ms == 1_000 * next_s;
                waits.then_some(()).ok_or_else(|| format!("{job:?}"))
            })
            .await;
            assert_eq!(lines.count(name), runs, "runs of {name}");
        }
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_cron_job_whose_run_has_failed() {
    let mut cluster = Cluster::start(Spec::nodes(1).faulty().workers(1).adapter("busy")).await;
    let client = cluster.client();
    let job = JobRequest {
        tool: "hold".into(),
        name: "nightly".into(),
        cron: "30 2 * * *".into(),
        parameters: [("ms".into(), json!("no number"))].into(),
        ..JobRequest::default()
    };
    client.submit_job(job).await.unwrap();
    // These fill more than one page before it.
    for group in 0..11 {
        let timers = (0..100).map(|number| {
            client.submit_job(JobRequest {
                tool: "hold".into(),
                name: format!("{group}-{number}"),
                parameters: [("ms".into(), json!(0))].into(),
                delay: Duration::from_secs(9 * 86_400),
                ..JobRequest::default()
            })
        });
        try_join_all(timers).await.unwrap();
    }
    cluster.node(1).kill();
    cluster.node(1).faults().clock_ahead_s(2 * 86_400);
    cluster.restart(&[1]).await;
    within(WORKERS, "the doctor warns", || async {
        let text = printed(&cluster.run(&["doctor"]).0);
        let warns =
            text.contains("the last run of cron job nightly@jobs:local has failed (raised)");
        warns.then_some(()).ok_or(text)
    })
    .await;
}
