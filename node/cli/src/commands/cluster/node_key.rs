//! `snakepit cluster keygen` and `certificate`: the node key, and what programs need to recognize it.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use snakepit_proto::transport::NodeKeys;

use crate::{Context, Error, Result, note};

/// Number of bytes that a line of a PEM file encodes.
const LINE_BYTES: usize = 48;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// File to write the node key to
    file: PathBuf,
    /// Add a new key at the top of an existing file, for key rotation
    #[arg(long)]
    add: bool,
}

pub(super) fn create(context: &Context, args: &Args) -> Result {
    let keys = match args.add {
        true => NodeKeys::add(&args.file),
        false => NodeKeys::create(&args.file),
    };
    let keys = keys.map_err(Error::failed)?;
    let key = keys.public_keys()[0].to_string();
    let path = args.file.display();
    let sentence = match args.add {
        true => format!(
            "added a node key to {path}; copy the file to all nodes, and then give new connection strings to all users"
        ),
        false => format!("created {path}; copy it to all nodes, and set node.key to its path"),
    };
    let lines = [sentence, format!("connection strings end with /?key={key}")];
    context.done_in_lines(lines, &json!({ "file": args.file, "public_key": key }))
}

/// Print the root certificate for other programs, such as curl and Prometheus.
pub(super) fn print_certificate(context: &Context) -> Result {
    let key = context.public_key()?.ok_or_else(|| {
        Error::usage("there is no public key").hint(
            "pass --node-key FILE, or --endpoints with a connection string that contains ?key=",
        )
    })?;
    let name = key.server_name();
    let name = name.to_str();
    let certificate = pem(&key.root_certificate());
    if !context.is_json() {
        note!("TLS server name of all nodes, regardless of their address: {name}");
    }
    context.done_in_lines(
        certificate.lines(),
        &json!({ "certificate": certificate, "server_name": name }),
    )
}

fn pem(certificate: &[u8]) -> String {
    let lines = certificate.chunks(LINE_BYTES);
    let lines: String = lines.map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_have_short_lines() {
        let text = pem(&[0; 100]);
        let lines: Vec<_> = text.lines().map(str::len).collect();
        assert_eq!(lines, [27, 64, 64, 8, 25]);
    }
}
