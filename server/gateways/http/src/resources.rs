//! Routes the requests for a single key to a handler, by URL path and method. The key is in a bucket, or in a group.

use axum::{
    body::Body,
    http::{HeaderValue, Method, Response, header, request::Parts},
};
use dynamo::crdt::Kind;

use super::{
    keys,
    parameters::{SESSION, Scope, user_session},
    problem::Problem,
    router::Connection,
    types,
};

/// The kind of resource that a URL path addresses. The path ends with the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Key,
    Typed(Kind),
    Touch,
    Expire,
    Increment,
}

impl Resource {
    pub(super) const ALL: [Self; 7] = [
        Self::Key,
        Self::Typed(Kind::Counter),
        Self::Typed(Kind::Set),
        Self::Typed(Kind::Map),
        Self::Touch,
        Self::Expire,
        Self::Increment,
    ];

    pub(super) fn of(path: &str) -> Option<Self> {
        let rest = Scope::of(path)?.rest;
        let resource = Self::ALL.into_iter().find(|resource| rest.starts_with(resource.collection()));
        // A bucket name that contains a slash gets the error for an invalid key path, not for an unknown route.
        resource.or_else(|| (rest.contains("/keys/") && !rest.starts_with("indexes/")).then_some(Self::Key))
    }

    /// Returns the route template, as it appears in `openapi.json` and in traces.
    pub(super) fn route(self, is_in_group: bool) -> String {
        let group = if is_in_group { "groups/{group}/" } else { "" };
        format!("/v1/buckets/{{bucket}}/{group}{}{{key}}", self.collection())
    }

    /// Returns the value of the `Allow` header.
    pub(super) fn methods(self) -> &'static str {
        match self {
            Self::Key => "GET, HEAD, PUT, DELETE",
            Self::Typed(_) => "GET, HEAD, POST, DELETE",
            Self::Touch | Self::Expire | Self::Increment => "POST",
        }
    }

    fn collection(self) -> &'static str {
        match self {
            Self::Key => "keys/",
            Self::Typed(Kind::Counter) => "counters/",
            Self::Typed(Kind::Set) => "sets/",
            Self::Typed(Kind::Map) => "maps/",
            Self::Touch => "touch/",
            Self::Expire => "expire/",
            Self::Increment => "increment/",
        }
    }

    pub(super) async fn serve(
        self,
        connection: &Connection,
        head: &Parts,
        body: Body,
    ) -> Result<Response<Body>, Problem> {
        let session = user_session(&head.headers)?;
        let user = session.as_ref();
        let answer = match (self, &head.method, Scope::routed(&head.uri)?.key_in(self.collection())) {
            (Self::Key, &Method::GET | &Method::HEAD, Ok(path)) => keys::get(connection, head, &path, user).await,
            // Boxed, like all that a usual read does not wait for: the state of a request is copied several times, with space for all of it.
            (Self::Key, &Method::PUT, Ok(path)) => Box::pin(keys::put(connection, (head, body), &path, user)).await,
            (Self::Key, &Method::DELETE, Ok(path)) => {
                Box::pin(keys::delete(connection, (head, body), &path, user)).await
            }
            (Self::Typed(kind), &Method::GET | &Method::HEAD, Ok(path)) => {
                Box::pin(types::get(connection, head, &path, kind, user)).await
            }
            (Self::Typed(kind), &Method::POST | &Method::DELETE, Ok(path)) => {
                Box::pin(types::update(connection, (head, body), &path, kind, user)).await
            }
            (Self::Touch, &Method::POST, Ok(path)) => Box::pin(keys::touch(connection, (head, body), &path)).await,
            (Self::Expire, &Method::POST, Ok(path)) => {
                Box::pin(keys::expire(connection, (head, body), &path, user)).await
            }
            (Self::Increment, &Method::POST, Ok(path)) => {
                Box::pin(keys::increment(connection, (head, body), &path, user)).await
            }
            (_, method, Err(problem)) if self.methods().split(", ").any(|allowed| method == allowed) => Err(problem),
            (_, method, _) => {
                let message = format!("{method}: this path supports only {}; nothing was done", self.methods());
                let allowed = HeaderValue::from_static(self.methods());
                Err(Problem::new("method_not_allowed", message).with_header(header::ALLOW, allowed))
            }
        };
        let Some(token) = session.and_then(|user| HeaderValue::try_from(user.token()).ok()) else { return answer };
        match answer {
            Ok(mut response) => {
                response.headers_mut().insert(SESSION, token);
                Ok(response)
            }
            Err(problem) => Err(problem.with_header(SESSION, token)),
        }
    }
}
