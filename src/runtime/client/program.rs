//! Calls the program of a prefix.

use super::{Error, KeyValueClient, Receipted, Written};
use quorate_core::types::Digest;
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome};

/// A call that its program has accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Called {
    /// What the program has replied.
    pub output: Blob,
    /// The SHA-256 of the module that ran.
    pub code: Digest,
    /// When the call was executed. All its changes have this revision.
    pub at: Written,
}

impl Called {
    /// Converts the outcome of a call.
    #[doc(hidden)]
    pub fn from_outcome((at, outcome): (Written, KvOutcome)) -> Result<Called, Error> {
        let KvOutcome::Called { code, output } = outcome else { return Err(Error::Unreadable) };
        Ok(Called { output, code, at })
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
        prefix: impl AsRef<[u8]>,
        input: impl AsRef<[u8]>,
    ) -> Result<Called, Error> {
        Called::from_outcome(
            self.execute(KvOperation::call(prefix.as_ref(), input.as_ref())).await?,
        )
    }

    /// Like [`KeyValueClient::call`], with a receipt that proves the party, the input, the output
    /// and the code. A refusal has one, too.
    pub async fn call_with_receipt(
        &self,
        prefix: impl AsRef<[u8]>,
        input: impl AsRef<[u8]>,
    ) -> Result<Receipted<Called>, Error> {
        let Receipted { result, receipt } =
            self.execute_with_receipt(KvOperation::call(prefix.as_ref(), input.as_ref())).await?;
        Ok(Receipted { result: result.and_then(Called::from_outcome), receipt })
    }
}
