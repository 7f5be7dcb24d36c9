//! `quorate-load`: the load program in Rust for rows of the table of figures. It does not measure speed; `bench` does.

use std::process::ExitCode;

use clap::Parser;
use quorate_proof::load::{Arguments, run};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    match runtime.block_on(run(&arguments)) {
        Ok(answer) => {
            println!("{answer}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("quorate-load: {error}");
            ExitCode::FAILURE
        }
    }
}
