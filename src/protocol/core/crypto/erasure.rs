//! Removes the copies of a secret from the stack and from buffers.

use std::ops::{Deref, DerefMut};

/// Several times the stack that signing takes.
const STACK_BYTES: usize = 32 << 10;

/// Runs code that handles a secret, and then clears the stack that it has used.
///
/// The compiler copies values whenever it likes, and such a copy stays on the stack until a call
/// happens to overwrite it, which may be never. The result must keep its own secrets on the heap.
pub fn erasing_stack<T>(work: impl FnOnce() -> T) -> T {
    /// If this were inlined, the copies would be in our own frame, above the part that we clear.
    #[inline(never)]
    fn call<T>(work: impl FnOnce() -> T) -> T {
        work()
    }

    let result = call(work);
    zeroize::zeroize_stack::<STACK_BYTES>();
    result
}

/// A buffer that may hold a secret, and is cleared when it is dropped. Don't let it grow beyond its
/// capacity, because that would leave a copy in freed memory.
///
/// `Zeroizing<Vec<u8>>` does the same one byte at a time, which is too slow for whole files.
#[derive(Default)]
pub struct SecretBytes(pub Vec<u8>);

impl Drop for SecretBytes {
    fn drop(&mut self) {
        self.0.fill(0);
        self.0.resize(self.0.capacity(), 0);
        // The compiler would otherwise remove these writes, because nothing reads them.
        zeroize::optimization_barrier(self.0.as_slice());
    }
}

impl Deref for SecretBytes {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for SecretBytes {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}
