//! Runs the timers and the hashes of the [`Logins`].

use crate::state_machine::access::{Attempt, Failure, LoginId, LoginOrigin, LoginOutput, Logins};
use ed25519_dalek::SigningKey;
use quorate_core::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

type OnEnd = Box<dyn FnOnce(Result<Box<SigningKey>, Failure>) + Send>;

#[derive(Default)]
struct State {
    logins: Logins,
    callers: BTreeMap<LoginId, OnEnd>,
}

#[derive(Clone, Default)]
pub(super) struct LoginDriver(Arc<Mutex<State>>);

/// Abandons a login when its caller hangs up.
struct Waiting<'a>(&'a LoginDriver, LoginId);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Waiting(driver, id) = *self;
        driver.with(|state| {
            if state.logins.abandon(id) {
                state.callers.remove(&id);
            }
        });
    }
}

impl LoginDriver {
    /// The user's signing key, if the password is right. `deny` is called for each failure, even if this
    /// future was dropped.
    pub(super) async fn check<E: Send + 'static>(
        &self,
        source: LoginOrigin,
        attempt: Attempt,
        deny: impl FnOnce(Failure) -> E + Send + 'static,
    ) -> Result<Box<SigningKey>, E> {
        let (sender, ended) = oneshot::channel();
        let _waiting = self.with(|state| {
            let id = state.logins.begin(source, attempt);
            state.callers.insert(id, Box::new(|result| drop(sender.send(result.map_err(deny)))));
            Waiting(self, id)
        });
        ended.await.expect("a login ends unless it is abandoned")
    }

    fn with<T>(&self, input: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = input(&mut state);
        self.carry_out(&mut state);
        result
    }

    fn carry_out(&self, state: &mut State) {
        while let Some(output) = state.logins.poll() {
            let driver = self.clone();
            match output {
                LoginOutput::StartTimer(id, timer, span) => {
                    tokio::spawn(async move {
                        tokio::time::sleep(span.into()).await;
                        driver.with(|state| state.logins.on_timer(id, timer));
                    });
                }
                LoginOutput::Hash(id, password, salt) => {
                    tokio::task::spawn_blocking(move || {
                        let key = password.derive_key(&salt);
                        driver.with(|state| state.logins.on_hashed(id, key));
                    });
                }
                LoginOutput::Ended(id, ended) => {
                    let on_end = state.callers.remove(&id).expect("a login ends once");
                    on_end(ended);
                }
            }
        }
    }
}
