//! The errors of the API.

use crate::{Exit, Failure};
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_client::{Denial, Error, KvRefusal, ReadFailure};
use serde_json::json;
use std::fmt::Display;

/// A response `{"error": NAME, "message": TEXT}`.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    name: &'static str,
    message: String,
}

impl ApiError {
    pub fn new(status: StatusCode, name: &'static str, message: impl Display) -> ApiError {
        ApiError { status, name, message: message.to_string() }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.name, "message": self.message }))).into_response()
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> ApiError {
        let status = match failure.exit {
            Exit::Refused => StatusCode::CONFLICT,
            Exit::Usage => StatusCode::BAD_REQUEST,
            Exit::NoQuorum | Exit::Temporary => StatusCode::SERVICE_UNAVAILABLE,
            Exit::NotVerified => StatusCode::BAD_GATEWAY,
            Exit::NotAuthorised => StatusCode::FORBIDDEN,
            Exit::Local => StatusCode::INTERNAL_SERVER_ERROR,
        };
        ApiError::new(status, failure.name, failure.message)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        match error {
            Error::Service(KvRefusal::Denied(denial @ Denial::Forbidden { .. })) => {
                let advice =
                    "Enter a prefix that it may read, or start the console with another client";
                ApiError::new(StatusCode::FORBIDDEN, "forbidden", format!("{denial}. {advice}"))
            }
            Error::Service(KvRefusal::Denied(denial @ Denial::RateLimited { .. })) => {
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", denial)
            }
            Error::Service(refusal @ KvRefusal::Compacted) => {
                ApiError::new(StatusCode::GONE, "compacted", refusal)
            }
            Error::ReadFailure(failure @ ReadFailure::NoProof) => {
                ApiError::new(StatusCode::CONFLICT, "no_proof", failure)
            }
            error => Failure::from(error).into(),
        }
    }
}
