//! The exit codes for the errors of founding and changing a cluster.

use crate::Failure;
use quorate_admin::founding::SetupError;
use quorate_admin::governance::{GovernanceError, PublicFileError, QueryError};
use quorate_config::founding::FoundingError;
use quorate_config::{ConfigError, InitError, InstallError};

impl From<GovernanceError> for Failure {
    fn from(error: GovernanceError) -> Failure {
        use GovernanceError as E;
        match error {
            E::Refused(_) => Failure::refused(error),
            E::Argument(_) => Failure::usage(error),
            E::Client(error) => error.into(),
            E::Vote { id, error } => {
                let mut failure = Failure::from(error);
                failure.message += &format!("; check 'quorate proposal show {id}'");
                failure
            }
            E::Unconfirmed { .. } => Failure::no_quorum(error),
            E::Config(_) | E::Connect(_) | E::Init(_) | E::Key(_) => Failure::local(error),
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Failure {
        GovernanceError::from(error).into()
    }
}

impl From<PublicFileError> for Failure {
    fn from(error: PublicFileError) -> Failure {
        use PublicFileError as E;
        match error {
            E::Read(..) | E::Version(..) => Failure::local(error),
            E::Malformed { .. } | E::Forged(_) => Failure::not_verified(error),
        }
    }
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Failure {
        use {InitError as I, SetupError as E};
        match error {
            E::Founding(error) => error.into(),
            E::Init(I::Host(_) | I::Ports(_) | I::SameFile(_) | I::Config(_) | I::Clients(_))
            | E::OldParty(_)
            | E::LowerVersion(_) => Failure::usage(error),
            E::Received(ConfigError::Read { .. } | ConfigError::Version { .. }) => {
                Failure::local(error)
            }
            E::Received(_)
            | E::Clients(_)
            | E::OtherRestore(_)
            | E::NotRebuilt(_)
            | E::Update { error: InstallError::Fork, .. } => Failure::not_verified(error),
            E::Init(_) | E::NoBase(_) | E::Update { .. } => Failure::local(error),
        }
    }
}

impl From<FoundingError> for Failure {
    fn from(error: FoundingError) -> Failure {
        use FoundingError as E;
        match error {
            E::Option(_)
            | E::ClusterName(_)
            | E::Count(_)
            | E::LongName(_)
            | E::FurtherClients(_) => Failure::usage(error),
            E::SameName(_)
            | E::SameAddress(..)
            | E::SameKey(..)
            | E::Unsigned(_)
            | E::NotFounding
            | E::NotListed(_)
            | E::Altered { .. } => Failure::not_verified(error),
            E::OtherParty { .. }
            | E::NoParty(_)
            | E::OtherCluster(_)
            | E::Exists(_)
            | E::Init(_)
            | E::Config(_)
            | E::Key(_) => Failure::local(error),
        }
    }
}
