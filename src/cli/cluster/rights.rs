//! The options that say what a client may do.

use crate::Failure;
use clap::Args;
use quorate_admin::governance::rights::{with_right, without_right};
use quorate_config::AccessGrant;
use quorate_core::size::Size;
use quorate_state::{ClientRefusal, Right, Rights, Touched};

#[derive(Args)]
pub struct RightsArgs {
    /// Let the client read (r:PREFIX), write (w:PREFIX) or read and write (rw:PREFIX) the keys with
    /// a prefix, or pass 'none'; may be repeated. An empty prefix, as in 'rw:', covers all keys.
    /// Write \xNN for an arbitrary byte
    #[arg(long, value_name = "RIGHT", required = true)]
    pub allow: Vec<AccessGrant>,
    /// The client's rate limit, in writes per second on average
    #[arg(long, value_name = "WRITES", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_rate: Option<u32>,
    /// The client's own storage quota, e.g. 1GiB, which applies in addition to its party's; deletes
    /// are always allowed [default: only the party's quota applies, or no quota if the client has
    /// all rights]
    #[arg(long, value_name = "SIZE")]
    pub max_bytes: Option<Size>,
}

impl RightsArgs {
    pub fn grants(&self) -> Result<Vec<AccessGrant>, Failure> {
        warn_of_stars(&self.allow);
        AccessGrant::combine(&self.allow).map_err(Failure::usage)
    }

    pub fn rights(&self) -> Result<Rights, Failure> {
        let max_bytes = self.max_bytes.map(|size| size.0);
        Ok(Rights { max_rate: self.max_rate, max_bytes, ..AccessGrant::rights(&self.grants()?) })
    }
}

/// Either all new rights of a client, or what differs from its current ones.
#[derive(Args)]
#[command(mut_arg("allow", |allow| allow.required(false).required_unless_present_any(EDITS)))]
pub struct RightsEdit {
    /// Add this right, and keep the others; may be repeated
    #[arg(long, value_name = "RIGHT", conflicts_with = "allow")]
    add: Vec<AccessGrant>,
    /// Remove this right, written as in 'quorate client list', and keep the others; may be repeated
    #[arg(long, value_name = "RIGHT", conflicts_with = "allow")]
    remove: Vec<AccessGrant>,
    #[command(flatten)]
    all: RightsArgs,
}

/// The options that change a part of the rights.
const EDITS: [&str; 4] = ["add", "remove", "max_rate", "max_bytes"];

impl RightsEdit {
    pub fn apply_to(&self, current: &Rights) -> Result<Rights, Failure> {
        if !self.all.allow.is_empty() {
            return self.all.rights();
        }
        if self.add.contains(&AccessGrant::NONE) || self.remove.contains(&AccessGrant::NONE) {
            return Err(Failure::usage("to remove all rights, pass --allow none"));
        }
        warn_of_stars(&self.add);
        let mut rights = current.clone();
        for right in AccessGrant::rights(&self.remove).keys {
            rights = without_right(&rights, &right).ok_or_else(|| not_held(&right, current))?;
        }
        for right in AccessGrant::rights(&self.add).keys {
            rights = with_right(&rights, right);
        }
        rights.max_rate = self.all.max_rate.or(current.max_rate);
        rights.max_bytes = self.all.max_bytes.map(|size| size.0).or(current.max_bytes);
        if !rights.are_valid() {
            return Err(Failure::usage(ClientRefusal::Rights));
        }
        // The user wants to take access away, and must not believe that this has worked.
        for removed in AccessGrant::rights(&self.remove).keys.iter().filter(|right| right.write) {
            if rights.allow(&Touched { keys: removed.keys.clone(), is_written: true }) {
                let removed = AccessGrant::describe(removed);
                note!(
                    "WARNING: the client's other rights still let it write the keys of {removed}"
                );
            }
        }
        Ok(rights)
    }
}

fn not_held(right: &Right, current: &Rights) -> Failure {
    let held = Vec::from_iter(current.keys.iter().map(AccessGrant::describe));
    Failure::usage(format!(
        "the client has no right {}: --remove takes one of its rights as a whole, and it has {}",
        AccessGrant::describe(right),
        if held.is_empty() { "none".to_owned() } else { held.join(" ") }
    ))
}

fn warn_of_stars(grants: &[AccessGrant]) {
    for grant in grants.iter().filter(|grant| grant.ends_with_star()) {
        note!(
            "WARNING: '*' is no wildcard, so {grant} covers only keys with a literal '*': omit it"
        );
    }
}
