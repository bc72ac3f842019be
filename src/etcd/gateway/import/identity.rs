//! Checks that etcd is still the cluster, with the history, that the import has read so far.
//!
//! The cluster ID is not enough, because etcd derives it from its configuration. So an etcd that
//! has lost its data, or was restored from a backup, is recognized by a lower revision, or by
//! another past.

use crate::api::etcdserverpb::{RangeRequest, ResponseHeader};
use crate::api::mvccpb::KeyValue;
use crate::import::SourceError;
use crate::import::connection::Channel;
use crate::import::etcd::{is_compacted, range};
use bytes::Bytes;
use quorate_core::sync::Mutex;
use std::sync::{Arc, OnceLock};
use tonic::{Response, Status};

pub(super) struct Identity {
    /// The cluster ID that the store's own gateways report. A source with this ID is not etcd, but
    /// the store that we are importing into.
    target: u64,
    /// A key that the user may read.
    key: Bytes,
    cluster: OnceLock<u64>,
    seen: Mutex<Seen>,
}

#[derive(Clone, Default)]
struct Seen {
    revision: i64,
    /// The most recently written key, and a revision at which etcd had it.
    newest: Option<(KeyValue, i64)>,
}

impl Identity {
    pub(super) fn new(target: u64, key: Bytes) -> Identity {
        Identity { target, key, cluster: OnceLock::new(), seen: Mutex::default() }
    }

    /// Remembers that etcd has reached a revision, and a key that it had then.
    pub(super) fn record(&self, revision: i64, kv: Option<&KeyValue>) {
        let mut seen = self.seen.lock();
        seen.revision = seen.revision.max(revision);
        let newest = seen.newest.as_ref().map_or(0, |(kv, _)| kv.mod_revision);
        if let Some(kv) = kv.filter(|kv| kv.mod_revision >= newest) {
            seen.newest = Some((kv.clone(), revision));
        }
    }

    /// Returns the latest revision. If this is another etcd, the source of the status is a
    /// [`SourceError`].
    pub(super) async fn verify(&self, channel: Channel) -> Result<Response<u64>, Status> {
        // We copy `seen` before the read. A concurrent call could otherwise record a revision that
        // is newer than the read's answer, and etcd would seem to have gone back.
        let seen = self.seen.lock().clone();
        let latest = RangeRequest { key: self.key.clone(), count_only: true, ..Default::default() };
        let header = range(channel.clone(), latest).await?.into_inner().header;
        let ResponseHeader { cluster_id, revision, .. } = header.unwrap_or_default();
        if cluster_id == self.target {
            return Err(SourceError::IsTarget.into());
        }
        if cluster_id != *self.cluster.get_or_init(|| cluster_id) {
            return Err(SourceError::OtherCluster.into());
        }
        if revision < seen.revision {
            return Err(SourceError::WentBack { from: seen.revision, to: revision }.into());
        }
        if let Some((kv, revision)) = seen.newest {
            let past = RangeRequest { key: kv.key.clone(), revision, ..Default::default() };
            match range(channel, past).await {
                Ok(found) if found.get_ref().kvs == [kv] => {}
                Ok(_) => return Err(SourceError::OtherHistory { revision }.into()),
                Err(status) if is_compacted(&status) => {}
                Err(status) => return Err(status),
            }
        }
        self.record(revision, None);
        Ok(Response::new(revision.cast_unsigned()))
    }
}

impl From<SourceError> for Status {
    fn from(error: SourceError) -> Status {
        let mut status = Status::failed_precondition(error.to_string());
        status.set_source(Arc::new(error));
        status
    }
}
