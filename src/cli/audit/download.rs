//! What the downloads of snapshots and of the ledger share: their client, the bandwidth and the
//! progress bar.

use crate::Failure;
use crate::globals::Globals;
use crate::signals::Stops;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::internal::{ClientConfig, Pace};
use quorate_client::{Client, LedgerError};
use quorate_core::size::Size;
use quorate_state::RawService;
use std::sync::Arc;
use std::time::Duration;

/// A slower download would look stalled.
const MIN_BANDWIDTH: Size = Size(1 << 20);

#[derive(Args)]
pub struct Bandwidth {
    /// Maximum bytes per second when downloading the cluster's state; a higher rate leaves the
    /// replicas less CPU time for other clients
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    #[arg(default_value_t = Size(Pace::default().bytes_per_second))]
    max_bandwidth: Size,
}

fn parse_bandwidth(text: &str) -> Result<Size, String> {
    let size = text.parse::<Size>().map_err(|error| error.to_string())?;
    if size < MIN_BANDWIDTH { Err(format!("expected at least {MIN_BANDWIDTH}")) } else { Ok(size) }
}

impl Bandwidth {
    /// Shows the downloaded bytes as the bar's message.
    pub fn pace(&self, bar: &ProgressBar) -> Pace {
        let bar = bar.clone();
        let on_progress = move |bytes| bar.set_message(format!("{} saved", Size(bytes).rounded()));
        Pace { bytes_per_second: self.max_bandwidth.0, on_progress: Box::new(on_progress) }
    }
}

/// Calls `work` with a client of the service, a progress bar, and the signals that must stop it.
pub fn run<T>(
    globals: &Globals,
    config: ClientConfig,
    service: Arc<dyn RawService>,
    work: impl AsyncFnOnce(&Client, &ProgressBar, &mut Stops) -> Result<T, Failure>,
) -> Result<T, Failure> {
    Globals::with_client_of(
        globals.client_builder_of(config)?.raw_service(service),
        async |client| {
            let style = ProgressStyle::with_template("{spinner} {elapsed} {msg}")
                .expect("a valid template");
            let bar = ProgressBar::new_spinner().with_style(style);
            bar.enable_steady_tick(Duration::from_millis(200));
            let result = work(client, &bar, &mut Stops::new()?).await;
            bar.finish_and_clear();
            result
        },
    )
}

impl From<LedgerError> for Failure {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(error: LedgerError) -> Failure {
        match error {
            LedgerError::Client(error) => error.into(),
            LedgerError::Forbidden => Failure::refused(error),
            LedgerError::Gap { .. } => Failure::refused(format!(
                "{error}. To continue from the current state, follow into a new directory, or accept a \
                 gap in this ledger with --allow-gap; see \"Backup behind\" in docs/guides/runbooks.md"
            )),
            LedgerError::Stalled | LedgerError::StateDeleted => Failure::no_quorum(error),
            LedgerError::Directory(error) => error.into(),
            LedgerError::Invalid(ref cause) if cause.needs_other_release() => Failure::local(error),
            LedgerError::Invalid(_) => Failure::not_verified(error),
            LedgerError::Base(_) | LedgerError::Write { .. } => Failure::local(error),
            _ => quorate_core::unknown_variant(),
        }
    }
}
