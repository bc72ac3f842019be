//! Fits the limits of connections into the limit of open files. A node that cannot open its next
//! log file stops (K6).

use crate::NodeError;
use quorate_net::ConnectionLimits;
use quorate_net::http_listener::HttpLimits;
use rustix::process::{Resource, getrlimit};

/// Open files of a node besides its connections.
const OWN_FILES: usize = 32;

/// Minimum client connections, handshakes and admin connections together.
const MIN_CONNECTIONS: usize = 16;

/// Lowers the configured limits as far as this process requires.
pub(crate) fn fit_connections(
    mut limits: ConnectionLimits,
    replicas: usize,
) -> Result<(ConnectionLimits, HttpLimits), NodeError> {
    let allowed = getrlimit(Resource::Nofile).current;
    let allowed = allowed.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
    let mut admin = HttpLimits::DEFAULT;
    let wanted = [limits.max_client_connections, limits.max_handshakes, admin.connections];
    let wanted = wanted.into_iter().fold(0, usize::saturating_add);
    // A quarter of the rest stays free, for evicted connections that are closing, and for replicas
    // that join.
    let reserved = OWN_FILES + 2 * replicas;
    let room = allowed.saturating_sub(reserved) / 4 * 3;
    if wanted <= room {
        return Ok((limits, admin));
    }
    let needed = wanted.div_ceil(3).saturating_mul(4).saturating_add(reserved);
    if room < MIN_CONNECTIONS {
        return Err(NodeError::FileLimit { allowed, needed });
    }
    admin.connections = admin.connections.min(room / 8);
    limits.max_handshakes = limits.max_handshakes.min(room / 4);
    let rest = room - admin.connections - limits.max_handshakes;
    limits.max_client_connections = limits.max_client_connections.min(rest);
    tracing::warn!(
        allowed,
        needed,
        limits.max_client_connections,
        limits.max_handshakes,
        "accepting fewer connections than configured, because the open-file limit is too low: raise \
         'ulimit -n' (LimitNOFILE= in systemd)"
    );
    Ok((limits, admin))
}
