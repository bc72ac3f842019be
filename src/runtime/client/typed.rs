//! The client of a service of your own.

use crate::{Client, Error, Receipted};
use quorate_service::internal::{decode_result, encode_operation, encode_query};
use quorate_service::{Denial, Service, ServiceError};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// A client that sends the operations and queries of a [`Service`], and decodes their results.
///
/// ```
/// use quorate_client::{CallError, Client, TypedClient};
/// use quorate_service::Service;
///
/// async fn apply<S: Service>(client: Client, operation: S::Operation) -> Result<(), CallError> {
///     match TypedClient::<S>::new(client).execute(&operation).await? {
///         Ok(_output) => println!("done"),
///         Err(_error) => println!("the service refused it"),
///     }
///     Ok(())
/// }
/// ```
pub struct TypedClient<S> {
    client: Client,
    service: PhantomData<S>,
}

/// Why a [`TypedClient`] has no result from the service.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The request was denied or malformed, or exceeded a limit of the service's data. It had no
    /// effect.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The result is larger than the cluster's parameter `result_bytes` allows. An operation may
    /// have taken effect anyway, so do not simply retry it.
    #[error(
        "the result has {bytes} bytes, but the limit is {limit}; an operation may have taken effect: \
         return less, or raise 'result_bytes'"
    )]
    ResultTooLarge {
        /// The size of the result.
        bytes: u64,
        /// The maximum.
        limit: u64,
    },
    /// The cluster gave no usable result. The error says whether the operation may have been
    /// executed.
    #[error(transparent)]
    Client(#[from] Error),
}

quorate_core::debug_as_display!(CallError);

impl CallError {
    /// Like [`Error::may_have_taken_effect`].
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            CallError::Service(_) => false,
            CallError::ResultTooLarge { .. } => true,
            CallError::Client(error) => error.may_have_taken_effect(),
        }
    }
}

impl<S: Service> TypedClient<S> {
    /// Wraps a client of a cluster that runs this service.
    pub fn new(client: Client) -> TypedClient<S> {
        TypedClient { client, service: PhantomData }
    }

    /// Closes the client and all its clones. Requests in progress fail with [`Error::Closed`].
    pub async fn close(self) {
        self.client.close().await;
    }

    /// How many wrong answers each replica has given. See [`Client::wrong_answers`] for its limits.
    pub async fn wrong_answers(&self) -> BTreeMap<String, u64> {
        self.client.wrong_answers().await
    }

    /// Executes an operation at most once. The inner result is that of [`Service::apply`].
    pub async fn execute(
        &self,
        operation: &S::Operation,
    ) -> Result<Result<S::Output, S::Error>, CallError> {
        decode(&self.client.submit_one(encode_operation::<S>(operation)?).await?.result)
    }

    /// Like [`TypedClient::execute`], with a receipt that proves the operation and its result to
    /// others. They check it with [`verify_call`](crate::verify::ReceiptVerifier::verify_call).
    pub async fn execute_with_receipt(
        &self,
        operation: &S::Operation,
    ) -> Result<Receipted<S::Output, S::Error>, CallError> {
        let operation = encode_operation::<S>(operation)?;
        let (done, receipt) = self.client.submit_with_receipt(operation).await?;
        Ok(Receipted::new(decode(&done.result)?, receipt))
    }

    /// Queries the latest data, and returns the response on which a quorum of replicas agrees. The
    /// specification describes this in RD-2.
    pub async fn query(&self, query: &S::Query) -> Result<S::Response, CallError> {
        decode(&self.client.read(encode_query::<S>(query)?).await?.result)
    }

    /// Queries the latest data by sending the query through consensus like an operation, which is
    /// slower. The specification describes this in RD-1.
    pub async fn query_ordered(&self, query: &S::Query) -> Result<S::Response, CallError> {
        decode(&self.client.read_ordered(encode_query::<S>(query)?).await?.result)
    }
}

impl<S> std::fmt::Debug for TypedClient<S> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("TypedClient").finish_non_exhaustive()
    }
}

impl<S> Clone for TypedClient<S> {
    fn clone(&self) -> TypedClient<S> {
        TypedClient { client: self.client.clone(), service: PhantomData }
    }
}

fn decode<T: DeserializeOwned>(result: &[u8]) -> Result<T, CallError> {
    decode_result(result).ok_or(Error::Unreadable)?.map_err(|error| match error {
        ServiceError::Denied(Denial::ResultTooLarge { bytes, limit }) => {
            CallError::ResultTooLarge { bytes, limit }
        }
        other => CallError::Service(other),
    })
}
