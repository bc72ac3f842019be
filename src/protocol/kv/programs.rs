//! Refuses the calls and uploads of WebAssembly programs, which only release 0.7 has (PO-7).
//!
//! One party alone can put either operation into a log, so every later release must still decode
//! them and give the same answer. We answer as release 0.7 does when it refuses them, with the same
//! work. So the two releases differ only on the upload of a party's client that may write.

use crate::KvRefusal;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::wire::Blob;
use quorate_state::{KeyRange, RawSnapshot};

/// The first bytes of the entries in which release 0.7 keeps uploaded and installed modules.
const MODULES: Frozen<[u8; 2]> = [0x0d, 0x0e];

/// Why a call or an upload has no effect. The unused variants only keep the last one at its number.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ProgramError {
    NoProgram { prefix: Blob },
    Unused1,
    Unused2,
    Unused3,
    MayNotUpload,
}

pub(super) fn refuse_call(prefix: &Blob, snapshot: &RawSnapshot<'_>) -> KvRefusal {
    // Release 0.7 looks for the program here. That counts as work, which can become a debt in the
    // state, so we must look, too.
    snapshot.policy_from(prefix);
    KvRefusal::Program(ProgramError::NoProgram { prefix: prefix.clone() })
}

pub(super) fn refuse_upload() -> KvRefusal {
    KvRefusal::Program(ProgramError::MayNotUpload)
}

pub(super) fn has_modules(snapshot: &RawSnapshot<'_>) -> bool {
    MODULES.iter().any(|kind| snapshot.range(&KeyRange::prefix([*kind])).next().is_some())
}
