//! Compares logs and caches in turns, under the load that a store puts on them. The logs are below `/var/tmp`, or in the
//! folder that is named.

mod caches;
mod logs;

use std::{error::Error, time::Instant};

const ROUNDS: usize = 5;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A name, and what carries out the operation with a number.
type Contender = (&'static str, Box<dyn FnMut(u64) -> Outcome<()>>);

fn main() -> Outcome<()> {
    let disk = std::env::args().nth(1).unwrap_or_else(|| "/var/tmp".to_owned());
    for bytes in [500, 24_000] {
        let folder = tempfile::tempdir_in(&disk)?;
        compare(&format!("a durable append of {bytes} bytes"), 1_000, logs::all(folder.path(), bytes)?)?;
    }
    for (title, keys) in [("a hit", caches::RECORDS / 10), ("a miss and its insertion", u64::MAX)] {
        compare(title, 2 * caches::RECORDS, caches::all(keys))?;
    }
    Ok(())
}

/// Prints the median time of an operation, and of its ratio to that of the first contender. One more round warms up.
fn compare(title: &str, operations: u64, mut contenders: Vec<Contender>) -> Outcome<()> {
    let mut times = vec![Vec::new(); contenders.len()];
    for round in 0..=ROUNDS {
        for turn in 0..contenders.len() {
            let (at, first, began) = ((round + turn) % contenders.len(), round as u64 * operations, Instant::now());
            (first..first + operations).try_for_each(&mut contenders[at].1)?;
            if round > 0 {
                times[at].push(began.elapsed().as_secs_f64() * 1e6 / operations as f64);
            }
        }
    }
    println!("{title}");
    for ((name, _), own) in contenders.iter().zip(&times) {
        let ratio = median(own.iter().zip(&times[0]).map(|(own, first)| own / first).collect());
        println!("  {name:12} {:9.3} us {ratio:6.2}", median(own.clone()));
    }
    Ok(())
}

fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    numbers[numbers.len() / 2]
}
