//! The `/v1/batch` route, which executes many operations in one request. The body has one JSON object per line, and the
//! response has one result per line, in the same order. A failed operation does not affect the others.

use std::{collections::HashMap, mem, pin::pin, rc::Rc, sync::Arc};

use axum::{
    body::Body,
    http::{Response, request::Parts},
};
use dynamo::{
    ident::{BUCKET_DEFAULT, KEY_BYTES_MAX},
    layout::Layout,
    operation::{Action, Address, Failure, Operation},
};
use futures_util::future::poll_immediate;
use serde::Deserialize;
use tokio::task::yield_now;

use super::{
    deadline::Deadline,
    execution::{self, Executed, Execution},
    keys::refuse_conditions,
    memory::{exact_bytes, responses_exhausted},
    parameters::{Parameters, bucket_of, user_session},
    problem::Problem,
    received::read_body,
    router::Connection,
    streaming::{Chunks, error_line, lines_response, produce},
};
use admin::{
    client::{Context, HTTP_TIMEOUT, ReceiptText},
    fields,
    kv::{as_json, stored_as_json},
};

/// Maximum number of operations per request.
const OPERATIONS_MAX: usize = 10_000;

/// Maximum body size, the same as for a batch over RPC. Twice the value size limit applies if that is higher.
const BODY_BYTES: usize = 4 << 20;

/// Maximum number of lines that are executed together (a round). Admission control lets every connection have this many
/// operations in flight.
const ROUND_LINES_MAX: usize = 1_024;

/// Maximum number of writes to one key per round. Each may need its own disk flush, and they share a timeout.
const KEY_WRITES_MAX: usize = 64;

/// Approximate size of a result, excluding its values.
const RESULT_BYTES: usize = 512;

/// Results are sent when they add up to this size.
const CHUNK_BYTES: usize = 64 << 10;

/// An operation as it is written on a line.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    op: Kind,
    bucket: Option<String>,
    group: Option<String>,
    group_base64: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    context: Option<String>,
    ttl: Option<String>,
    expires_at: Option<String>,
    #[serde(default)]
    as_sibling: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Delete,
}

/// Lines that are executed together.
#[derive(Default)]
struct Round {
    operations: Vec<Operation>,
    /// For each line: why it is invalid, or `None` if it is the next of the operations.
    errors: Vec<Option<Problem>>,
    gets: usize,
}

impl Round {
    /// Parses the next lines.
    fn take<'a>(execution: &Execution<'_>, lines: &mut impl Iterator<Item = &'a [u8]>, gets_max: usize) -> Self {
        let value_bytes_max = execution.connection.gateway.node.config().value_bytes_max as usize;
        let (mut round, mut writes, mut key_writes) = (Self::default(), HashMap::new(), 0);
        while round.errors.len() < ROUND_LINES_MAX
            && round.gets < gets_max
            && key_writes < KEY_WRITES_MAX
            && let Some(line) = lines.next()
        {
            match parse(execution, line, value_bytes_max) {
                Ok(operation) => {
                    round.gets += usize::from(matches!(operation.action, Action::Get { .. }));
                    if operation.action.is_write() {
                        key_writes =
                            *writes.entry(operation.address.store_key).and_modify(|count| *count += 1).or_insert(1);
                    }
                    round.operations.push(operation);
                    round.errors.push(None);
                }
                Err(problem) => round.errors.push(Some(problem)),
            }
        }
        round
    }
}

pub(super) async fn serve(connection: &Rc<Connection>, head: &Parts, body: Body) -> Result<Response<Body>, Problem> {
    let parameters = Parameters::of(&head.uri, &["level", "r", "w", "n", "timeout"])?.traced(&head.headers);
    if user_session(&head.headers)?.is_some() {
        return Err(Problem::invalid(
            "Quorate-Session: batches do not support sessions; nothing was done. Send individual requests",
        ));
    }
    refuse_conditions(&head.headers)?;
    let token = connection.authenticate(&head.headers)?;
    let bytes_max = BODY_BYTES.max(2 * connection.gateway.node.config().value_bytes_max as usize);
    let too_large = || {
        let limits = format!("a batch is limited to {bytes_max} bytes and {OPERATIONS_MAX} lines");
        Problem::new("too_large", format!("{limits}; nothing was done. Split it into several batches"))
    };
    let (body, upload) = read_body(&connection.gateway.memory, &head.headers, body, bytes_max, too_large).await?;
    if lines(&body).count() > OPERATIONS_MAX {
        return Err(too_large());
    }
    let deadline = match lines(&body).any(is_write) {
        true => Some(Deadline::of(connection, head, parameters.timeout).await?),
        false => None,
    };
    deadline.iter().try_for_each(|deadline| deadline.check(connection))?;
    let (connection, headers) = (Rc::clone(connection), head.headers.clone());
    Ok(lines_response(produce(move |chunks| async move {
        let execution = Execution {
            connection: &connection,
            headers: &headers,
            token: &token,
            parameters: &parameters,
            deadline: deadline.as_ref(),
        };
        let mut lines = lines(&body).peekable();
        while lines.peek().is_some() {
            execute_round(&execution, &mut lines, &chunks).await;
            // The worker has other connections to serve.
            yield_now().await;
        }
        drop(upload);
    })))
}

fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    body.split(|byte| *byte == b'\n').filter(|line| !line.iter().all(u8::is_ascii_whitespace))
}

fn is_write(line: &[u8]) -> bool {
    serde_json::from_slice::<Line>(line).is_ok_and(|line| line.op != Kind::Get)
}

/// Executes the next lines and sends their results. Memory is reserved before, as if each get found the longest value.
async fn execute_round<'a>(
    execution: &Execution<'_>,
    lines: &mut (impl Iterator<Item = &'a [u8]> + Clone),
    chunks: &Chunks,
) {
    let Connection { gateway, memory, .. } = execution.connection;
    let value_bytes_max = gateway.node.config().value_bytes_max as usize;
    // Siblings add up to more than the longest value.
    let get_bytes = gateway.memory.expected_read_bytes().unwrap_or(0).max(value_bytes_max);
    let gets_max = (gateway.memory.window_bytes() / get_bytes).max(1);
    let start = lines.clone();
    let mut round = Round::take(execution, lines, gets_max);
    let (gets, operation_count) = (round.gets, round.operations.len());
    let message_bytes: usize = round.errors.iter().flatten().map(|problem| problem.message().len()).sum();
    let base_bytes = round.errors.len() * RESULT_BYTES + 2 * message_bytes;
    let mut reserve = pin!(async {
        // Admitted first, so that reservations for values that may never come leave half of the budget to real responses.
        let admitted = if gets > 0 { Some(gateway.memory.admit_reads(gets * get_bytes).await?) } else { None };
        let reservation = memory.reserve(base_bytes + gets * get_bytes).await?;
        // Taken last, so that a slow reader holds none.
        let wait = execution.parameters.timeout.unwrap_or(HTTP_TIMEOUT);
        let share = gateway.slots.take_lines(operation_count, gateway.node.admission_halvings(), wait).await?;
        Ok::<_, Problem>((reservation, (admitted, share)))
    });
    let reserved = match poll_immediate(&mut reserve).await {
        Some(reserved) => reserved,
        // Parsed lines take many times their length, so they are not held while the round waits.
        None => {
            drop(round);
            let reserved = reserve.await;
            *lines = start;
            round = Round::take(execution, lines, gets_max);
            reserved
        }
    };
    let Round { operations, errors, .. } = round;
    let (results, reservation) = match reserved {
        Ok((mut reservation, _admitted)) => {
            let results = execute(execution, &operations).await;
            if gets > 0 {
                gateway.memory.note_read(results.iter().flatten().map(value_bytes).max().unwrap_or(0));
            }
            // In base64 a value is a third longer.
            reservation.shrink(base_bytes + 2 * results.iter().flatten().map(value_bytes).sum::<usize>());
            (results, Some(reservation))
        }
        Err(problem) => (operations.iter().map(|_| Err(problem.clone())).collect(), None),
    };
    let (reservation, layout) = (Arc::new(reservation), gateway.node.layout());
    let (count, mut results) = (errors.len(), operations.iter().zip(results));
    let mut chunk = String::new();
    for (index, error) in errors.into_iter().enumerate() {
        let (mut line, found_bytes) = match error {
            Some(problem) => (error_line(&problem), 0),
            None => match results.next().expect("each operation has a result") {
                (operation, Ok(executed)) => (result_line(operation, &executed, &layout), value_bytes(&executed)),
                (_, Err(problem)) => (error_line(&problem), 0),
            },
        };
        // Siblings and JSON escapes can make a line much longer than what was reserved for it.
        let mut excess = None;
        if found_bytes > 0 && line.len() > CHUNK_BYTES + 2 * found_bytes.min(value_bytes_max) {
            excess = gateway.memory.try_exceed(line.len());
            if excess.is_none() {
                line = error_line(&responses_exhausted());
            }
        }
        chunk.push_str(&line);
        drop(line);
        if chunk.len() >= CHUNK_BYTES || index + 1 == count {
            let bytes = exact_bytes(mem::take(&mut chunk));
            chunks.send(memory.attach(bytes, (Arc::clone(&reservation), excess))).await;
        }
    }
}

/// Once the batch is late, every operation fails.
async fn execute(execution: &Execution<'_>, operations: &[Operation]) -> Vec<Result<Executed, Problem>> {
    let work = pin!(execution.many(operations));
    let Some(deadline) = execution.deadline else { return work.await };
    let results = deadline.run(execution.connection, async { Ok(work.await) }).await;
    results.unwrap_or_else(|problem| operations.iter().map(|_| Err(problem.clone())).collect())
}

fn parse(execution: &Execution<'_>, line: &[u8], value_bytes_max: usize) -> Result<Operation, Problem> {
    let wrong = |error: &dyn std::fmt::Display| Problem::invalid(format!("{error}; nothing was done for this line"));
    let line: Line = serde_json::from_slice(line).map_err(|error| wrong(&error))?;
    let bucket = bucket_of(line.bucket.as_deref().unwrap_or(BUCKET_DEFAULT))?;
    let bytes = |field, text, base64| fields::bytes(field, text, base64).map_err(|error| wrong(&error));
    let key = bytes("key", line.key, line.key_base64)?.ok_or_else(|| wrong(&"key: missing"))?;
    let value = bytes("value", line.value, line.value_base64)?;
    let context = fields::context(line.context.as_deref()).map_err(|error| wrong(&error))?;
    let ttl_ms =
        fields::ttl_or_expiry(line.ttl.as_deref(), line.expires_at.as_deref()).map_err(|error| wrong(&error))?;
    let is_put = line.op == Kind::Put;
    if value.is_some() != is_put
        || !is_put && (ttl_ms > 0 || line.as_sibling)
        || line.op == Kind::Get && context.is_some()
    {
        return Err(wrong(
            &"a put requires a value, and only a put may have value, ttl, expires_at or as_sibling; a get may not \
              have a context",
        ));
    }
    if line.as_sibling && context.as_ref().is_some_and(|context| !context.is_empty()) {
        return Err(wrong(&"a put cannot have both a context and as_sibling"));
    }
    let value = value.unwrap_or_default();
    for (field, bytes, bytes_max) in [("key", key.len(), KEY_BYTES_MAX), ("value", value.len(), value_bytes_max)] {
        if bytes > bytes_max {
            let message = format!("{field}: {bytes} bytes, but at most {bytes_max} are allowed; nothing was done");
            return Err(Problem::new("too_large", message));
        }
    }
    let action = match line.op {
        Kind::Get => Action::Get { without_values: false },
        Kind::Put => execution::put(value, context.or(line.as_sibling.then_some(Context::EMPTY)).as_ref(), ttl_ms)?,
        Kind::Delete => execution::delete(context.as_ref())?,
    };
    let address = Address::named(&bucket, bytes("group", line.group, line.group_base64)?.as_deref(), key);
    address.check().map_err(Failure::from)?;
    Ok(execution.operation(address, action))
}

fn result_line(operation: &Operation, executed: &Executed, layout: &Layout) -> String {
    let result = match executed {
        Executed::Read(found) => as_json(operation.address.name(), found, &ReceiptText::new(found.receipt(), layout)),
        Executed::Written(stored) => {
            let done = if matches!(operation.action, Action::Delete { .. }) { "deleted" } else { "stored" };
            stored_as_json(done, stored, &ReceiptText::new(&stored.receipt, layout))
        }
    };
    format!("{result}\n")
}

fn value_bytes(executed: &Executed) -> usize {
    match executed {
        Executed::Read(found) => execution::value_bytes(found),
        Executed::Written(_) => 0,
    }
}
