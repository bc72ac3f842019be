//! Tests of the protocol's rules, by the chapters of `docs/spec`. Comments cite the rules,
//! and the faults that `docs/spec/faults.md` lists.
//!
//! Most tests have one replica and play all others: see `world::solo`. Those in
//! `liveness` and `safety` have a cluster: see `world`. Replicas and signatures are real, and a
//! faulty replica signs with its own key.

// Shared items are public in this test binary, and nowhere else.
#![allow(unreachable_pub)]

mod added_delays;
mod agreed_time;
mod agreed_timers;
mod bad_release;
mod batch_work;
mod beyond_the_model;
mod checkpoints;
mod client_changes;
mod clients;
mod commands;
mod epochs;
mod full_queues;
mod governance;
mod growing_timeout;
mod heavy_batches;
mod held_fetches;
mod hostile_scene;
mod identity;
mod incumbents;
mod interruptions;
mod later_versions;
mod limits;
mod liveness;
mod members;
mod moving_target;
mod normal_case;
mod outages;
mod reads;
mod receipts;
mod rejects;
mod repair;
mod restart;
mod restore;
mod rotation;
mod safety;
mod saved_states;
mod scheduling;
mod sessions;
mod shared_checks;
mod situations;
mod slow_sources;
mod split_reports;
mod start_queries;
mod synchronisation;
mod tentative;
mod terms;
mod transport;
mod view_change;
mod vote_reservation;
mod watches;
mod worst_case;
