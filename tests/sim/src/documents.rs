//! The JSON values of runs with secondary indexes, and a model of those indexes. It shares no logic with the product:
//! each field has four possible values, which are listed in their order, so an entry's fields are one small number.

use std::{ops::Range, sync::LazyLock};

use bytes::Bytes;
use dynamo::index::{Definition, query::Query};

use crate::random::Random;

/// The indexes that a bucket may have.
pub const SHAPES: [Shape; 4] = [
    Shape { name: "status", fields: &[STATUS], is_grouped: false },
    Shape { name: "status-price", fields: &[STATUS, PRICE], is_grouped: false },
    Shape { name: "tags-price", fields: &[TAGS, PRICE], is_grouped: false },
    Shape { name: "price-tags", fields: &[PRICE, TAGS], is_grouped: true },
];

/// The most bytes that a document adds to its id.
pub const OVERHEAD_BYTES_MAX: u64 = 60;

const STATUS: usize = 0;
const PRICE: usize = 1;
const TAGS: usize = 2;

/// The path of each field, and its values in the order of an index. Their *ranks* count from 1.
const FIELDS: [(&str, [&str; 4]); 3] = [
    ("s", ["null", "true", r#""due""#, r#""paid""#]),
    ("o.p", ["-2", "0", "1.5", "10"]),
    ("t", [r#""x""#, r#""xy""#, r#""y""#, r#""z""#]),
];

/// The rank of an absent field.
const MISSING: usize = 0;
const RANKS: usize = 5;

const ID_PREFIX: &str = r#"{"id":""#;

/// How the product encodes each value of [`FIELDS`]. This only identifies the values in an entry.
static ENCODED: LazyLock<[[Bytes; 4]; 3]> = LazyLock::new(|| {
    let encode = |json: &str| {
        let mut query = Query::default();
        query.restrict(&[], Some(json), None).expect("it is a scalar");
        query.range.start
    };
    FIELDS.map(|(_, values)| values.map(encode))
});

/// An index, apart from its bucket.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    name: &'static str,
    fields: &'static [usize],
    pub is_grouped: bool,
}

/// The fields of an entry: their ranks, as the digits of a number. Tuples have the order of their entries.
pub type Tuple = usize;

/// A set of tuples, with one bit for each.
pub type Tuples = u64;

/// The ranks that each field has in one value.
#[derive(Clone, Debug)]
pub struct Document([Vec<usize>; 3]);

/// The conditions of a query, as ranks.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    equal: Vec<usize>,
    start: Option<usize>,
    end: Option<usize>,
}

impl Shape {
    pub fn definition(&self, bucket: &str) -> Definition {
        let fields = self.fields.iter().map(|field| FIELDS[*field].0.to_owned()).collect();
        Definition { bucket: bucket.to_owned(), name: self.name.to_owned(), fields, is_grouped: self.is_grouped }
    }

    /// The fields of one of the product's entries.
    pub fn tuple_of(&self, entry: &[u8]) -> Tuple {
        let parts = entry.split_inclusive(|byte| *byte == 0).skip(self.is_grouped.into());
        let rank = |(field, part): (&usize, &[u8])| ENCODED[*field].iter().position(|it| it == part).map(|at| at + 1);
        self.fields.iter().zip(parts).fold(0, |tuple, part| RANKS * tuple + rank(part).unwrap_or(MISSING))
    }

    /// The tuples that have a first field.
    fn tuples(&self) -> Range<Tuple> {
        let first = RANKS.pow(self.fields.len() as u32 - 1);
        first..RANKS * first
    }

    fn rank(&self, tuple: Tuple, at: usize) -> usize {
        tuple / RANKS.pow((self.fields.len() - 1 - at) as u32) % RANKS
    }
}

impl Document {
    pub fn draw(random: &mut Random) -> Self {
        let mut ranks = |count: u64| (0..count).map(|_| 1 + random.index(RANKS - 1)).collect::<Vec<_>>();
        let mut fields = [ranks(1), ranks(1), ranks(3)];
        fields[STATUS].truncate(random.chance(900).into());
        fields[PRICE].truncate(random.chance(750).into());
        fields[TAGS].truncate(random.index(4));
        Self(fields)
    }

    /// The JSON text. The `id` is the value that a run without indexes would write.
    pub fn encode(&self, id: &[u8]) -> Bytes {
        let values = |field: usize| self.0[field].iter().map(move |rank| FIELDS[field].1[rank - 1]);
        let mut members = vec![format!("{ID_PREFIX}{}\"", String::from_utf8_lossy(id))];
        members.extend(values(STATUS).map(|status| format!(r#""s":{status}"#)));
        members.extend(values(PRICE).map(|price| format!(r#""o":{{"p":{price}}}"#)));
        members.push(format!(r#""t":[{}]}}"#, values(TAGS).collect::<Vec<_>>().join(",")));
        members.join(",").into()
    }

    /// Its entries in an index.
    pub fn tuples(&self, shape: &Shape) -> Tuples {
        let has = |tuple: &Tuple| {
            shape.fields.iter().enumerate().all(|(at, field)| match shape.rank(*tuple, at) {
                MISSING => self.0[*field].is_empty(),
                rank => self.0[*field].contains(&rank),
            })
        };
        shape.tuples().filter(has).map(|tuple| 1 << tuple).sum()
    }
}

impl Conditions {
    pub fn draw(shape: &Shape, random: &mut Random) -> Self {
        let fixed = if random.chance(400) { random.index(shape.fields.len()) + 1 } else { 0 };
        let equal = (0..fixed).map(|_| 1 + random.index(RANKS - 1)).collect();
        let Some(&next) = shape.fields.get(fixed) else { return Self { equal, start: None, end: None } };
        let [start, end] = [(); 2].map(|()| random.chance(250).then(|| 1 + random.index(RANKS - 1)));
        Self { equal, start, end: end.filter(|end| start.is_none_or(|start| have_same_type(next, start, *end))) }
    }

    pub fn restrict(&self, shape: &Shape, query: &mut Query) {
        let json = |at: usize, rank: usize| FIELDS[shape.fields[at]].1[rank - 1];
        let equal: Vec<_> = self.equal.iter().enumerate().map(|(at, rank)| json(at, *rank).to_owned()).collect();
        let [start, end] = [self.start, self.end].map(|bound| bound.map(|rank| json(equal.len(), rank)));
        query.restrict(&equal, start, end).expect("the bounds are scalars of one type");
    }

    /// The entries that meet them.
    pub fn tuples(&self, shape: &Shape) -> Tuples {
        let next = self.equal.len();
        let is_within = |tuple: Tuple| {
            self.start.or(self.end).is_none_or(|bound| {
                let rank = shape.rank(tuple, next);
                (self.start.unwrap_or(1)..self.end.unwrap_or(RANKS)).contains(&rank)
                    && have_same_type(shape.fields[next], rank, bound)
            })
        };
        let is_equal = |tuple: Tuple| self.equal.iter().enumerate().all(|(at, rank)| shape.rank(tuple, at) == *rank);
        shape.tuples().filter(|tuple| is_equal(*tuple) && is_within(*tuple)).map(|tuple| 1 << tuple).sum()
    }
}

/// The id of a document, or all of another value.
pub fn id_of(value: &[u8]) -> &[u8] {
    let rest = value.strip_prefix(ID_PREFIX.as_bytes());
    rest.and_then(|rest| rest.split(|byte| *byte == b'"').next()).unwrap_or(value)
}

/// Only a status has several types, and their JSON texts begin differently.
fn have_same_type(field: usize, one: usize, other: usize) -> bool {
    let initial = |rank: usize| FIELDS[field].1[rank - 1].as_bytes()[0];
    field != STATUS || initial(one) == initial(other)
}
