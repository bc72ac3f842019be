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
        pub safe fn client() -> i32;
        pub safe fn parties() -> i32;
        pub safe fn prefix() -> i32;
        pub safe fn cluster() -> i32;
        pub safe fn sha256(bytes: *const u8, length: usize) -> i32;
        pub safe fn verify_ed25519(
            key: *const u8,
            key_length: usize,
            message: *const u8,
            message_length: usize,
            signature: *const u8,
            signature_length: usize,
        ) -> i32;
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
    take_names(imports::caller())
}

/// The name of that client. No other client of the cluster ever has it.
pub fn client() -> String {
    take_names(imports::client())
}

/// The names of the current parties, in alphabetical order.
pub fn parties() -> Vec<String> {
    take_names(imports::parties()).split(' ').map(str::to_owned).collect()
}

/// Whether this is the name of a current party.
pub fn is_party(name: &str) -> bool {
    let parties = take(imports::parties()).expect("a cluster with programs has parties");
    parties.split(|byte| *byte == b' ').any(|party| party == name.as_bytes())
}

fn take_names(length: i32) -> String {
    take(length).and_then(|names| String::from_utf8(names).ok()).expect("names are ASCII")
}

fn take_digest(length: i32) -> [u8; 32] {
    take(length).and_then(|bytes| bytes.try_into().ok()).expect("a digest has 32 bytes")
}

/// The prefix at which this program is installed.
pub fn prefix() -> Vec<u8> {
    take(imports::prefix()).expect("each program has one")
}

/// The id of the cluster. A restore gives the cluster a new one.
pub fn cluster() -> [u8; 32] {
    take_digest(imports::cluster())
}

/// The SHA-256 of these bytes.
pub fn sha256(bytes: impl AsRef<[u8]>) -> [u8; 32] {
    let bytes = bytes.as_ref();
    take_digest(imports::sha256(bytes.as_ptr(), bytes.len()))
}

/// Whether this is an Ed25519 signature of the message, by the replicas' own rules (ZIP 215). False if
/// the key or the signature has a wrong size.
///
/// Anybody can send a signed message again, also to another copy of the program. So let it name the
/// [`cluster`], the [`prefix`], and something that makes it valid only once.
#[must_use]
pub fn verify_ed25519(
    key: impl AsRef<[u8]>,
    message: impl AsRef<[u8]>,
    signature: impl AsRef<[u8]>,
) -> bool {
    let key = key.as_ref();
    let message = message.as_ref();
    let signature = signature.as_ref();
    imports::verify_ed25519(
        key.as_ptr(),
        key.len(),
        message.as_ptr(),
        message.len(),
        signature.as_ptr(),
        signature.len(),
    ) == 1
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
    let text = String::from_utf8(get(key)?);
    Some(text.unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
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

/// Runs a command at most once, however often its client sends it.
///
/// After a timeout, a caller does not know whether its call was executed. So each client counts its
/// calls, and puts the number in front: `#7 transfer bolt 70`. If that input comes again, it changes
/// nothing, and gets the first output, with a receipt if it wants one. An input without a number is
/// simply run.
///
/// This keeps 64 keys for each client, under `calls/`. Number 71 replaces number 7, which fails from
/// then on. So keep the numbers of a client's open calls less than 64 apart.
pub fn once(
    input: &[u8],
    run: impl FnOnce(&str) -> Result<String, Refusal>,
) -> Result<Vec<u8>, Refusal> {
    const KEPT_CALLS: u64 = 64;

    let input = str::from_utf8(input)?;
    let Some(numbered) = input.strip_prefix('#') else { return run(input).map(Vec::from) };
    let (number, command) = numbered.split_once(' ').ok_or("expected '#NUMBER COMMAND'")?;
    let number: u64 = number.parse()?;

    // A record has the number, the digest of the input, and the output. Numbers compare like their bytes.
    let key = ["calls/", &client(), "/", &(number % KEPT_CALLS).to_string()].concat();
    let number = number.to_be_bytes();
    let digest = sha256(input);
    if let Some(record) = get(&key).filter(|record| record[..8] >= number[..]) {
        let output = record[8..].strip_prefix(&digest);
        // The call may have been executed long ago, so it must not get the receipt of a refusal.
        return Ok(output.expect("this number is too old, or was used for another call").to_vec());
    }
    let output = run(command)?;
    put(key, [&number[..], &digest, output.as_bytes()].concat());
    Ok(output.into())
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
    ($function:expr) => {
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
