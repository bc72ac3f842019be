//! The options that say what a client may do.

use crate::Failure;
use clap::Args;
use quorate_config::Grant;
use quorate_core::size::Size;
use quorate_state::Rights;

#[derive(Args)]
pub struct RightsArgs {
    /// Access to the keys with a prefix: r:PREFIX, w:PREFIX, rw:PREFIX or none; may be repeated.
    /// rw: covers all keys, and \xNN is any byte
    #[arg(long, value_name = "RIGHT", required = true)]
    pub allow: Vec<Grant>,
    /// The client's rate limit, in writes per second on average
    #[arg(long, value_name = "WRITES", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_rate: Option<u32>,
    /// The client's own storage quota, e.g. 1GiB, which applies in addition to its party's; deletes are always
    /// allowed [default: only its party's quota, or none if it has all rights]
    #[arg(long, value_name = "SIZE")]
    pub max_bytes: Option<Size>,
}

impl RightsArgs {
    pub fn grants(&self) -> Result<Vec<Grant>, Failure> {
        for grant in self.allow.iter().filter(|grant| grant.ends_with_star()) {
            note!(
                "WARNING: '*' is no wildcard, so {grant} covers only keys with a literal '*': omit it"
            );
        }
        Grant::combine(&self.allow).map_err(Failure::usage)
    }

    pub fn rights(&self) -> Result<Rights, Failure> {
        let max_bytes = self.max_bytes.map(|size| size.0);
        Ok(Rights { max_rate: self.max_rate, max_bytes, ..Grant::rights(&self.grants()?) })
    }
}
