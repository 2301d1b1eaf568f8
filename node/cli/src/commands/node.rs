//! `snakepit node`: run one node.

use std::io::Read as _;
use std::net::SocketAddr;
use std::path::PathBuf;

use snakepit_config::Flags;

use crate::{Result, failed};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Settings file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory for the log, state and snapshots (node.data_dir)
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Address to listen on for clients (listen.client)
    #[arg(long, value_name = "IP:PORT")]
    listen_client: Option<SocketAddr>,
    /// Address to listen on for other nodes (listen.peer)
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<SocketAddr>,
    /// Address to listen on for health checks and metrics (listen.http)
    #[arg(long, value_name = "IP:PORT")]
    listen_http: Option<SocketAddr>,
    /// Override a setting, for example raft.snapshot_entries=50000; may be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Serve anyone who can connect, even over unencrypted connections from other machines (node.insecure)
    #[arg(long)]
    insecure: bool,
    /// Number of threads that serve requests; defaults to one per CPU
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    pub(crate) threads: Option<u16>,
    /// Print every setting and where it comes from, then exit; the output may contain pool secrets
    #[arg(long)]
    print_config: bool,
    /// Start only after a byte on standard input, with which `cluster up` confirms that it has recorded this process
    #[arg(long, hide = true)]
    await_record: bool,
}

/// Run a node until it is stopped.
pub(crate) async fn run(args: Args) -> Result {
    if args.await_record && std::io::stdin().read_exact(&mut [0]).is_err() {
        return Err(failed!(
            "the command that started this node was interrupted"
        ));
    }
    let flags = Flags {
        config: args.config,
        data_dir: args.data_dir,
        listen_client: args.listen_client,
        listen_peer: args.listen_peer,
        listen_http: args.listen_http,
        insecure: args.insecure,
        print_config: args.print_config,
        set: args.set,
    };
    let ended = snakepit_node::run::node(flags).await;
    ended.map_err(|error| failed!("{error:#}"))
}
