//! Write a program for Quorate: rules for the keys under a prefix, which every replica enforces.
//!
//! ```ignore
//! use quorate_guest::{Refusal, caller, get, put};
//!
//! quorate_guest::program!(claim);
//!
//! /// Gives a name to the first party that asks for it.
//! fn claim(name: &[u8]) -> Result<&'static str, Refusal> {
//!     if get(name).is_some() {
//!         return Err("this name is taken".into());
//!     }
//!     put(name, caller());
//!     Ok("it is yours")
//! }
//! ```
//!
//! All keys are relative to the program's prefix, and have 1 to 512 bytes. Reads see the changes
//! of the same call. The changes take effect together if the function returns `Ok`. If it returns
//! an error or panics, nothing changes.
//!
//! Each call starts with fresh memory, so a `static` keeps nothing.

#![warn(missing_docs)]

use std::fmt::Display;
use std::time::Duration;

mod imports {
    // An import that finds bytes returns their length, or -1, and holds them for `take`.
    #[link(wasm_import_module = "quorate")]
    unsafe extern "C" {
        pub safe fn input() -> i32;
        pub safe fn caller() -> i32;
        pub safe fn time() -> u64;
        pub safe fn get(key: *const u8, length: usize) -> i32;
        pub safe fn next(key: *const u8, length: usize) -> i32;
        pub unsafe fn take(target: *mut u8);
        pub safe fn put(key: *const u8, length: usize, value: *const u8, value_length: usize);
        pub safe fn delete(key: *const u8, length: usize);
        pub safe fn log(line: *const u8, length: usize);
        pub safe fn reply(output: *const u8, length: usize) -> !;
        pub safe fn refuse(reason: *const u8, length: usize) -> !;
        pub safe fn panic(message: *const u8, length: usize) -> !;
    }
}

/// Copies the bytes that the latest import has found.
fn take(length: i32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).ok()?];
    // SAFETY: it writes as many bytes as that import has reported, and allocating calls no import.
    unsafe { imports::take(bytes.as_mut_ptr()) };
    Some(bytes)
}

/// The name of the party whose client has signed the call.
pub fn caller() -> String {
    let name = take(imports::caller()).and_then(|name| String::from_utf8(name).ok());
    name.expect("every caller has a party, whose name is ASCII")
}

/// The agreed time since the Unix epoch. A faulty primary can shift it by some seconds.
pub fn time() -> Duration {
    Duration::from_micros(imports::time())
}

/// The value of a key.
pub fn get(key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    let key = key.as_ref();
    take(imports::get(key.as_ptr(), key.len()))
}

/// The value of a key, as text. Invalid UTF-8 is replaced.
pub fn get_text(key: impl AsRef<[u8]>) -> Option<String> {
    get(key).map(|value| String::from_utf8_lossy(&value).into_owned())
}

/// Writes a key.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
    let key = key.as_ref();
    let value = value.as_ref();
    imports::put(key.as_ptr(), key.len(), value.as_ptr(), value.len());
}

/// Deletes a key, if it exists.
pub fn delete(key: impl AsRef<[u8]>) {
    let key = key.as_ref();
    imports::delete(key.as_ptr(), key.len());
}

/// The keys that begin with these bytes, in order. The program may change keys meanwhile.
pub fn keys(prefix: impl Into<Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
    let prefix = prefix.into();
    let itself = (!prefix.is_empty() && get(&prefix).is_some()).then(|| prefix.clone());
    let mut latest = prefix.clone();
    let longer = std::iter::from_fn(move || {
        latest = take(imports::next(latest.as_ptr(), latest.len()))?;
        latest.starts_with(&prefix).then(|| latest.clone())
    });
    itself.into_iter().chain(longer)
}

/// Writes a line that `quorate program run` shows. Replicas ignore it, but count its work.
pub fn log(line: impl AsRef<[u8]>) {
    let line = line.as_ref();
    imports::log(line.as_ptr(), line.len());
}

/// Why a program refuses a call. The caller gets its first 1,024 bytes.
///
/// Any text and any error converts into it, so `?` works on both.
#[derive(Debug)]
pub struct Refusal(String);

impl<T: Display> From<T> for Refusal {
    fn from(reason: T) -> Refusal {
        Refusal(reason.to_string())
    }
}

/// Makes a function the program. It gets the input as `&[u8]`, and returns a `Result` of any bytes
/// or a [`Refusal`].
#[macro_export]
macro_rules! program {
    ($function:path) => {
        const _: () = {
            #[unsafe(export_name = "call")]
            extern "C" fn quorate_call() {
                $crate::run($function)
            }
        };
    };
}

#[doc(hidden)]
pub fn run<Output: AsRef<[u8]>>(function: impl FnOnce(&[u8]) -> Result<Output, Refusal>) -> ! {
    // Without the hook, a panic would be a trap that tells neither its place nor its cause.
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string().replace('\n', " ");
        imports::panic(message.as_ptr(), message.len())
    }));
    let input = take(imports::input()).unwrap_or_default();
    match function(&input) {
        Ok(output) => {
            let output = output.as_ref();
            imports::reply(output.as_ptr(), output.len())
        }
        Err(Refusal(reason)) => imports::refuse(reason.as_ptr(), reason.len()),
    }
}
