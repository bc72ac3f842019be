//! Carries the requests of a stream of watches to the machine, and its answers back.

use super::{AnswerStream, Answers, stream};
use crate::api::etcdserverpb::watch_server::Watch;
use crate::api::etcdserverpb::{WatchRequest, WatchResponse};
use crate::state_machine::{Answer, Call};
use crate::{Gateway, errors};
use futures_util::StreamExt;
use tonic::{Request, Response, Status, Streaming};

/// Answers that wait for the client. The changes behind them stay in the feed or in the store.
const MAX_ANSWERS: usize = 16;

/// Maximum requests of a stream that share one revision check.
const MAX_REQUESTS_AT_ONCE: usize = 1_024;

impl Gateway {
    async fn serve_watches(
        self,
        requests: Streaming<WatchRequest>,
        answers: Answers<WatchResponse>,
    ) -> Result<(), Status> {
        let call = self.0.driver.begin(Call::Watch);
        let mut requests = requests.ready_chunks(MAX_REQUESTS_AT_ONCE);
        let mut wants_requests = false;
        loop {
            tokio::select! {
                // At the end of its requests, the client may still wait for changes.
                Some(arrived) = requests.next(), if wants_requests => {
                    wants_requests = false;
                    call.pass(arrived.into_iter().collect::<Result<_, _>>()?);
                }
                answer = call.next() => match answer? {
                    Answer::WantsRequests => wants_requests = true,
                    Answer::Yields => tokio::task::yield_now().await,
                    Answer::Watch(revision, response) => {
                        let header = self.header(revision);
                        answers.send(WatchResponse { header, ..response }).await?;
                    }
                    _ => return Err(errors::unexpected()),
                },
            }
        }
    }
}

#[tonic::async_trait]
impl Watch for Gateway {
    type WatchStream = AnswerStream<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(stream(MAX_ANSWERS, |answers| self.clone().serve_watches(request.into_inner(), answers)))
    }
}
