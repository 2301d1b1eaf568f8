//! Budgets file descriptors. If a node runs out, RocksDB can't write and the process exits, so connections only get the
//! descriptors that the node doesn't need itself.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use snakepit_config::Settings;

/// Descriptors reserved for the node: RocksDB's tables and logs, segments, workers, and outgoing peer connections. If
/// the open-file limit is low, half of it is reserved instead. RocksDB uses only a quarter of the limit, which leaves
/// room for the extra connections (at most an eighth) that each listener allows beyond its own limit.
const RESERVED_FILES: usize = 2_048;
/// The operations port gets at most 1/8 of the descriptors for connections.
const HTTP_DIVISOR: usize = 8;
/// The web port gets at most 1/3.
const WEB_DIVISOR: usize = 3;

/// Raises this process's soft limit to its hard limit, and returns the result. Most shells start programs with a soft
/// limit of 1024 and a much higher hard limit.
pub(crate) fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "cannot raise the open-file limit");
    }
    let files = getrlimit(Resource::Nofile).current;
    files.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX))
}

/// Lowers the connection limits to fit within the open-file limit.
pub(crate) fn limit_connections(settings: &mut Settings, files_max: usize) {
    let limits = &mut settings.limits;
    let available = files_max - RESERVED_FILES.min(files_max / 2);
    let http = limits.http_connections_max.min(available / HTTP_DIVISOR);
    limits.web_connections_max = limits.web_connections_max.min(available / WEB_DIVISOR);
    let web = settings
        .listen
        .web()
        .map_or(0, |_| limits.web_connections_max);
    // Clients and peers have separate listeners with the same limit.
    let per_grpc_listener = limits.connections_max.min((available - http - web) / 2);
    if per_grpc_listener < limits.connections_max || http < limits.http_connections_max {
        tracing::warn!(
            open_files_max = files_max,
            connections_max = per_grpc_listener,
            http_connections_max = http,
            "the open-file limit is low, so this node accepts fewer connections than its settings allow; hint: \
             raise the hard limit, for example with LimitNOFILE=65536 in the service"
        );
    }
    (limits.connections_max, limits.http_connections_max) = (per_grpc_listener, http);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_node() {
        for files_max in (64..20_000).chain([usize::MAX]) {
            let mut settings = Settings::default();
            settings.listen.web = "127.0.0.1:7301".into();
            limit_connections(&mut settings, files_max);
            let limits = settings.limits;
            let connections = 2 * limits.connections_max
                + limits.http_connections_max
                + limits.web_connections_max;
            let own = files_max - connections;
            assert!(
                own >= RESERVED_FILES.min(files_max / 2),
                "{files_max}: {own}"
            );
            assert!(limits.connections_max > 0 && limits.http_connections_max > 0);
            if files_max > 12_000 {
                assert_eq!(limits, Settings::default().limits);
            }
        }
    }
}
