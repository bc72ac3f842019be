//! The errors of the API.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_admin::governance::QueryError;
use quorate_client::Error;
use quorate_kv::KvRefusal;
use quorate_state::Denial;
use serde::Serialize;
use std::fmt::Display;

/// A response `{"error": NAME, "message": TEXT}`. An error that commands also have keeps their
/// name.
#[derive(Debug, Serialize)]
pub struct ApiError {
    #[serde(skip)]
    status: StatusCode,
    #[serde(rename = "error")]
    name: &'static str,
    message: String,
}

impl ApiError {
    pub fn new(status: StatusCode, name: &'static str, message: impl Display) -> ApiError {
        ApiError { status, name, message: message.to_string() }
    }

    pub fn usage(message: impl Display) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "usage", message)
    }

    pub(super) fn unavailable(message: impl Display) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "no_quorum", message)
    }

    pub fn internal(message: impl Display) -> ApiError {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "local", message)
    }

    pub fn refused(message: impl Display) -> ApiError {
        ApiError::new(StatusCode::CONFLICT, "refused", message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}

impl From<Error> for ApiError {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(error: Error) -> ApiError {
        match error {
            Error::Refused(KvRefusal::Denied(denial @ Denial::Forbidden { .. })) => {
                let advice =
                    "Enter a prefix that it may read, or start the console with another client";
                ApiError::new(StatusCode::FORBIDDEN, "forbidden", format!("{denial}. {advice}"))
            }
            Error::Refused(KvRefusal::Denied(denial @ Denial::RateLimited { .. })) => {
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", denial)
            }
            Error::Refused(refusal @ KvRefusal::Compacted) => {
                ApiError::new(StatusCode::GONE, "compacted", refusal)
            }
            Error::Refused(_) | Error::InvalidRequest(_) => ApiError::refused(error),
            Error::NotAuthorised(_) => {
                ApiError::new(StatusCode::FORBIDDEN, "not_authorised", error)
            }
            Error::Unreadable => ApiError::new(StatusCode::BAD_GATEWAY, "not_verified", error),
            // The console only reads, so it does not matter whether a request was executed.
            Error::Unknown { .. }
            | Error::NotSent { .. }
            | Error::NoQuorum { .. }
            | Error::Closed
            | Error::ReadFailure(_) => ApiError::unavailable(error),
            _ => quorate_core::unknown_variant(),
        }
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> ApiError {
        match error {
            QueryError::Client(error) => error.into(),
            QueryError::Refused(refusal) => ApiError::refused(refusal),
        }
    }
}
