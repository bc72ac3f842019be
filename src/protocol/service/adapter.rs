//! Runs a typed service on bytes, and encodes the client's side of the same format.
//!
//! A request is a tag and an operation or a query. A result is a tag and either the service's
//! result or a [`ServiceError`]. No tag is a letter, so no request can be mistaken for an admin
//! command.

use crate::{Caller, Context, Data, Denial, Expiry, KeyRange, Service, ServiceError, Snapshot};
use crate::{Touched, codec};
use quorate_core::Frozen;
use quorate_core::hex::hex;
use quorate_core::types::ClientId;
use quorate_core::wire::{self, Blob};
use quorate_state::{self as raw, Owner, RawService};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const OPERATION: Frozen<u8> = 0;
const QUERY: Frozen<u8> = 1;

const RESULT: Frozen<u8> = 0;
const ERROR: Frozen<u8> = 1;

/// How much of a request, and of a panic's message, goes into the report of that panic.
const MAX_REPORTED_CHARACTERS: usize = 400;

/// The service in the form that replicas and clients run.
pub fn into_raw(service: impl Service) -> Arc<dyn RawService> {
    Arc::new(Adapter { service, panic_report: OnceLock::new() })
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

/// Decodes a request, unless it is a query or malformed.
pub fn decode_operation<S: Service>(request: &[u8]) -> Option<S::Operation> {
    let Request::<S>::Operation(operation) = Request::decode(request)? else { return None };
    Some(operation)
}

/// An operation, with what [`Service::apply`] returned for it.
pub type Call<S> =
    (<S as Service>::Operation, Result<<S as Service>::Output, <S as Service>::Error>);

/// Decodes a request with its result, unless that request never reached [`Service::apply`].
pub fn decode_call<S: Service>(request: &[u8], result: &[u8]) -> Option<Call<S>> {
    Some((decode_operation::<S>(request)?, decode_result(result)?.ok()?))
}

/// Encodes what a replica would send if `apply` or `query` had returned this value.
pub fn encode_result(returned: &impl Serialize) -> Result<Blob, ServiceError> {
    codec::encode(&(RESULT, returned)).map(Blob::from)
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

struct Adapter<S> {
    service: S,
    panic_report: OnceLock<String>,
}

fn caller_of(client: ClientId, owner: Option<&Owner>) -> Caller {
    Caller { client: client.0, party: owner.and_then(Owner::party).map(ToString::to_string) }
}

impl<S: Service> Adapter<S> {
    fn execute(
        &self,
        context: &Context,
        operation: S::Operation,
        data: &mut raw::RawData<'_>,
    ) -> Result<Vec<u8>, ServiceError> {
        let mut data = Data::new(data, self.service.operation_keys(&context.caller, &operation));
        let result = self.service.apply(context, operation, &mut data);
        let encoded = codec::encode_readable(&result).map(|bytes| [&[RESULT], &bytes[..]].concat());
        data.finish(result.is_ok() && encoded.is_ok())?;
        encoded
    }

    fn keys_of(&self, caller: &Caller, query: &S::Query) -> Vec<Touched> {
        vec![Touched::read(self.service.query_keys(caller, query).unwrap_or_else(KeyRange::all))]
    }

    fn answer(
        &self,
        caller: &Caller,
        query: S::Query,
        data: &raw::RawSnapshot<'_>,
    ) -> Result<Vec<u8>, ServiceError> {
        let keys = self.keys_of(caller, &query);
        let response = Snapshot::read(data, keys, |data| self.service.query(caller, query, data))?;
        codec::encode(&(RESULT, response))
    }

    /// Runs the service's own code. If that panics, the replica stops, and its operator has to know
    /// whose code it was and what it was working on.
    fn reporting_panics<T>(&self, occasion: impl FnOnce() -> String, run: impl FnOnce() -> T) -> T {
        panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| {
            // The meter also unwinds, to stop a request that does too much work. It has no message.
            let text = payload.downcast_ref::<String>().map(String::as_str);
            if let Some(message) = text.or(payload.downcast_ref::<&str>().copied()) {
                let service = format!("{} {}", S::NAME, S::VERSION);
                let message = shortened(message);
                let report = format!("the service {service} panicked ({message}) {}", occasion());
                self.panic_report.get_or_init(|| report);
            }
            panic::resume_unwind(payload)
        })
    }

    fn occasion_of(caller: &Caller, request: &[u8]) -> String {
        // The service's types may be what has panicked, so they get no second chance to stop us.
        let decoded = panic::catch_unwind(|| match Request::<S>::decode(request)? {
            Request::Operation(operation) => Some(format!("the operation {operation:?}")),
            Request::Query(query) => Some(format!("the query {query:?}")),
        });
        let request =
            decoded.ok().flatten().unwrap_or_else(|| format!("the bytes {}", hex(request)));
        let party = caller.party.as_deref().unwrap_or("no party");
        format!("on a request of client {} ({party}): {}", caller.client, shortened(&request))
    }
}

/// A client has chosen this text, so it must neither flood the log nor forge a line of it.
fn shortened(text: &str) -> String {
    let escaped =
        |sign: char| if sign.is_control() { sign.escape_debug().to_string() } else { sign.into() };
    text.chars().take(MAX_REPORTED_CHARACTERS).map(escaped).collect()
}

impl<S: Service> RawService for Adapter<S> {
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn version(&self) -> Option<&'static str> {
        Some(S::VERSION)
    }

    fn describe(&self, operation: &[u8], result: &[u8]) -> Option<(String, String)> {
        // The types of a service's results need not have `Debug`, so we only say how the request
        // ended.
        let (operation, outcome) = match Request::<S>::decode(operation)? {
            Request::Operation(operation) => {
                let returned = decode_result::<Result<S::Output, S::Error>>(result)?;
                (
                    format!("{operation:?}"),
                    returned.map(|result| if result.is_ok() { "ok" } else { "error" }),
                )
            }
            Request::Query(query) => {
                (format!("{query:?}"), decode_result::<S::Response>(result)?.map(|_| "answered"))
            }
        };
        Some((
            operation,
            outcome.map_or_else(|refusal| format!("refused: {refusal}"), str::to_owned),
        ))
    }

    fn panic_report(&self) -> Option<&str> {
        self.panic_report.get().map(String::as_str)
    }

    fn apply(
        &self,
        context: &raw::RawContext,
        request: &[u8],
        data: &mut raw::RawData<'_>,
    ) -> Vec<u8> {
        let caller = caller_of(context.client, Some(&context.owner));
        let context = Context { caller, time: Duration::from_micros(context.time.0) };
        let run = || match Request::<S>::decode(request) {
            Some(Request::Operation(operation)) => self.execute(&context, operation, data),
            // A client orders a query if the replicas' responses differ (RD-2).
            Some(Request::Query(query)) => self.answer(&context.caller, query, &data.snapshot()),
            None => Err(ServiceError::Malformed),
        };
        let occasion = || Self::occasion_of(&context.caller, request);
        self.reporting_panics(occasion, run).unwrap_or_else(encode_error)
    }

    fn query(&self, client: ClientId, request: &[u8], data: &raw::RawSnapshot<'_>) -> Vec<u8> {
        let caller = caller_of(client, data.owner_of(client).as_ref());
        let run = || match Request::<S>::decode(request) {
            Some(Request::Operation(_)) => Err(ServiceError::NotAQuery),
            Some(Request::Query(query)) => self.answer(&caller, query, data),
            None => Err(ServiceError::Malformed),
        };
        let occasion = || Self::occasion_of(&caller, request);
        self.reporting_panics(occasion, run).unwrap_or_else(encode_error)
    }

    fn touches(&self, client: ClientId, owner: &Owner, request: &[u8]) -> Vec<Touched> {
        let caller = caller_of(client, Some(owner));
        let run = || match Request::<S>::decode(request) {
            Some(Request::Operation(operation)) => self.service.operation_keys(&caller, &operation),
            Some(Request::Query(query)) => self.keys_of(&caller, &query),
            None => Vec::new(),
        };
        self.reporting_panics(|| Self::occasion_of(&caller, request), run)
    }

    fn timer_ended(&self, context: &raw::RawContext, timer: u64, data: &mut raw::RawData<'_>) {
        let all = vec![Touched::read(KeyRange::all()), Touched::written(KeyRange::all())];
        let mut data = Data::new(data, all);
        let expiry = Expiry { timer, time: Duration::from_micros(context.time.0) };
        let run = || self.service.timer_expired(&expiry, &mut data);
        self.reporting_panics(|| format!("when timer {timer} expired"), run);
        // After a failure, the changes are rolled back. There is no client to tell.
        let _ = data.finish(true);
    }

    fn refusal(&self, denial: Denial) -> Vec<u8> {
        encode_error(ServiceError::Denied(denial))
    }
}
