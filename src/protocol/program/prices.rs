//! The prices of a call, in nanoseconds of the nominal core (PG-4).
//!
//! They are part of the protocol version. `cargo bench -p quorate-benches --bench programs`
//! compares them with the CPU time of modules that seek the worst case.

use wasmparser::Operator;

/// A new instance, besides its contents.
pub(crate) const INSTANCE: u64 = 10_000;

/// A function, global, segment or element of a table that a new instance gets.
pub(crate) const INSTANCE_ITEM: u64 = 40;

/// Allocating and clearing a page of memory.
pub(crate) const PAGE: u64 = 16_000;

/// A page that is added later. The engine may move the whole memory for it.
pub(crate) const GROWN_PAGE: u64 = 3 * PAGE;

/// Copying or filling a byte.
pub(crate) const BYTE: u64 = 1;

/// Paying for a run of instructions.
pub(crate) const RUN: u64 = 12;

/// Entering and leaving a function.
pub(crate) const FUNCTION: u64 = 40;

/// Room on the stack for a local variable or an operand, when a function is entered.
pub(crate) const SLOT: u64 = 1;

/// Leaving the engine for an import, and entering it again.
pub(crate) const IMPORT: u64 = 500;

/// Looking up a key. The store counts its own work, too. This price stops a program that reads
/// without end by its own limit, which has the better error.
pub(crate) const LOOKUP: u64 = 1_500;

/// Hashing a byte, on a processor without instructions for that.
pub const HASHED_BYTE: u64 = 4;

/// The padding and the last block of a hash.
pub(crate) const HASH: u64 = 500;

/// Checking an Ed25519 signature, besides hashing its message.
pub(crate) const SIGNATURE: u64 = 60_000;

pub(crate) fn of_instruction(instruction: &Operator<'_>) -> u64 {
    use Operator::*;
    match instruction {
        // They may miss the caches.
        I32Load { .. } | I64Load { .. } | F32Load { .. } | F64Load { .. } => 12,
        I32Load8S { .. } | I32Load8U { .. } | I32Load16S { .. } | I32Load16U { .. } => 12,
        I64Load8S { .. } | I64Load8U { .. } | I64Load16S { .. } | I64Load16U { .. } => 12,
        I64Load32S { .. } | I64Load32U { .. } => 12,
        I32DivS | I32DivU | I32RemS | I32RemU | I64DivS | I64DivU | I64RemS | I64RemU => 12,
        // Processors are slow with subnormal numbers.
        F32Mul | F32Div | F32Sqrt | F64Mul | F64Div | F64Sqrt => 24,
        BrTable { .. } | CallIndirect { .. } => 24,
        // Their pages and bytes are paid for separately.
        MemoryGrow { .. } | MemoryFill { .. } | MemoryCopy { .. } | MemoryInit { .. } => 60,
        // Not even `block` and `end` are free. The engine may move values at them.
        _ => 4,
    }
}
