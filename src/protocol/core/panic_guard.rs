//! Turns panics over a file into errors, without printing a trace.
//!
//! The database may panic over a damaged file, and a service over a state that it did not write.
//! The operator then reads an error about the file. Other panics are printed as usual.

use std::cell::Cell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: Cell<String> = const { Cell::new(String::new()) };
}

/// The call panicked. This error displays the panic's place and message. They are escaped, because
/// a file may have chosen the message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Panicked(String);

impl fmt::Display for Panicked {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.replace('\n', " ").escape_default().fmt(out)
    }
}

/// Calls a function, and returns an error if it panics.
pub fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, Panicked> {
    static PREPARED: Once = Once::new();
    PREPARED.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |panicked| {
            if IS_GUARDED.get() { MESSAGE.set(panicked.to_string()) } else { usual(panicked) }
        }));
    });
    let was_guarded = IS_GUARDED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(call));
    IS_GUARDED.set(was_guarded);
    result.map_err(|_| Panicked(MESSAGE.take()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_panic_returns_an_error_and_restores_the_hook() {
        assert_eq!(catch_panic(|| 1), Ok(1));
        let nothing: Vec<u8> = Vec::new();
        assert!(catch_panic(|| nothing[0]).is_err_and(|panic| panic.0.contains("out of bounds")));
        assert!(!IS_GUARDED.get(), "later panics are printed");
    }
}
