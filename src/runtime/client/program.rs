//! Calls the program of a prefix.

use super::{Error, KeyValueClient, Receipted, Written};
use quorate_core::types::{Digest, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome};

/// The program to call. A prefix converts into this, and stands for whatever code is installed there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Callee {
    prefix: Blob,
    code: Option<Digest>,
}

impl Callee {
    /// Only the module with this SHA-256 may run the call. So a call that is delayed beyond an upgrade
    /// is refused, and does not get a new meaning.
    pub fn with_code(prefix: impl AsRef<[u8]>, code: Digest) -> Callee {
        Callee { code: Some(code), ..prefix.into() }
    }

    fn call(self, input: &[u8]) -> KvOperation {
        KvOperation::Call { prefix: self.prefix, input: input.into(), code: self.code }
    }
}

impl<Prefix: AsRef<[u8]>> From<Prefix> for Callee {
    fn from(prefix: Prefix) -> Callee {
        Callee { prefix: prefix.as_ref().into(), code: None }
    }
}

/// A call that its program has accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Called {
    /// What the program has replied.
    pub output: Blob,
    /// The SHA-256 of the module that ran.
    pub code: Digest,
    /// When the call was executed. All its changes have this revision.
    pub at: Written,
    /// The agreed time, as the program saw it.
    pub time: Timestamp,
}

impl Called {
    /// Converts the outcome of a call.
    #[doc(hidden)]
    pub fn from_outcome((at, outcome): (Written, KvOutcome)) -> Result<Called, Error> {
        let KvOutcome::Called { code, output, time } = outcome else {
            return Err(Error::Unreadable);
        };
        Ok(Called { output, code, at, time })
    }
}

/// Programs. The client acts for its party, and needs the rights to read and write the whole prefix.
///
/// ```no_run
/// use quorate_client::{Error, KeyValueClient, KvRefusal, ProgramError};
///
/// async fn pay(client: &KeyValueClient) -> Result<(), Error> {
///     match client.call("bank/", "transfer bolt 70").await {
///         Ok(called) => println!("paid at revision {}", called.at.revision),
///         Err(Error::Service(KvRefusal::Program(ProgramError::Refused { reason, .. }))) => {
///             println!("not paid: {}", reason.escape_ascii());
///         }
///         Err(error) => return Err(error),
///     }
///     Ok(())
/// }
/// ```
impl KeyValueClient {
    /// Runs the program of a prefix. If it refuses or fails, nothing is changed.
    pub async fn call(
        &self,
        program: impl Into<Callee>,
        input: impl AsRef<[u8]>,
    ) -> Result<Called, Error> {
        Called::from_outcome(self.execute(program.into().call(input.as_ref())).await?)
    }

    /// Like [`KeyValueClient::call`], with a receipt that proves the party, the input, the output
    /// and the code. A refusal has one, too.
    pub async fn call_with_receipt(
        &self,
        program: impl Into<Callee>,
        input: impl AsRef<[u8]>,
    ) -> Result<Receipted<Called>, Error> {
        let Receipted { result, receipt } =
            self.execute_with_receipt(program.into().call(input.as_ref())).await?;
        Ok(Receipted { result: result.and_then(Called::from_outcome), receipt })
    }
}
