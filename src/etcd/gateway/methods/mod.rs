//! etcd's methods, and those that Quorate adds. Each converts its request, passes it to the
//! [machine](crate::state_machine) or straight to the cluster, and converts the answer.

mod consent;
mod history;
mod kv;
mod large_results;
mod lease;
mod locks;
pub(crate) mod maintenance;
pub(crate) mod receipts;
#[cfg(test)]
mod tests;
mod watch;

use std::pin::Pin;
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// A stream of answers.
type AnswerStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The gateway's end of such a stream.
struct Answers<T>(mpsc::Sender<Result<T, Status>>);

impl<T> Answers<T> {
    async fn send(&self, answer: T) -> Result<(), Status> {
        self.0.send(Ok(answer)).await.map_err(|_| Status::cancelled("the client is gone"))
    }
}

/// Runs a task that sends answers, until it ends or its client has gone. `room` answers may wait for
/// the client.
fn stream<T, Sending>(
    room: usize,
    send: impl FnOnce(Answers<T>) -> Sending,
) -> Response<AnswerStream<T>>
where
    T: Send + 'static,
    Sending: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (answers, receiver) = mpsc::channel(room);
    let sending = send(Answers(answers.clone()));
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = sending => ended,
            () = answers.closed() => return,
        };
        if let Err(status) = ended {
            // An error means that the client does not wait any more.
            let _ = answers.send(Err(status)).await;
        }
    });
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}
