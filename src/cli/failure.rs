//! How a command fails: its message, its exit code and its name in JSON.

use crate::output::{Output, json_in_ascii};
use quorate_admin::governance::AdminKeyError;
use quorate_client::{ConnectError, Error};
use quorate_config::{ConfigError, KeyError};
use quorate_kv::KvRefusal;
use quorate_state::Denial;
use serde::Serialize;
use std::fmt;
use std::process::ExitCode;

/// Describes [`Exit`] in the top-level help. A subcommand's help names only its own special cases.
pub const EXIT_CODES: &str = "Exit codes:
  0  success
  1  the request was refused, or the key or record does not exist
  2  invalid usage
  3  no quorum, or the outcome is unknown: a write may still be executed
  4  verification failed, or there is evidence against a replica
  6  the cluster does not authorise this client
  7  the local configuration, keys or files are unusable
  8  a temporary problem on this host, e.g. a full disk";

pub const ERROR_NAMES: &str = "With -o json, a command prints one object to standard output. If it fails without a result, the
object is {\"error\": NAME, \"message\": TEXT}. The error names are stable:

  refused          the cluster refused the operation
  unknown_outcome  the operation may have been executed, or may still be
  not_sent         the operation was not executed and will not be
  no_quorum        too few replicas responded
  not_verified     a receipt, ledger or response is invalid
  not_authorised   the cluster does not list this client
  usage            the options are invalid or conflict
  local            the local configuration, keys or files are unusable
  temporary        a temporary problem on this host

Errors in the syntax of the command line are printed as text only.";

/// Exit code of a failed command; [`EXIT_CODES`] has the meanings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    Refused = 1,
    Usage = 2,
    NoQuorum = 3,
    NotVerified = 4,
    NotAuthorised = 6,
    Local = 7,
    Temporary = 8,
}

impl Exit {
    /// Error name in JSON output; part of the interface.
    pub fn name(self) -> &'static str {
        match self {
            Exit::Refused => "refused",
            Exit::Usage => "usage",
            Exit::NoQuorum => "no_quorum",
            Exit::NotVerified => "not_verified",
            Exit::NotAuthorised => "not_authorised",
            Exit::Local => "local",
            Exit::Temporary => "temporary",
        }
    }
}

/// A failed command: the message for users and the exit code.
#[derive(Debug, Serialize)]
pub struct Failure {
    #[serde(skip)]
    pub exit: Exit,
    /// Error name in JSON output; `quorate --help` lists them.
    #[serde(rename = "error")]
    pub name: &'static str,
    /// The problem, its likely cause and the next step.
    pub message: String,
    /// Whether JSON output already has its one object.
    #[serde(skip)]
    pub has_answer: bool,
    /// Whether the client lacks the right to some keys.
    #[serde(skip)]
    pub is_forbidden: bool,
}

impl Failure {
    pub fn new(exit: Exit, message: impl fmt::Display) -> Failure {
        Failure {
            exit,
            name: exit.name(),
            message: message.to_string(),
            has_answer: false,
            is_forbidden: false,
        }
    }

    pub fn refused(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Refused, message)
    }

    pub fn usage(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    pub fn no_quorum(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::NoQuorum, message)
    }

    pub fn not_verified(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::NotVerified, message)
    }

    pub fn local(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Local, message)
    }

    /// Marks that the command has already printed its result.
    pub fn beside_answer(self) -> Failure {
        Failure { has_answer: true, ..self }
    }

    /// Adds that the operation succeeded although its result could not be printed.
    pub fn after_success(self) -> Failure {
        Failure { message: format!("the operation succeeded, but {}", self.message), ..self }
    }

    /// Prints the failure of a command, if any, and returns the exit code.
    pub fn exit_code(result: Result<(), Failure>, output: Output) -> ExitCode {
        result.map_or_else(|failure| failure.report(output), |()| ExitCode::SUCCESS)
    }

    /// Prints the failure and returns the exit code. JSON output gets exactly one object.
    fn report(self, output: Output) -> ExitCode {
        if output == Output::Json && !self.has_answer {
            say!("{}", json_in_ascii(&self));
        }
        note!("{}: {}", crate::binary_name(), self.message);
        ExitCode::from(self.exit as u8)
    }
}

macro_rules! local_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                Failure::local(error)
            }
        }
    )*};
}

local_errors!(AdminKeyError, ConfigError, KeyError);

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Failure {
        match error {
            ConnectError::NotListed => Failure::new(Exit::NotAuthorised, error),
            ConnectError::UnknownId(_) => Failure::no_quorum(error),
            _ => Failure::local(error),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let exit = match &error {
            Error::Refused(_) | Error::InvalidRequest(_) => Exit::Refused,
            Error::NotAuthorised(_) => Exit::NotAuthorised,
            Error::Unreadable => Exit::NotVerified,
            _ => Exit::NoQuorum,
        };
        let name = match &error {
            Error::Unknown { .. } | Error::Closed => "unknown_outcome",
            Error::NotSent { .. } => "not_sent",
            _ => exit.name(),
        };
        let is_forbidden =
            matches!(error, Error::Refused(KvRefusal::Denied(Denial::Forbidden { .. })));
        Failure { name, is_forbidden, ..Failure::new(exit, error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts may safely repeat a write after `not_sent`, but not after `unknown_outcome`.
    #[test]
    fn write_that_may_have_executed_is_an_unknown_outcome() {
        let errors = [
            Error::Unknown { declined: None, missing: Default::default() },
            Error::Closed,
            Error::NotSent { missing: Default::default() },
        ];
        let names = errors.map(|error| Failure::from(error).name);
        assert_eq!(names, ["unknown_outcome", "unknown_outcome", "not_sent"]);
    }
}
