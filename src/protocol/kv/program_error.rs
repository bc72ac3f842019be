//! The refusals of calls and uploads. Clients decode them without the interpreter.

use bincode::{Decode, Encode};
use quorate_core::types::Digest;
use quorate_core::wire::Blob;
use quorate_program::CallFailure;
use quorate_program::limits::MAX_MODULE_BYTES;

/// Why a call or an upload has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum ProgramError {
    #[error(
        "\"{}\" is not the prefix of a program: see 'quorate policy list'", prefix.escape_ascii()
    )]
    NoProgram { prefix: Blob },
    #[error("this client belongs to no party, so it cannot call a program: use a party's client")]
    NoParty,
    /// The program with the digest `code` has decided against the call.
    #[error("the program refuses: \"{}\"", reason.escape_ascii())]
    Refused { code: Digest, reason: Blob },
    /// The program with the digest `code` has a bug, or has reached a limit.
    #[error("the program has failed, and nothing was changed: {failure}")]
    Failed { code: Digest, failure: CallFailure },
    #[error("only a party's client that may write keys can upload a module: use another client")]
    MayNotUpload,
    #[error("the module has {bytes} bytes, but the limit is {MAX_MODULE_BYTES}: make it smaller")]
    ModuleSize { bytes: u64 },
    #[error(
        "the parties have paused this program: call again when 'quorate policy list' shows its code"
    )]
    Paused,
    /// The call has named other code than the installed one, which is `code`.
    #[error(
        "the call was not run, because the program has other code than expected, with SHA-256 {code}: \
         review that version, and call again"
    )]
    OtherCode { code: Digest },
}
