//! A lease, or a lock with its lease. The reactor renews it, whatever the interpreter does.

use crate::call::Call;
use crate::connection::Shared;
use crate::failure::Failure;
use crate::reactor::Bound;
use pyo3::prelude::*;
use quorate_client::{Lease, Lock};
use quorate_kv::{LeaseId, LeaseOperation};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

enum Held {
    Lease(Lease),
    Lock(Lock),
}

impl Held {
    fn lease(&self) -> &Lease {
        match self {
            Held::Lease(lease) => lease,
            Held::Lock(lock) => lock.lease(),
        }
    }

    async fn lost(&self) {
        match self {
            Held::Lease(lease) => lease.lost().await,
            Held::Lock(lock) => lock.lost().await,
        }
    }
}

struct State {
    shared: Arc<Shared>,
    /// None from the moment of its release.
    held: watch::Sender<Option<Arc<Held>>>,
}

#[pyclass(frozen)]
pub(crate) struct Hold {
    state: Bound<State>,
    #[pyo3(get)]
    lease: u64,
    /// Only a lock has a token and a key.
    #[pyo3(get)]
    token: u64,
    #[pyo3(get)]
    key: Vec<u8>,
}

impl Hold {
    /// After any failure, the caller holds nothing. So it may try again, as after a read.
    pub(crate) async fn acquire(
        shared: Arc<Shared>,
        ttl: Duration,
        lock: Option<Vec<u8>>,
    ) -> Result<Hold, Failure> {
        let lease = shared.client.grant(ttl).await.map_err(Failure::of_read)?;
        let Some(name) = lock else { return Ok(Hold::new(shared, Held::Lease(lease))) };
        let lock = Lock::acquire(lease, &name, b"").await.map_err(Failure::of_read)?;
        Ok(Hold {
            token: lock.token(),
            key: lock.key().to_vec(),
            ..Hold::new(shared, Held::Lock(lock))
        })
    }

    fn new(shared: Arc<Shared>, held: Held) -> Hold {
        let lease = held.lease().id();
        let reactor = shared.reactor.clone();
        let state = reactor.bind(State { shared, held: watch::Sender::new(Some(Arc::new(held))) });
        Hold { state, lease, token: 0, key: Vec::new() }
    }
}

#[pymethods]
impl Hold {
    fn is_held(&self) -> bool {
        let is_held =
            |state: &State| state.held.borrow().as_ref().is_some_and(|held| held.lease().is_held());
        self.state.with(|state, _| is_held(state)).unwrap_or(false)
    }

    fn lost(&self) -> Result<Call, Failure> {
        self.state.with(|state, reactor| {
            let mut release = state.held.subscribe();
            let held = release.borrow().clone();
            reactor.call(async move {
                if let Some(held) = held {
                    tokio::select! {
                        () = held.lost() => {}
                        _ = release.changed() => {}
                    }
                }
                Ok(())
            })
        })
    }

    /// Releases it in the background.
    fn abandon(&self) {
        // A forked child has nothing to release.
        let _ = self.state.with(|state, _| drop(state.held.send_replace(None)));
    }

    fn release(&self) -> Result<Call, Failure> {
        self.state.with(|state, reactor| {
            let shared = Arc::clone(&state.shared);
            let held = state.held.send_replace(None);
            reactor.call(async move {
                let Some(held) = held else { return Ok(()) };
                shared.require_open()?;
                let lease = LeaseId(held.lease().id());
                let revoked = match Arc::try_unwrap(held) {
                    Ok(Held::Lease(lease)) => lease.revoke().await,
                    Ok(Held::Lock(lock)) => lock.unlock().await,
                    // Somebody still waits for the loss of the lease, and so shares it.
                    Err(_shared) => {
                        shared.client.lease(LeaseOperation::Revoke(lease)).await.map(drop)
                    }
                };
                revoked.map_err(Failure::of_write)
            })
        })
    }
}
