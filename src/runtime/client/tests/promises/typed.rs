//! The client of another service. Each of its methods is one request, so we try every answer.

use super::*;
use crate::tests::scripted::Asked;
use crate::{CallError, TypedClient};
use quorate_core::wire::{self, Blob};
use quorate_service::internal::{encode_operation, encode_query, encode_result};
use quorate_service::{Caller, Context, Data, Denial, Service, ServiceError, Snapshot};

struct Echo;

impl Service for Echo {
    const NAME: &'static str = "echo";
    const VERSION: &'static str = "1";
    type Operation = u8;
    type Output = u8;
    type Error = ();
    type Query = u8;
    type Response = Result<u8, ()>;

    fn apply(&self, _: &Context, operation: u8, _: &mut Data<'_>) -> Result<u8, ()> {
        Ok(operation)
    }

    fn query(&self, _: &Caller, query: u8, _: &Snapshot<'_>) -> Result<u8, ()> {
        Ok(query)
    }
}

type Returned = Result<Result<u8, ()>, CallError>;

/// Each answer of the cluster, with what an operation must then return.
fn answers() -> Vec<(Result<Blob, Error>, Returned)> {
    let encoded = |result: Result<u8, ()>| Ok(encode_result(&result).expect("it is small"));
    let denied = |denial| Ok(wire::encode(&(1_u8, ServiceError::Denied(denial))).into());
    let too_large = CallError::ResultTooLarge { bytes: 2, limit: 1 };
    let mut answers = vec![
        (encoded(Ok(7)), Ok(Ok(7))),
        (encoded(Err(())), Ok(Err(()))),
        (Ok("nonsense".into()), Err(Error::Unreadable.into())),
        (denied(Denial::Unlisted), Err(ServiceError::Denied(Denial::Unlisted).into())),
        (denied(Denial::ResultTooLarge { bytes: 2, limit: 1 }), Err(too_large)),
    ];
    for fault in Fault::all() {
        if let Fault::Fails(error, Fate::Lost, 1) = fault {
            answers.push((Err(error.clone()), Err(error.into())));
        }
    }
    answers
}

#[test]
fn typed_methods_send_one_request_and_report_its_end() {
    let operation = encode_operation::<Echo>(&7).expect("it is small");
    let query = encode_query::<Echo>(&7).expect("it is small");
    let requests = [
        Asked::Order(operation.clone()),
        Asked::Order(operation),
        Asked::Read(query.clone()),
        Asked::Order(query),
    ];
    block_on(async {
        let (mut script, client) = Script::with_client();
        let client = TypedClient::<Echo>::new(client);
        for (method, request) in requests.iter().enumerate() {
            for (answer, expected) in answers() {
                let call = async {
                    match method {
                        0 => client.execute(&7).await,
                        1 => {
                            client.execute_with_receipt(&7).await.map(|receipted| receipted.result)
                        }
                        2 => client.query(&7).await,
                        _ => client.query_ordered(&7).await,
                    }
                };
                let respond = async {
                    let (asked, respond) = script.next().await.expect("the client is open");
                    assert_eq!(asked, *request);
                    respond(answer);
                };
                let both = tokio::time::timeout(TIMEOUT, async { tokio::join!(call, respond) });
                let (returned, ()) = both.await.expect("one answer ends the call");

                // An ordered query changes nothing, so its outcome is never unknown.
                let expected = match expected {
                    Err(CallError::Client(error)) if method == 3 => Err(error.of_read().into()),
                    expected => expected,
                };
                assert_eq!(returned, expected);
            }
        }
    });
}
