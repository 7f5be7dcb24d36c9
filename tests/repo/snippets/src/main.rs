//! Runs one Rust code block of the documentation, given as `page:line`, against the nodes in `QUORATE_ENDPOINTS`. A
//! block that creates no client of its own can use the predefined client `db`.

use std::{env, error::Error, future::Future, pin::Pin, process::ExitCode, sync::LazyLock};

type Outcome = Result<(), Box<dyn Error>>;

type Running = Pin<Box<dyn Future<Output = Outcome>>>;

static ENDPOINTS: LazyLock<String> =
    LazyLock::new(|| env::var("QUORATE_ENDPOINTS").expect("QUORATE_ENDPOINTS names nodes"));

fn endpoints() -> &'static str {
    &ENDPOINTS
}

#[tokio::main]
async fn main() -> ExitCode {
    let name = env::args().nth(1).unwrap_or_default();
    let outcome = async {
        let db = quorate::Client::connect(endpoints()).await?;
        let running = block(&name, db.clone()).ok_or_else(|| format!("no page has a Rust block at {name}"))?;
        running.await?;
        db.close().await;
        Ok::<(), Box<dyn Error>>(())
    };
    match outcome.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

include!(concat!(env!("OUT_DIR"), "/blocks.rs"));
