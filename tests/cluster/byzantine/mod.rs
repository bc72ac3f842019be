//! Replicas, clients and strangers that lie, flood or equivocate.

pub mod attacks;
mod behaviours;
#[cfg(target_os = "linux")]
mod floods;
#[cfg(all(target_os = "linux", feature = "testing"))]
mod hostile_party;
#[cfg(all(target_os = "linux", feature = "gateway"))]
mod hostile_replica;
#[cfg(feature = "testing")]
mod malicious_replica;
#[cfg(target_os = "linux")]
mod tls_floods;
mod twins;
mod usage;
