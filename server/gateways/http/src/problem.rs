//! HTTP error responses: problem documents (RFC 9457) with the same fields that errors have in every client library.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Response, StatusCode, header},
    response::IntoResponse,
};
use serde_json::{Value, json};

use admin::{AdminError, ErrorKind, client::Error};
use dynamo::operation::Failure;

/// The `Retry-After` value for rejected requests: one second, because HTTP has no smaller unit.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");

/// Error messages are truncated to this length, because they quote requests and no memory budget counts them.
const MESSAGE_BYTES_MAX: usize = 1 << 10;

/// An error response.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    code: &'static str,
    message: String,
    is_retryable: bool,
    maybe_applied: bool,
    /// Overrides the HTTP status that the error code implies.
    status: Option<StatusCode>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// A JSON object with further fields of the document.
    fields: Option<Box<Value>>,
}

impl Problem {
    /// Creates a non-retryable error for a request that had no effect.
    pub(super) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            message: shortened(message.into()),
            is_retryable: false,
            maybe_applied: false,
            status: None,
            headers: Vec::new(),
            fields: None,
        }
    }

    /// Creates the error for an invalid request.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new("invalid_request", message)
    }

    /// Creates the error for a request that hit a limit, and had no effect.
    pub(super) fn overloaded(message: impl Into<String>) -> Self {
        Self::new("overloaded", message).retryable()
    }

    pub(super) fn of(error: &Error) -> Self {
        Self {
            is_retryable: error.retryable(),
            maybe_applied: error.maybe_applied(),
            ..Self::new(error.code(), error.message())
        }
    }

    /// Converts the error of an administrative operation.
    pub(super) fn of_admin(error: &AdminError) -> Self {
        let code = match (error.code, error.kind) {
            ("", ErrorKind::Invalid) => "invalid_request",
            ("", ErrorKind::Refused) => "conflict",
            ("", ErrorKind::Unavailable | ErrorKind::MaybeApplied) => "unavailable",
            ("", ErrorKind::Failed) => "internal",
            (code, _) => code,
        };
        Self {
            is_retryable: error.kind == ErrorKind::Unavailable,
            maybe_applied: error.kind == ErrorKind::MaybeApplied,
            // The command prints the code, too.
            ..Self::new(code, error.message.strip_prefix(&format!("{code}: ")).unwrap_or(&error.message))
        }
    }

    /// Marks the request as possibly applied.
    #[must_use]
    pub(super) fn unknown(self) -> Self {
        Self { maybe_applied: true, ..self }
    }

    /// Adapts the error to a read-only request, which can't have been applied, whatever the nodes reported.
    #[must_use]
    pub(super) fn of_read(self) -> Self {
        Self { is_retryable: self.is_retryable || self.maybe_applied, maybe_applied: false, ..self }
    }

    /// Marks the error as retryable.
    #[must_use]
    pub(super) fn retryable(self) -> Self {
        Self { is_retryable: true, ..self }
    }

    #[must_use]
    pub(super) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    #[must_use]
    pub(super) fn with_fields(self, object: Value) -> Self {
        Self { fields: Some(Box::new(object)), ..self }
    }

    #[must_use]
    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status: Some(status), ..self }
    }

    pub(super) fn code(&self) -> &'static str {
        self.code
    }

    pub(super) fn message(&self) -> &str {
        &self.message
    }

    pub(super) fn maybe_applied(&self) -> bool {
        self.maybe_applied
    }

    pub(super) fn status(&self) -> StatusCode {
        if let Some(status) = self.status {
            return status;
        }
        match self.code {
            "invalid_request" => StatusCode::BAD_REQUEST,
            "unauthenticated" => StatusCode::UNAUTHORIZED,
            "forbidden" => StatusCode::FORBIDDEN,
            "not_found" => StatusCode::NOT_FOUND,
            "method_not_allowed" => StatusCode::METHOD_NOT_ALLOWED,
            "request_timeout" => StatusCode::REQUEST_TIMEOUT,
            "conflict" | "siblings" | "too_many_siblings" => StatusCode::CONFLICT,
            "compacted" => StatusCode::GONE,
            "too_large" => StatusCode::PAYLOAD_TOO_LARGE,
            "unsupported_media_type" => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "misdirected" => StatusCode::MISDIRECTED_REQUEST,
            "internal" => StatusCode::INTERNAL_SERVER_ERROR,
            // A caller that repeats the request, as it may after a 503, could replace what others wrote meanwhile.
            _ if self.maybe_applied => StatusCode::GATEWAY_TIMEOUT,
            "overloaded" => StatusCode::TOO_MANY_REQUESTS,
            "unsupported" => StatusCode::NOT_IMPLEMENTED,
            "timeout" | "quorum_timeout" => StatusCode::GATEWAY_TIMEOUT,
            "storage_full" => StatusCode::INSUFFICIENT_STORAGE,
            // Nodes that are down, drained or disagree: another attempt may succeed.
            _ => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(super) fn as_json(&self) -> Value {
        let status = self.status();
        let mut document = json!({
            "type": format!("urn:quorate:error:{}", self.code),
            "title": status.canonical_reason().unwrap_or_default(),
            "status": status.as_u16(),
            "detail": self.message,
            "code": self.code,
            "retryable": self.is_retryable,
            "maybe_applied": self.maybe_applied,
        });
        for (name, value) in self.fields.iter().filter_map(|fields| fields.as_object()).flatten() {
            document[name] = value.clone();
        }
        document
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self::of(&error)
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Self::of(&Error::from_failure(failure))
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response<Body> {
        let (status, body) = (self.status(), self.as_json().to_string());
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        match status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE => {
                headers.insert(header::RETRY_AFTER, RETRY_AFTER);
            }
            _ => {}
        }
        headers.extend(self.headers);
        response
    }
}

/// Leaves out the middle of a long message, because its end states what was done.
fn shortened(message: String) -> String {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message;
    }
    let boundary = |at: usize| (at..).find(|at| message.is_char_boundary(*at)).unwrap_or(at);
    let (head, tail) = (boundary(MESSAGE_BYTES_MAX / 2), boundary(message.len() - MESSAGE_BYTES_MAX / 4));
    format!("{} ... {}", &message[..head], &message[tail..])
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_message_that_quotes_a_long_request_is_shortened() {
        let problem = super::Problem::invalid(format!("x{}; nothing was done", "é".repeat(1 << 20)));
        assert!(problem.message().len() <= super::MESSAGE_BYTES_MAX && problem.message().ends_with("nothing was done"));
    }
}
