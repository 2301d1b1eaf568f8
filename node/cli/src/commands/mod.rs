//! The commands, one file or folder each. None imports another: what two of them need belongs in a library or in
//! `shared`.

mod backup;
mod bench;
mod call;
mod calls;
mod cluster;
mod console;
mod deploy;
mod dev;
mod doctor;
mod generate;
mod job;
mod log;
mod login;
mod node;
mod pool;
mod program;
mod release;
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
    /// Create a Python project with example tools and their tests
    Init(generate::project::Args),
    /// Run the project in the current directory on a local cluster, and reload it on save
    ///
    /// The command prints the output and the tracebacks of the tools until Ctrl-C. Sessions survive reloads and restarts,
    /// because the cluster keeps its data in the project's `.snakepit` directory.
    Dev(dev::Args),
    /// Deploy a project to all nodes of the cluster
    ///
    /// Each node installs the project's locked dependencies and starts new workers. Traffic switches once all of them are
    /// ready. If anything fails, or on Ctrl-C, the previous release stays in force.
    Deploy(deploy::Args),
    /// List, inspect, unpack and roll back deployed releases
    #[command(subcommand)]
    Release(release::Verb),
    /// Run a local cluster, and manage the nodes of any cluster
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Run a single node
    Node(node::Args),
    /// Manage sessions
    #[command(subcommand)]
    Session(session::Verb),
    /// List and erase the data subjects of sealed (encrypted) sessions
    #[command(subcommand)]
    Subject(subject::Verb),
    /// Manage session variables: values, history, dependencies, locks and access rules
    #[command(subcommand)]
    Var(var::Verb),
    /// Manage programs: named JSON documents stored in a session or cluster-wide
    #[command(subcommand)]
    Program(program::Verb),
    /// Call a tool and print its result as JSON
    Call(call::Args),
    /// List running and finished tool calls
    ///
    /// Running and queued calls come first, oldest first, followed by finished calls, newest first. Finished calls are
    /// read from the event log, so you need the `auditor` role, and the pool's journal must not be off. Job attempts
    /// are listed as calls too.
    Calls(calls::Args),
    /// Submit, inspect and control durable jobs and workflows
    #[command(subcommand)]
    Job(job::Verb),
    /// List and describe tools
    #[command(subcommand)]
    Tool(tool::Verb),
    /// Manage worker pools
    #[command(subcommand)]
    Pool(pool::Verb),
    /// List, restart, drain and kill workers
    #[command(subcommand)]
    Worker(worker::Verb),
    /// Manage users, their roles and their access tokens
    #[command(subcommand)]
    User(user::Verb),
    /// Replay, verify, export and follow the event log
    #[command(subcommand)]
    Log(log::Verb),
    /// Open the web console: session history, who changed what, and the live event log
    Console(console::Args),
    /// Back up a running cluster to a directory
    Backup(backup::Args),
    /// Restore a cluster from a backup or from old data directories
    Restore(restore::Args),
    /// Measure the throughput, latency and failover time of a cluster
    Bench(bench::Args),
    /// Generate adapters, shell completions and man pages
    #[command(subcommand, name = "gen")]
    Generate(generate::Verb),
    /// Diagnose problems with Python, the machine, the disk, the ports and the cluster
    Doctor(doctor::Args),
    /// Save a connection string, read from the terminal or standard input, as the default for the CLI and Python
    /// clients
    Login,
    /// Remove the saved connection string
    Logout,
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Init(args) => generate::project::run(context, &args).await,
        Verb::Dev(args) => dev::run(context, args).await,
        Verb::Deploy(args) => deploy::run(context, args).await,
        Verb::Release(verb) => release::run(context, verb).await,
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
