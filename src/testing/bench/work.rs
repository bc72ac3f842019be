//! Generates and sends the requests: keys, values, reads and writes.

use clap::ValueEnum;
use quorate_client::{Error, KeyValueClient};
use quorate_core::random::Random;
use serde::Serialize;

/// Share of reads and writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// Only writes
    Put,
    /// Only quorum reads
    Get,
    /// Half reads, half writes
    Mixed,
}

/// What all clients send.
#[derive(Clone, Debug)]
pub struct Requests {
    pub workload: Workload,
    pub value_bytes: usize,
    pub keys: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    Put(Vec<u8>, Vec<u8>),
    Get(Vec<u8>),
}

/// Random generator of requests, with a seed per client.
#[derive(Clone)]
pub(crate) struct Work {
    requests: Requests,
    random: Random,
}

impl Work {
    pub(crate) fn new(requests: Requests) -> Work {
        Work { requests, random: Random::new(0) }
    }

    /// A generator with the same settings and another seed.
    pub(crate) fn with_seed(&self, seed: u64) -> Work {
        Work { random: Random::new(seed + 1), ..self.clone() }
    }

    pub(crate) fn next_request(&mut self) -> Request {
        let key = self.random.below(self.requests.keys.into());
        let is_put = match self.requests.workload {
            Workload::Put => true,
            Workload::Get => false,
            Workload::Mixed => self.random.any().is_multiple_of(2),
        };
        if is_put { Request::Put(name(key), self.value()) } else { Request::Get(name(key)) }
    }

    /// A request that writes this key.
    pub(crate) fn put(&mut self, key: u32) -> Request {
        Request::Put(name(key.into()), self.value())
    }

    fn value(&mut self) -> Vec<u8> {
        let mut value = vec![b'v'; self.requests.value_bytes];
        let fresh = self.random.any().to_le_bytes();
        let length = value.len().min(fresh.len());
        value[..length].copy_from_slice(&fresh[..length]);
        value
    }
}

/// Sends a request and waits for its answer.
pub(crate) async fn send(client: &KeyValueClient, request: &Request) -> Result<(), Error> {
    match request {
        Request::Put(key, value) => client.put(key, value).await.map(drop),
        Request::Get(key) => client.get(key).await.map(drop),
    }
}

fn name(key: u64) -> Vec<u8> {
    format!("bench/{key:08}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(workload: Workload) -> Vec<Request> {
        let requests = Requests { workload, value_bytes: 12, keys: 100 };
        let mut work = Work::new(requests).with_seed(7);
        (0..10_000).map(|_| work.next_request()).collect()
    }

    #[test]
    fn mixed_workload_has_half_writes() {
        let requests = requests(Workload::Mixed);
        let puts = requests.iter().filter(|request| matches!(request, Request::Put(..))).count();
        assert!((4_500..5_500).contains(&puts), "{puts}");
    }

    #[test]
    fn values_have_requested_size() {
        for request in requests(Workload::Put) {
            assert!(matches!(request, Request::Put(_, value) if value.len() == 12));
        }
    }
}
