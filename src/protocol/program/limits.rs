//! The limits of a module and of a call. They are the same for all callers, and are part of the
//! protocol version.

/// Maximum bytes of a module.
pub const MAX_MODULE_BYTES: usize = 1 << 20;

/// Maximum functions of a module.
pub const MAX_FUNCTIONS: u32 = 10_000;

/// Maximum bytes of a function. With the code that we add, it stays below the 7 MB that engines
/// accept.
pub const MAX_FUNCTION_BYTES: usize = 128 << 10;

/// Maximum function types of a module.
pub const MAX_TYPES: u32 = 10_000;

/// Maximum parameters of a function type. A call has two bytes, and validating it checks them all.
pub const MAX_PARAMETERS: usize = 64;

/// Maximum instructions of a module for which the meter adds code. Each grows by up to 50 bytes, and
/// the engine needs ten times that to compile it.
pub const MAX_METERED_INSTRUCTIONS: u64 = 100_000;

/// Maximum parameters and local variables of a function.
pub const MAX_LOCALS: u32 = 1_000;

/// Maximum values on the operand stack of a function.
pub const MAX_OPERANDS: u32 = 1_000;

/// Maximum global variables of a module.
pub const MAX_GLOBALS: u32 = 1_000;

/// Maximum elements of a module's table.
pub const MAX_TABLE_ELEMENTS: u64 = 10_000;

/// Bytes of a page of WebAssembly's memory.
pub const PAGE_BYTES: u64 = 64 << 10;

/// Maximum pages of a call's memory, i.e. 4 MiB. More would not fit into a core's caches, and
/// reading it at random would take many times its price.
pub const MAX_PAGES: u64 = 64;

/// Maximum functions that are active at once.
pub const MAX_DEPTH: u32 = 256;

/// Maximum work of a call: 50 ms. That leaves half of an operation's cap (WK-1) to the store, which
/// reads and writes the keys.
pub const MAX_WORK: u64 = 50_000_000;

/// Maximum bytes of a key. Together with the longest prefix, every client may write that.
pub const MAX_KEY_BYTES: usize = 512;

/// Maximum bytes of a value. Every client may write that.
pub const MAX_VALUE_BYTES: usize = 1 << 20;

/// Maximum keys that a call writes or deletes.
pub const MAX_CHANGED_KEYS: usize = 1_000;

/// Maximum bytes of all values that a call writes, also of those that it replaces again.
pub const MAX_WRITTEN_BYTES: usize = 4 << 20;

/// Maximum bytes of a call's output.
pub const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// The reason for a refusal and the message of a panic are truncated to this many bytes.
pub const MAX_MESSAGE_BYTES: usize = 1 << 10;
