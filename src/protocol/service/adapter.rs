//! Runs a typed service on bytes, and encodes the client's side of the same format.
//!
//! A request is a tag and an operation or a query. A result is a tag and either the service's
//! result or a [`ServiceError`]. No tag is a letter, so no request can be mistaken for an admin
//! command.

use crate::{Context, Data, Denial, KeyRange, Service, ServiceError, Snapshot};
use crate::{Touched, codec};
use quorate_core::types::ClientId;
use quorate_core::wire::{self, Blob};
use quorate_state::{self as raw, RawService};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

const OPERATION: u8 = 0;
const QUERY: u8 = 1;

const RESULT: u8 = 0;
const ERROR: u8 = 1;

/// The service in the form that replicas and clients run.
pub fn into_raw(service: impl Service) -> Arc<dyn RawService> {
    Arc::new(Adapter(service))
}

/// Encodes an operation as a request.
pub fn encode_operation<S: Service>(operation: &S::Operation) -> Result<Blob, ServiceError> {
    codec::encode(&(OPERATION, operation)).map(Blob::from)
}

/// Encodes a query as a request.
pub fn encode_query<S: Service>(query: &S::Query) -> Result<Blob, ServiceError> {
    codec::encode(&(QUERY, query)).map(Blob::from)
}

/// Decodes the result of a request. None if the bytes are not a result of this type.
pub fn decode_result<T: DeserializeOwned>(bytes: &[u8]) -> Option<Result<T, ServiceError>> {
    match bytes.split_first()? {
        (&RESULT, result) => codec::decode(result).map(Ok),
        (&ERROR, error) => wire::decode(error, wire::MAX_BYTES).ok().map(Err),
        _ => None,
    }
}

fn encode_error(error: ServiceError) -> Vec<u8> {
    wire::encode(&(ERROR, error))
}

enum Request<S: Service> {
    Operation(S::Operation),
    Query(S::Query),
}

impl<S: Service> Request<S> {
    fn decode(bytes: &[u8]) -> Option<Request<S>> {
        match bytes.split_first()? {
            (&OPERATION, operation) => codec::decode(operation).map(Request::Operation),
            (&QUERY, query) => codec::decode(query).map(Request::Query),
            _ => None,
        }
    }
}

struct Adapter<S>(S);

impl<S: Service> Adapter<S> {
    fn execute(
        &self,
        context: &raw::RawContext,
        operation: S::Operation,
        data: &mut raw::RawData<'_>,
    ) -> Result<Vec<u8>, ServiceError> {
        let time = Duration::from_micros(context.time.0);
        let mut data = Data::new(data, self.0.operation_keys(context.client.0, &operation));
        let party = context.owner.party().map(ToString::to_string);
        let result =
            self.0.apply(&Context { client: context.client.0, party, time }, operation, &mut data);
        let encoded = codec::encode_readable(&result).map(|bytes| [&[RESULT], &bytes[..]].concat());
        data.finish(result.is_ok() && encoded.is_ok())?;
        encoded
    }

    fn keys_of(&self, query: &S::Query) -> Vec<Touched> {
        vec![Touched::read(self.0.query_keys(query).unwrap_or_else(KeyRange::all))]
    }

    fn answer(
        &self,
        client: ClientId,
        query: S::Query,
        data: &raw::RawSnapshot<'_>,
    ) -> Result<Vec<u8>, ServiceError> {
        let response =
            Snapshot::read(data, self.keys_of(&query), |data| self.0.query(client.0, query, data))?;
        codec::encode(&(RESULT, response))
    }
}

impl<S: Service> RawService for Adapter<S> {
    fn apply(
        &self,
        context: &raw::RawContext,
        request: &[u8],
        data: &mut raw::RawData<'_>,
    ) -> Vec<u8> {
        let result = match Request::<S>::decode(request) {
            Some(Request::Operation(operation)) => self.execute(context, operation, data),
            // A client orders a query if the replicas' responses differ (RD-2).
            Some(Request::Query(query)) => self.answer(context.client, query, &data.snapshot()),
            None => Err(ServiceError::Malformed),
        };
        result.unwrap_or_else(encode_error)
    }

    fn query(&self, client: ClientId, request: &[u8], data: &raw::RawSnapshot<'_>) -> Vec<u8> {
        let result = match Request::<S>::decode(request) {
            Some(Request::Operation(_)) => Err(ServiceError::NotAQuery),
            Some(Request::Query(query)) => self.answer(client, query, data),
            None => Err(ServiceError::Malformed),
        };
        result.unwrap_or_else(encode_error)
    }

    fn touches(&self, client: ClientId, request: &[u8]) -> Vec<Touched> {
        match Request::<S>::decode(request) {
            Some(Request::Operation(operation)) => self.0.operation_keys(client.0, &operation),
            Some(Request::Query(query)) => self.keys_of(&query),
            None => Vec::new(),
        }
    }

    fn timer_ended(&self, context: &raw::RawContext, timer: u64, data: &mut raw::RawData<'_>) {
        let all = vec![Touched::read(KeyRange::all()), Touched::written(KeyRange::all())];
        let mut data = Data::new(data, all);
        self.0.timer_expired(timer, Duration::from_micros(context.time.0), &mut data);
        // After a failure, the changes are rolled back. There is no client to tell.
        let _ = data.finish(true);
    }

    fn refusal(&self, denial: Denial) -> Vec<u8> {
        encode_error(ServiceError::Denied(denial))
    }
}
