//! Removes the copies of a secret that no destructor knows about.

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
