//! Runs the jobs of `bench/features` with the Rust client or the `redis` crate, as its argument says. `stores.py` has
//! the protocol.

mod methods;

use std::{collections::HashMap, error::Error, fmt::Debug, io, time::Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::methods::Methods;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// It is formatted only after the clock has stopped.
type Reply = Box<dyn Debug>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Job {
    url: String,
    operation: String,
    handle: String,
    bucket: String,
    name: String,
    prefix: String,
    value: String,
    changed: String,
    token: String,
    number: i64,
    in_flight: usize,
    keys: Vec<String>,
    items: Vec<String>,
    pipelines: Vec<Vec<Vec<String>>>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Order {
    lines: Vec<Line>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Line {
    sku: String,
    count: u64,
    price: u64,
}

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let is_redis = std::env::args().nth(1).is_some_and(|kind| kind == "redis");
    let (mut clients, mut connections) = (HashMap::new(), HashMap::new());
    while let Some(line) = read_line()? {
        let job: Job = serde_json::from_str(&line)?;
        let order = (job.handle == "json").then(|| serde_json::from_str(&job.value)).transpose()?;
        if is_redis {
            if !connections.contains_key(&job.url) {
                connections.insert(job.url.clone(), redis::Client::open(&*job.url)?.get_connection()?);
            }
            let connection = connections.get_mut(&job.url).ok_or("not connected")?;
            time(|| with_redis(connection, &job, order.as_ref()))?;
        } else {
            if !clients.contains_key(&job.url) {
                clients.insert(job.url.clone(), runtime.block_on(quorate::Client::connect(&job.url))?);
            }
            let methods = Methods::new(&clients[&job.url], &job, order);
            let calls = stream::iter(&job.keys).map(|key| methods.call(key)).buffer_unordered(job.in_flight);
            time(|| runtime.block_on(calls.try_collect()))?;
        }
    }
    Ok(())
}

fn time(run: impl FnOnce() -> Outcome<Vec<Reply>>) -> Outcome<()> {
    println!("null");
    read_line()?;
    let began = Instant::now();
    let replies = run()?;
    println!("{}", began.elapsed().as_secs_f64());
    read_line()?;
    println!("{}", json!({ "replies": Vec::from_iter(replies.iter().map(|reply| format!("{reply:?}"))) }));
    Ok(())
}

fn read_line() -> io::Result<Option<String>> {
    io::stdin().lines().next().transpose()
}

fn with_redis(connection: &mut redis::Connection, job: &Job, order: Option<&Order>) -> Outcome<Vec<Reply>> {
    let mut replies: Vec<Reply> = Vec::new();
    for commands in &job.pipelines {
        let mut pipeline = redis::pipe();
        for words in commands {
            match (order, words[0].as_str()) {
                (Some(order), "SET") => pipeline.set(&words[1], serde_json::to_vec(order)?),
                (_, name) => pipeline.cmd(name).arg(&words[1..]),
            };
        }
        for reply in pipeline.query::<Vec<redis::Value>>(connection)? {
            replies.push(match (order, reply) {
                (Some(_), redis::Value::BulkString(json)) => Box::new(serde_json::from_slice::<Order>(&json)?),
                (_, reply) => Box::new(reply),
            });
        }
    }
    Ok(replies)
}
