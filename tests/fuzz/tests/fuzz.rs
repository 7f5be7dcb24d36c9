//! Runs every fuzz target briefly with the built-in fuzzer, which needs no external tools.

use std::{thread, time::Duration};

use quorate_fuzz::{TARGETS, drive::drive};

/// Each target must try more inputs than this. On a busy machine, it gets extra time to do so.
const INPUTS_MIN: u64 = 20;

/// The time for each target at scale 1.
const MOMENT: Duration = Duration::from_millis(1_500);

#[test]
fn no_body_panics_whatever_it_is_given() {
    let times: f64 = std::env::var("QUORATE_PROOF").ok().and_then(|times| times.parse().ok()).unwrap_or(1.0);
    thread::scope(|scope| {
        for target in TARGETS {
            scope.spawn(move || {
                let mut inputs = 0;
                for seed in 1.. {
                    match drive(target, seed, MOMENT.mul_f64(times)) {
                        Ok(tried) => inputs += tried,
                        Err(finding) => {
                            panic!("{}: input {} of bytes {:02x?}", target.name, finding.tried, finding.input)
                        }
                    }
                    if inputs > INPUTS_MIN {
                        break;
                    }
                }
                println!("{}: {inputs} inputs", target.name);
            });
        }
    });
}
