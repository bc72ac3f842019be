//! A cluster that fails on purpose, and the client's promises on top of it.

#[cfg(test)]
mod promises;
pub mod scripted;
