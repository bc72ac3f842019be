//! Calls programs: WebAssembly modules that are installed on a key prefix and control its keys.

use super::{Error, KeyValueClient, Receipted, Written};
use quorate_core::types::{Digest, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome};

/// The program to call. You can pass a key prefix wherever a `Callee` is expected, which calls
/// whatever code is installed on that prefix at the time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Callee {
    prefix: Blob,
    code: Option<Digest>,
}

impl Callee {
    /// Calls the program on `prefix` only if its module has the SHA-256 hash `code`. If the program
    /// is upgraded before the call is executed, the call is refused instead of being run by code
    /// that you didn't expect.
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

/// The result of a call that the program has accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Called {
    /// What the program has replied.
    pub output: Blob,
    /// The SHA-256 of the module that ran.
    pub code: Digest,
    /// When the call was executed. All its changes have this revision.
    pub at: Written,
    /// The time on which the replicas agreed for this call, as the program saw it.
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

/// Programs, which are WebAssembly modules that control the keys under a prefix. The client calls a
/// program on behalf of its party (its organisation), and needs the rights to read and write the
/// whole prefix.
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
    /// Runs the program that is installed on a prefix. If the program refuses the call or fails,
    /// nothing is changed.
    pub async fn call(
        &self,
        program: impl Into<Callee>,
        input: impl AsRef<[u8]>,
    ) -> Result<Called, Error> {
        Called::from_outcome(self.execute(program.into().call(input.as_ref())).await?)
    }

    /// Like [`KeyValueClient::call`], with a receipt that proves the calling party, the input, the
    /// output and the code. A refused call also gets a receipt.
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
