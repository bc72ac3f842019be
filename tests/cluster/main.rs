//! Clusters of real nodes, with real files, sockets, threads and clocks.
//!
//! Tests wait for conditions and not for fixed times. The timeout suits the slowest machine.

mod attacks;
mod audit;
mod byzantine_replicas;
mod changes;
mod clients;
#[cfg(all(target_os = "linux", feature = "demo"))]
mod cluster_script;
mod command_line;
mod config_files;
mod connections;
mod consistent_values;
#[cfg(all(feature = "console", feature = "testing"))]
mod console;
mod coordination;
mod custom_service;
#[cfg(feature = "demo")]
mod demo;
#[cfg(feature = "demo")]
mod dev;
mod disks;
#[cfg(feature = "testing")]
mod fixtures;
#[cfg(target_os = "linux")]
mod floods;
mod following;
mod founding;
#[cfg(feature = "gateway")]
mod gateway;
mod governance;
mod health;
// The simulator's checker of linearizability. A dependency on the simulator would compile all of it.
#[path = "../../src/testing/sim/history.rs"]
mod history;
#[cfg(all(target_os = "linux", feature = "gateway"))]
mod hostile_replica;
mod incidents;
#[cfg(feature = "demo")]
mod json_reference;
#[cfg(feature = "testing")]
mod malicious_replica;
mod members;
#[cfg(feature = "gateway")]
mod mirror;
mod multi_core;
mod operators;
#[cfg(feature = "gateway")]
mod outages;
mod packaging;
#[cfg(feature = "gateway")]
mod random_gateway;
mod receipts;
mod recipes;
#[cfg(feature = "gateway")]
mod records;
mod restore;
mod services;
mod sessions;
mod ssh_agent;
mod stalls;
mod streams;
mod support;
mod timers;
mod torture;
mod trust;
mod twins;
#[cfg(feature = "testing")]
mod upgrade;
mod usability;
