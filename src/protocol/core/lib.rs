//! The basic types on which all other crates of Quorate build.
//!
//! `types` has sequence numbers, views, digests and the quorum arithmetic. `wire` is the canonical
//! binary encoding of messages, log records and state, and `crypto` has keys and signatures. The
//! other modules are small shared utilities, such as parsing and printing sizes and times.

mod blob;
pub mod crypto;
pub mod format;
pub mod hex;
#[cfg(feature = "testing")]
pub mod invariants;
pub mod marked;
#[cfg(feature = "testing")]
pub mod model;
pub mod name;
pub mod operations;
pub mod panic_guard;
pub mod quote;
#[cfg(feature = "testing")]
pub mod random;
pub mod size;
pub mod sync;
pub mod time;
pub mod types;
pub mod wire;

/// Implements `Serialize` for types whose JSON is the text that they display.
#[macro_export]
macro_rules! serialize_as_text {
    ($($name:ty),+) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
    )+};
}

/// The last arm of a `match` that names every variant of a `non_exhaustive` enum.
///
/// Such enums are part of the public API, where they must be able to grow. But our own crates
/// require exactly the same version of each other, so they never meet an unknown variant. Deny
/// `clippy::wildcard_enum_match_arm` in the calling function, so that a new variant is still
/// reported there. That lint overlooks hidden variants, and a `match` on a tuple.
#[track_caller]
pub fn unknown_variant() -> ! {
    unreachable!("a match lacks a variant of an enum from the same release")
}

/// Implements `Debug` for handles whose fields are secret, or of no use to their callers.
#[macro_export]
macro_rules! debug_as_name {
    ($name:ident $($lifetime:lifetime)?) => {
        impl std::fmt::Debug for $name$(<$lifetime>)? {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                out.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

/// Implements `Debug` like `Display`. A `main` function or a test that returns an error prints it
/// with `Debug`, and its reader needs the message.
#[macro_export]
macro_rules! debug_as_display {
    ($name:ident) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, out)
            }
        }
    };
}

/// Marks a constant that belongs to the protocol versions, although it may look like a setting.
///
/// Such a constant decides bytes, results, counted work, or which messages are valid. Replicas that
/// disagreed on it could split their cluster, so another value takes a new protocol version.
pub type Frozen<T> = T;
