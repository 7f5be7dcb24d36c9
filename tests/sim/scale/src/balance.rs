//! Reproduces Figure 8 of the Dynamo paper: how evenly its three partitioning strategies spread load over 30 nodes with
//! three replicas, as a function of the ring metadata that each node stores. Quorate's own layout is included for
//! comparison. Efficiency is the mean node load divided by the maximum. Load is measured in requests: keys are hashed
//! as in the server, and some are far more popular than others.

use bytes::Bytes;
use dynamo::{
    layout::{Layout, Member},
    operation::Address,
    planner::{Desired, plan},
    random::Random,
};

pub const HEAD: &str = "| placement | smallest ring | | | | largest ring |";

const NODES: usize = 30;
const COPIES: usize = 3;

/// The number of random placements to average.
const TRIALS: u64 = 20;

/// Partitions per token in strategy 2, for which the paper assumes many more partitions than tokens.
const PARTITIONS_PER_TOKEN: usize = 4;

/// Bytes of a token (its position and its node) and of a partition's entry (its node, for each copy).
const TOKEN_BYTES: usize = 10;
const SLOT_BYTES: usize = 2;

const KEYS: usize = 500_000;

/// The number of random choices of popular keys to average.
const DRAWS: u64 = 5;

/// Shape of the Pareto distribution of key popularity, equivalent to Zipf's law with exponent 2/3. The hottest key gets
/// about 0.5% of the requests, 2,000 times the average. A much hotter key would make its owners the busiest nodes under
/// any strategy; the paper assumes that there are enough popular keys (section 6.2).
const PARETO_SHAPE: f64 = 1.5;

#[derive(Clone, Debug)]
pub struct Line {
    pub name: String,
    /// Bytes of metadata and efficiency, from the smallest ring to the largest.
    pub points: Vec<(f64, f64)>,
}

#[derive(Clone, Debug)]
pub enum Requests {
    /// Uniform load: many keys with the same popularity.
    Even,
    /// Skewed load: the keys' ring positions in order, each with the cumulative popularity up to it.
    Skewed(Vec<(u64, f64)>),
}

impl Requests {
    /// Several random choices of popular keys.
    pub fn skewed() -> Vec<Self> {
        (0..DRAWS).map(Self::draw).collect()
    }

    pub fn even() -> Vec<Self> {
        vec![Self::Even]
    }

    fn draw(seed: u64) -> Self {
        let (bucket, mut dice) = (Bytes::from_static(b"default"), Random::new(seed));
        let mut keys: Vec<(u64, f64)> = (0..KEYS)
            .map(|key| {
                let address = Address::new(bucket.clone(), Bytes::from(format!("key-{key}")));
                let place = address.store_key.0.first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
                // The epsilon avoids 0, whose negative power is infinite.
                (place, (dice.unit() + f64::EPSILON / 2.0).powf(-1.0 / PARETO_SHAPE))
            })
            .collect();
        keys.sort_unstable_by_key(|(place, _)| *place);
        let mut sum = 0.0;
        for (_, popularity) in &mut keys {
            sum += *popularity;
            *popularity = sum;
        }
        Self::Skewed(keys)
    }

    /// The load after one position and up to another, around the end of the ring if necessary.
    fn between(&self, after: u64, last: u64) -> f64 {
        match self {
            Self::Even => last.wrapping_sub(after) as f64,
            Self::Skewed(keys) => {
                let up_to = |place: u64| {
                    let count = keys.partition_point(|(key, _)| *key <= place);
                    count.checked_sub(1).map_or(0.0, |at| keys[at].1)
                };
                let all = if after >= last { up_to(u64::MAX) } else { 0.0 };
                all + up_to(last) - up_to(after)
            }
        }
    }

    /// The load of one of `partitions` partitions of equal size.
    fn partition(&self, partition: usize, partitions: usize) -> f64 {
        self.between(last_place(partition + partitions - 1, partitions), last_place(partition, partitions))
    }
}

/// The last position of one of `partitions` partitions of equal size; they wrap around.
fn last_place(partition: usize, partitions: usize) -> u64 {
    let end = ((partition % partitions) as u128 + 1) << 64;
    (end / partitions as u128 - 1) as u64
}

fn efficiency(loads: &[f64]) -> f64 {
    let largest = loads.iter().copied().fold(0.0, f64::max);
    loads.iter().sum::<f64>() / loads.len() as f64 / largest
}

/// Random tokens on the ring, in order.
fn tokens(each: usize, dice: &mut Random) -> Vec<(u64, usize)> {
    let mut tokens: Vec<(u64, usize)> = (0..NODES * each).map(|number| (dice.next_u64(), number % NODES)).collect();
    tokens.sort_unstable();
    tokens
}

/// The owners that are found by walking the ring from a token on.
fn walk(tokens: &[(u64, usize)], from: usize) -> Vec<usize> {
    let mut found = Vec::with_capacity(COPIES);
    for (_, node) in tokens.iter().cycle().skip(from).take(tokens.len()) {
        if !found.contains(node) {
            found.push(*node);
            if found.len() == COPIES {
                break;
            }
        }
    }
    found
}

/// Strategy 1: a node owns the range before each of its random tokens.
fn random_ranges(each: usize, requests: &Requests, dice: &mut Random) -> f64 {
    let tokens = tokens(each, dice);
    let mut loads = vec![0.0; NODES];
    for (at, (place, _)) in tokens.iter().enumerate() {
        let before = tokens[(at + tokens.len() - 1) % tokens.len()].0;
        let share = requests.between(before, *place);
        walk(&tokens, at).into_iter().for_each(|node| loads[node] += share);
    }
    efficiency(&loads)
}

/// Strategy 2: random tokens, and partitions of equal size, each owned by the nodes whose tokens follow its end.
fn random_tokens(each: usize, requests: &Requests, dice: &mut Random) -> f64 {
    let tokens = tokens(each, dice);
    let partitions = NODES * each * PARTITIONS_PER_TOKEN;
    let mut loads = vec![0.0; NODES];
    for partition in 0..partitions {
        let end = last_place(partition, partitions);
        let from = tokens.partition_point(|(place, _)| *place < end);
        let load = requests.partition(partition, partitions);
        walk(&tokens, from % tokens.len()).into_iter().for_each(|node| loads[node] += load);
    }
    efficiency(&loads)
}

/// Strategy 3: partitions of equal size, as many tokens for each node, distributed at random.
fn dealt_partitions(each: usize, requests: &Requests, dice: &mut Random) -> f64 {
    let mut deal: Vec<usize> = (0..NODES * each).map(|number| number % NODES).collect();
    for last in (1..deal.len()).rev() {
        deal.swap(last, dice.next_u64() as usize % (last + 1));
    }
    let tokens: Vec<(u64, usize)> = deal.into_iter().enumerate().map(|(at, node)| (at as u64, node)).collect();
    let mut loads = vec![0.0; NODES];
    for at in 0..tokens.len() {
        let load = requests.partition(at, tokens.len());
        walk(&tokens, at).into_iter().for_each(|node| loads[node] += load);
    }
    efficiency(&loads)
}

/// The layout of this planner, counted from its slots.
fn planned(bits: u8, requests: &Requests) -> f64 {
    let member = |number: u16| Member { zone: format!("z{}", number % 3), ..Member::numbered(number) };
    let members = (0..NODES as u16).map(member).collect();
    let desired = Desired { replicas: COPIES as u8, partition_bits: Some(bits), ..Desired::of(members) };
    let layout: Layout = plan(None, &desired).expect("30 nodes keep every rule").layout;
    let mut loads = vec![0.0; NODES];
    for (partition, owners) in layout.slots.chunks(COPIES).enumerate() {
        let load = requests.partition(partition, 1 << bits);
        owners.iter().for_each(|owner| loads[usize::from(*owner)] += load);
    }
    efficiency(&loads)
}

/// The lines of the figure: the bytes that a node needs, and the efficiency, averaged over the draws of requests.
pub fn figure(draws: &[Requests]) -> Vec<Line> {
    let mean = |strategy: Strategy, each: usize| {
        let trials = draws.iter().cycle().zip(0..TRIALS);
        trials.map(|(requests, seed)| strategy(each, requests, &mut Random::new(seed))).sum::<f64>() / TRIALS as f64
    };
    let planned = |bits: u8| draws.iter().map(|requests| planned(bits, requests)).sum::<f64>() / draws.len() as f64;
    let line = |name: &str, points: Vec<(f64, f64)>| Line { name: name.to_owned(), points };
    let strategy = |name: &str, strategy: Strategy, bytes: fn(usize) -> usize| {
        let points = [3, 10, 30, 100, 300].map(|each| (bytes(each) as f64, mean(strategy, each)));
        line(name, points.to_vec())
    };
    let map_bytes = |bits: u8| ((COPIES * SLOT_BYTES) << bits) as f64;
    vec![
        strategy("strategy 1", random_ranges, |each| NODES * each * TOKEN_BYTES),
        strategy("strategy 2", random_tokens, |each| NODES * each * TOKEN_BYTES),
        strategy("strategy 3", dealt_partitions, |each| NODES * each * SLOT_BYTES),
        line("Quorate", [6, 8, 10, 12, 14].map(|bits| (map_bytes(bits), planned(bits))).to_vec()),
    ]
}

/// Efficiency of a strategy with the given number of tokens for each node.
type Strategy = fn(usize, &Requests, &mut Random) -> f64;

pub fn row(line: &Line) -> String {
    let points: Vec<String> = line.points.iter().map(|(bytes, part)| format!("{bytes:.0} B: {part:.3}")).collect();
    format!("| {} | {} |", line.name, points.join(" | "))
}
