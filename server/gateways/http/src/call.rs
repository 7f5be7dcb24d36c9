//! A request that the router serves through a cluster client, with the identity of its sender.

use std::{convert::Infallible, sync::Arc};

use admin::client::ClusterConnection;
use axum::{extract::FromRequestParts, http::request::Parts};

use super::{Gateway, parameters::Parameters, problem::Problem, sessions::Origin};

pub(super) struct Call {
    pub(super) gateway: Arc<Gateway>,
    pub(super) origin: Arc<Origin>,
    pub(super) head: Parts,
}

impl FromRequestParts<Arc<Gateway>> for Call {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, gateway: &Arc<Gateway>) -> Result<Self, Infallible> {
        let origin = head.extensions.remove().expect("the connection adds its origin to every request");
        Ok(Self { gateway: Arc::clone(gateway), origin, head: head.clone() })
    }
}

impl Call {
    /// The query parameters; `known` are those of the route.
    pub(super) fn parameters(&self, known: &[&str]) -> Result<Parameters, Problem> {
        Parameters::of(&self.head.uri, known)
    }

    pub(super) async fn session(&self) -> Result<Arc<ClusterConnection>, Problem> {
        self.gateway.session(&self.origin, &self.head.headers).await
    }
}
