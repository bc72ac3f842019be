//! Prometheus metrics that identify faulty replicas. Long-running clients export them: gateways,
//! ledger followers and scheduled snapshots.

use crate::Client;
use crate::abuse::{Offence, Offences};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use quorate_core::sync::Mutex;
use quorate_message::{ActiveEpoch, Member};
use quorate_session::WrongAnswers;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// Prometheus counters of each replica's wrong answers, and of the times that the client has
/// disconnected the replica for misbehaviour.
///
/// Every member's counters are exported from the start, even while they are 0, because Prometheus
/// sees no increase in a counter that first appears with the value 1.
pub struct ReplicaMetrics {
    epoch: Arc<Mutex<Arc<ActiveEpoch>>>,
    wrong_answers: Arc<Mutex<WrongAnswers>>,
    offences: watch::Receiver<Offences>,
}

impl ReplicaMetrics {
    /// The collector for a registry.
    pub fn of(client: &Client) -> Box<dyn Collector> {
        Box::new(ReplicaMetrics {
            epoch: Arc::clone(&client.epoch),
            wrong_answers: Arc::clone(&client.wrong_answers),
            offences: client.offences.clone(),
        })
    }
}

impl Collector for ReplicaMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let epoch = Arc::clone(&self.epoch.lock());

        let wrong_answers = self.wrong_answers.lock().clone();
        let help = "Answers of a replica that contradicted the agreed history.";
        let mut family =
            encoder.encode_descriptor("wrong_answers", help, None, MetricType::Counter)?;
        for member in &epoch.members {
            let count = wrong_answers.get(&member.id).copied().unwrap_or(0);
            ConstCounter::new(count).encode(family.encode_family(&labels(member))?)?;
        }

        let offences = self.offences.borrow().clone();
        let help = "Times that a replica was disconnected for what it sent.";
        let mut family =
            encoder.encode_descriptor("replica_offences", help, None, MetricType::Counter)?;
        for member in &epoch.members {
            for offence in Offence::ALL {
                let mut labels = labels(member);
                labels.push(("cause", offence.name().to_owned()));
                let count = offences.get(&(member.id, offence)).copied().unwrap_or(0);
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

fn labels(member: &Member) -> Vec<(&'static str, String)> {
    vec![("replica", member.id.to_string()), ("name", member.name.to_string())]
}

impl fmt::Debug for ReplicaMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ReplicaMetrics")
    }
}
