//! `snakepit console`: shows a cluster in a browser, with the credentials of the command line.

use std::process::{Command, Stdio};

use serde_json::json;
use snakepit_node::web::LocalConsole;

use crate::input::signals::interrupted;
use crate::output::line;
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Local port to listen on [default: any free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let client = context.client()?;
    // A wrong address or token is easier to correct here than in the browser.
    client.status().await?;
    let port = args.port.unwrap_or(0);
    let console = LocalConsole::bind(port).await.map_err(|_| {
        failed!("cannot listen on port {port}").hint("choose another port, or omit --port")
    })?;
    let interrupted = interrupted();
    let url = format!("http://{}/", console.address().map_err(Error::failed)?);
    match context.is_json() {
        true => context.json_line(&json!({"url": url}))?,
        false => line(&url)?,
    }
    if args.no_open || !open(&url) {
        note!("open this address in a browser on this machine");
    }
    note!("press Ctrl-C to close the console");
    tokio::select! {
        served = console.serve(client) => served.map_err(Error::failed),
        () = interrupted => Ok(()),
    }
}

/// Open an address in the user's browser. Returns false if there is no program for this.
fn open(url: &str) -> bool {
    let chosen = std::env::var_os("BROWSER").filter(|program| !program.is_empty());
    let mut command = Command::new(chosen.unwrap_or_else(|| "xdg-open".into()));
    command
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // Ctrl-C must not close the browser.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command.spawn().is_ok()
}
