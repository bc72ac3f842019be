//! The requests that wait to be ordered. **A mistake here makes a client wait**: its request is late,
//! or it must send the request again.

pub(crate) mod batching_delay;
pub(crate) mod pool;
