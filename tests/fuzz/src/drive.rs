//! A simple mutation fuzzer that needs no external tools. For a given time, it mutates inputs in ways that often break
//! parsers, and runs a fuzz target on them. Unlike libFuzzer it has no coverage feedback, so it finds less in the same
//! time, but it runs on every machine.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use dynamo::random::Random;

use crate::Target;

const CHANGES_MAX: u64 = 6;

/// The maximum input size. Longer inputs find nothing new, and take more time.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// Numbers that often break parsers.
const NUMBERS: [u64; 10] = [0, 1, 0x7f, 0x80, 0xff, 0x7fff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// An input that made a fuzz target panic.
#[derive(Clone, Debug)]
pub struct Finding {
    pub input: Vec<u8>,
    /// How many inputs were tried before.
    pub tried: u64,
}

/// Fuzzes a target for `duration`. Returns the number of inputs tried, or the input that made it panic.
pub fn drive(target: &Target, seed: u64, duration: Duration) -> Result<u64, Finding> {
    let seeds: Vec<Vec<u8>> = (target.seeds)().into_iter().map(|(_, input)| input).collect();
    let (mut numbers, started, mut tried) = (Random::new(seed), Instant::now(), 0);
    let mut next = seeds.clone().into_iter();
    while started.elapsed() < duration || tried < seeds.len() as u64 {
        let input = next.next().unwrap_or_else(|| changed(&seeds, &mut numbers));
        if catch_unwind(AssertUnwindSafe(|| (target.body)(&input))).is_err() {
            return Err(Finding { input, tried });
        }
        tried += 1;
    }
    Ok(tried)
}

fn changed(seeds: &[Vec<u8>], numbers: &mut Random) -> Vec<u8> {
    let mut input = match numbers.below(16) {
        0 => {
            let length = numbers.below(200) as usize;
            numbers.bytes(length)
        }
        _ => numbers.choose(seeds).clone(),
    };
    for _ in 0..=numbers.below(CHANGES_MAX) {
        change(&mut input, seeds, numbers);
    }
    input.truncate(INPUT_BYTES_MAX);
    input
}

fn change(input: &mut Vec<u8>, seeds: &[Vec<u8>], numbers: &mut Random) {
    let at = numbers.below(input.len() as u64 + 1) as usize;
    let end = at + numbers.below((input.len() - at) as u64 + 1) as usize;
    match numbers.below(9) {
        0 if at < input.len() => input[at] ^= 1 << numbers.below(8),
        1 if at < input.len() => input[at] = numbers.next_u64() as u8,
        2 => {
            // A length, a count or an offset may be anywhere.
            let number = numbers.choose(&NUMBERS).wrapping_add(numbers.below(3));
            let width = 1 << numbers.below(4);
            input
                .iter_mut()
                .skip(at)
                .zip(number.to_le_bytes().into_iter().take(width))
                .for_each(|(to, from)| *to = from);
        }
        3 => drop(input.drain(at..end.min(at + 64))),
        4 => input.truncate(at),
        5 => drop(input.splice(at..at, std::iter::repeat_n(numbers.next_u64() as u8, numbers.below(32) as usize))),
        6 => {
            let piece = input[at..end].to_vec();
            drop(input.splice(at..at, piece));
        }
        7 => {
            let other = numbers.choose(seeds);
            let from = numbers.below(other.len() as u64 + 1) as usize;
            drop(input.splice(at..end, other[from..].iter().copied()));
        }
        _ => input[at..end].fill(0),
    }
}
