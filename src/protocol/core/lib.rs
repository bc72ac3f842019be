//! The vocabulary of all other crates: numbers and times, the wire encoding, keys and signatures.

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
