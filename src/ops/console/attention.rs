//! Whether a page is open. A console that nobody looks at sends the cluster no probes and no
//! queries.

use std::time::Duration;
use tokio::sync::watch;

/// Time after a page's last request at which the work for it stops.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Attention(watch::Sender<bool>);

impl Attention {
    /// Notes a request of a page.
    pub(super) fn renew(&self) {
        self.0.send_replace(true);
    }

    /// Waits for a request, and then runs `work` until the requests stop.
    pub(super) async fn run_while_watched(&self, work: impl Future<Output = ()>) {
        let mut requests = self.0.subscribe();
        // This cannot fail while `self` holds the sender.
        let _ = requests.wait_for(|is_watched| *is_watched).await;
        let watched =
            async { while tokio::time::timeout(PATIENCE, requests.changed()).await.is_ok() {} };
        tokio::select! {
            () = work => {}
            () = watched => {}
        }
        self.0.send_replace(false);
    }
}
