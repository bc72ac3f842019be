//! Decides when to leave a view. **A mistake here makes the cluster slow**, or stalls it: a faulty
//! primary stays, or a correct one is replaced. Leaving a view is safe at any time.

pub(crate) mod evidence;
pub(crate) mod fairness;
pub(crate) mod progress;
