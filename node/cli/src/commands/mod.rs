//! The commands, one file or folder for each. None imports another: what two of them need belongs to a library, to
//! `input` or to `output`.

mod backup;
mod bench;
mod call;
mod calls;
mod cluster;
mod console;
mod doctor;
mod generate;
mod job;
mod log;
mod login;
mod node;
mod pool;
mod program;
mod restore;
pub(crate) mod session;
mod subject;
mod tool;
mod user;
mod var;
mod worker;

use clap::Subcommand;

use crate::{Context, Result};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Run a cluster on this machine, and manage the nodes of any cluster
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Run one node
    Node(node::Args),
    /// Manage sessions
    #[command(subcommand)]
    Session(session::Verb),
    /// List the subjects of sealed (encrypted) sessions, and erase their data
    #[command(subcommand)]
    Subject(subject::Verb),
    /// Manage the variables of a session: values, history, dependencies, locks and access rules
    #[command(subcommand)]
    Var(var::Verb),
    /// Manage programs: named documents of a session or of the cluster
    #[command(subcommand)]
    Program(program::Verb),
    /// Call a tool and print its result as JSON
    Call(call::Args),
    /// List the tool calls that run now, and those that have ended
    ///
    /// First come the calls that run or wait for a worker, the oldest one first. Those that have ended follow, the newest
    /// one first. They come from the event log, so they need the role `auditor`, and a pool whose journal is not off.
    /// Attempts of jobs are calls too.
    Calls(calls::Args),
    /// Submit jobs, look at them and control them: tool calls that the cluster keeps until they have ended
    #[command(subcommand)]
    Job(job::Verb),
    /// List and describe tools
    #[command(subcommand)]
    Tool(tool::Verb),
    /// Manage pools of workers
    #[command(subcommand)]
    Pool(pool::Verb),
    /// List, restart, drain and kill workers
    #[command(subcommand)]
    Worker(worker::Verb),
    /// Let other people and services use the cluster, and take their access back
    #[command(subcommand)]
    User(user::Verb),
    /// Replay, verify, export and follow the event log
    #[command(subcommand)]
    Log(log::Verb),
    /// Show the cluster in a browser: sessions at any moment, who changed what, and the live log
    Console(console::Args),
    /// Copy the events of a running cluster to a folder, from which it can be restored
    Backup(backup::Args),
    /// Begin a cluster with the events of a backup, or of old data directories
    Restore(restore::Args),
    /// Measure the throughput, latency and failover time of a cluster
    Bench(bench::Args),
    /// Generate adapters, shell completions and manual pages
    #[command(subcommand, name = "gen")]
    Generate(generate::Verb),
    /// Check the installation: Python, the machine, the disk, the ports and the cluster
    Doctor(doctor::Args),
    /// Keep a connection string, so that all commands and Python programs use it; it is read from the terminal or from
    /// standard input
    Login,
    /// Remove the connection string of the last login
    Logout,
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Cluster(verb) => cluster::run(context, verb).await,
        Verb::Node(args) => node::run(args).await,
        Verb::Session(verb) => session::run(context, verb).await,
        Verb::Subject(verb) => subject::run(context, verb).await,
        Verb::Var(verb) => var::run(context, verb).await,
        Verb::Program(verb) => program::run(context, verb).await,
        Verb::Call(args) => call::run(context, args).await,
        Verb::Calls(args) => calls::run(context, args).await,
        Verb::Job(verb) => job::run(context, verb).await,
        Verb::Tool(verb) => tool::run(context, verb).await,
        Verb::Pool(verb) => pool::run(context, verb).await,
        Verb::Worker(verb) => worker::run(context, verb).await,
        Verb::User(verb) => user::run(context, verb).await,
        Verb::Log(verb) => log::run(context, verb).await,
        Verb::Console(args) => console::run(context, args).await,
        Verb::Backup(args) => backup::run(context, args).await,
        Verb::Restore(args) => restore::run(context, args).await,
        Verb::Bench(args) => bench::run(context, args).await,
        Verb::Generate(verb) => generate::run(context, verb),
        Verb::Doctor(args) => doctor::run(context, args).await,
        Verb::Login => login::login(context).await,
        Verb::Logout => login::logout(context),
    }
}
