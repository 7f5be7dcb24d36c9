//! `quorate-load [ATTEMPTS]`: the Rust load generator. It receives calls in the JSON protocol of
//! [`quorate_proof::programs`], and executes them with the Rust client.

use futures_util::TryStreamExt;
use quorate::{Builder, Client, Context, Error, Found, Level, Stored};
use serde_json::{Value, json};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut builder = Builder::from_env();
    if let Some(attempts) = std::env::args().nth(1) {
        builder = builder.attempts(attempts.parse()?);
    }
    let client = builder.connect().await?;
    // This blocks only the main thread. The calls run on the worker.
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let client = client.clone();
        tokio::spawn(async move {
            let call = &request["call"];
            let reply = match invoke(&client, text(&call[0]), &call[1], &call[2]).await {
                Ok(result) => json!({ "id": request["id"], "result": result }),
                Err(error) => json!({ "id": request["id"], "error": error.to_string() }),
            };
            println!("{reply}");
        });
    }
    client.close().await;
    Ok(())
}

async fn invoke(client: &Client, method: &str, arguments: &Value, options: &Value) -> Result<Value, Error> {
    let bucket = client.bucket("default");
    let bucket = match options["level"].as_str() {
        None => bucket,
        Some("one") => bucket.level(Level::One),
        Some("quorum") => bucket.level(Level::Quorum),
        Some("all") => bucket.level(Level::All),
        Some(other) => panic!("unknown level {other}"),
    };
    let key = || text(&arguments[0]);
    let batch = || arguments[0].as_array().expect("a list").iter();
    match method {
        "exists" => Ok(bucket.exists(key()).await?.into()),
        "get" => found(bucket.get(key()).await),
        "lookup" => found(Ok(bucket.get(key()).lookup().await?.found())),
        "put" => {
            let mut put = bucket.put(key(), text(&arguments[1]));
            if let Some(context) = options["context"].as_str() {
                put = put.context(context.parse::<Context>()?);
            }
            stored(put.await)
        }
        "update" => stored(bucket.update(key(), |values| values.concat()).await),
        "delete" => stored(bucket.delete(key()).await),
        "get_many" => bucket.get_many(batch().map(text)).return_errors().await.into_iter().map(found).collect(),
        "put_many" => {
            let entries = batch().map(|entry| (text(&entry[0]), text(&entry[1])));
            bucket.put_many(entries).return_errors().await.into_iter().map(stored).collect()
        }
        "delete_many" => bucket.delete_many(batch().map(text)).return_errors().await.into_iter().map(stored).collect(),
        "scan" => Ok(bucket.scan().try_collect::<Vec<_>>().await?.len().into()),
        "stats" => Ok(json!({ "retries": client.stats().await?.retries })),
        "gc" => Ok(Value::Null),
        other => panic!("unknown method {other}"),
    }
}

fn found(result: Result<Option<Found>, Error>) -> Result<Value, Error> {
    let Some(found) = result? else { return Ok(Value::Null) };
    let value = String::from_utf8_lossy(found.value()?);
    Ok(json!({ "value": value, "siblings": found.siblings().len(), "context": found.context().to_string() }))
}

fn stored(result: Result<Stored, Error>) -> Result<Value, Error> {
    Ok(json!({ "siblings": result?.siblings }))
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
