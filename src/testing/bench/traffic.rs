//! Reads the sent bytes, the view and the busy time of a replica from its metrics.

use quorate_testkit::internal::admin;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

/// Metric of the bytes sent, with one line per kind of recipient.
const SENT_BYTES: &str = "quorate_sent_bytes_total{";

const VIEW: &str = "quorate_view ";

const BUSY_SECONDS: &str = "quorate_event_loop_busy_seconds_total ";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Metrics {
    /// Bytes of frames sent since the start, before encryption.
    pub(crate) sent: u64,
    /// The current or requested view.
    pub(crate) view: u64,
    /// CPU time of the event loop since the start.
    pub(crate) busy: Duration,
}

/// Reads the metrics; `None` if the replica does not answer.
pub(crate) fn read_metrics(address: SocketAddr) -> Option<Metrics> {
    let (code, text) = admin::get(address, "/metrics").ok()?;
    (code == 200).then(|| Metrics {
        sent: sent_bytes(&text),
        view: value(&text, VIEW),
        busy: Duration::try_from_secs_f64(value(&text, BUSY_SECONDS)).unwrap_or_default(),
    })
}

/// The value of a metric without labels, or zero.
fn value<T: FromStr + Default>(metrics: &str, name: &str) -> T {
    let text = metrics.lines().find_map(|line| line.strip_prefix(name));
    text.and_then(|text| text.trim().parse().ok()).unwrap_or_default()
}

fn sent_bytes(metrics: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(SENT_BYTES));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_bytes_to_all_recipients_are_summed() {
        let metrics = "# TYPE quorate_sent_bytes counter\n\
                       quorate_sent_bytes_total{to=\"replicas\"} 30\n\
                       quorate_sent_bytes_total{to=\"clients\"} 12\n\
                       quorate_view 7\n";
        assert_eq!((sent_bytes(metrics), value(metrics, VIEW)), (42, 7));
        assert_eq!((sent_bytes(""), value("", VIEW)), (0, 0));
    }
}
