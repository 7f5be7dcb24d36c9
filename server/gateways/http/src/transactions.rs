//! The `/v1/transactions` route, which commits a JSON list of actions on strong keys: all of them, or none.

use admin::transaction::{Actions, TEXT_BYTES_MAX};
use axum::{
    body::Body,
    http::{Response, StatusCode, request::Parts},
};

use super::{
    execution::{Execution, in_time},
    keys::{idempotency_key, refuse_conditions, with_status},
    parameters::{Parameters, user_session},
    problem::Problem,
    received::read_body,
    router::Connection,
};

pub(super) async fn commit(connection: &Connection, head: &Parts, body: Body) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let parameters = Parameters::of(uri, &["level", "timeout"])?.at_majority()?.traced(headers);
    if user_session(headers)?.is_some() {
        return Err(Problem::invalid(
            "Quorate-Session: transactions do not support sessions, because strong keys need none; nothing was done",
        ));
    }
    refuse_conditions(headers)?;
    let idempotency_key = idempotency_key(headers)?;
    let token = connection.authenticate(headers)?;
    let too_large = || {
        let message = format!("the JSON of a transaction is limited to {TEXT_BYTES_MAX} bytes; nothing was done");
        Problem::new("too_large", message)
    };
    let (body, _upload) = read_body(&connection.gateway.memory, headers, body, TEXT_BYTES_MAX, too_large).await?;
    let actions = Actions::parse(&body)?;
    drop(body);
    let work = async |execution: &Execution<'_>| execution.commit(&actions, idempotency_key).await;
    in_time(connection, head, &token, &parameters, work).await?;
    Ok(with_status(StatusCode::NO_CONTENT, Body::empty()))
}
