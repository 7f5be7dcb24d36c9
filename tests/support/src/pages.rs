//! Finds each kind of page in an LMDB file and corrupts it in place, for corruption tests. It shares no code with the
//! store's own page reader.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

const PAGE_BYTES: usize = 4_096;

/// A page in use, with the name of its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Header,
    FreeList,
    /// LMDB's main database, which lists the named tables.
    Main,
    Branch(&'static str),
    Leaf(&'static str),
    Overflow(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// Flips a bit in the number of entries.
    Count,
    /// Sets the dirty flag, which makes LMDB write into the page.
    Dirty,
    /// Flips a bit in the offset of an entry.
    Offset,
    /// Flips a bit in the length of a key.
    Length,
    /// Flips a bit in a key.
    Key,
    /// Flips a bit in a page number, or at the end of a value.
    Pointer,
    /// Fills the last sector with noise.
    Noise,
    /// Zeroes the whole page.
    Zeros,
}

impl Kind {
    pub const OF_SHARD: [Self; 13] = [
        Self::Header,
        Self::FreeList,
        Self::Main,
        Self::Branch("blocks"),
        Self::Leaf("blocks"),
        Self::Overflow("blocks"),
        Self::Branch("records"),
        Self::Leaf("records"),
        Self::Overflow("records"),
        Self::Leaf("partitions"),
        Self::Leaf("changes"),
        Self::Leaf("trees"),
        Self::Leaf("stamps"),
    ];

    /// Whether a node refuses to start without this page.
    pub fn is_vital(self) -> bool {
        matches!(self, Self::Header | Self::Main | Self::Leaf("partitions" | "changes" | "stamps"))
    }

    /// True if the page's contents can be derived from other pages.
    pub fn is_redundant(self) -> bool {
        matches!(self, Self::FreeList | Self::Branch(_) | Self::Leaf("blocks" | "trees"))
    }
}

impl Harm {
    pub const ALL: [Self; 8] =
        [Self::Count, Self::Dirty, Self::Offset, Self::Length, Self::Key, Self::Pointer, Self::Noise, Self::Zeros];
}

/// Damages one page. The file may be open, but no commit may run.
pub fn damage(path: &Path, kind: Kind, harm: Harm) {
    let file = fs::read(path).expect("the file can be read");
    let start = find(&file, kind).unwrap_or_else(|| panic!("the file has no {kind:?}")) * PAGE_BYTES;
    let mut page = file[start..][..PAGE_BYTES].to_vec();
    // In a header, this is the root of the table of tables.
    let (mut slot, mut key_end, mut length, mut pointer) = (16, 136, 134, 128);
    if !matches!(kind, Kind::Header | Kind::Overflow(_)) {
        let nodes = nodes(&page, 0);
        let node = nodes[nodes.len() / 2];
        (slot, key_end, length) = (16 + nodes.len() / 2 * 2, value_of(&page, node), node + 6);
        pointer = match kind {
            Kind::Branch(_) => node,
            _ if is_large(&page, node) => key_end,
            _ => key_end + number(&page, node, 4) - 8,
        };
    }
    match harm {
        Harm::Count => {
            let lower = number(&page, 12, 2) as u16;
            page[12..14].copy_from_slice(&(lower & lower.wrapping_sub(1)).to_le_bytes());
        }
        Harm::Dirty => page[10] ^= 0x10,
        Harm::Offset => page[slot] ^= 0x04,
        Harm::Length => page[length] ^= 0x02,
        Harm::Key => page[key_end - 1] ^= 0x01,
        Harm::Pointer => page[pointer] ^= 0x01,
        Harm::Noise => {
            for (at, byte) in (1_u32..).zip(&mut page[PAGE_BYTES - 512..]) {
                *byte = ((at * at).wrapping_mul(2_654_435_761) >> 24) as u8;
            }
        }
        Harm::Zeros => page.fill(0),
    }
    let file = File::options().write(true).open(path).expect("the file can be opened");
    file.write_all_at(&page, start as u64).expect("the page can be written");
}

/// The number of a page of a kind.
fn find(file: &[u8], kind: Kind) -> Option<usize> {
    let header = if number(file, 144, 8) > number(file, PAGE_BYTES + 144, 8) { 0 } else { PAGE_BYTES };
    let main = number(file, header + 128, 8);
    let root = |table: &str| {
        let is_named = |node: &usize| file[node + 8..value_of(file, *node)].starts_with(table.as_bytes());
        nodes(file, main).into_iter().find(is_named).map(|node| number(file, value_of(file, node) + 40, 8))
    };
    match kind {
        Kind::Header => Some(header / PAGE_BYTES),
        Kind::FreeList => leaves(file, number(file, header + 80, 8)).pop(),
        Kind::Main => Some(main),
        Kind::Branch(table) => root(table).filter(|root| is_branch(file, *root)),
        Kind::Leaf(table) => leaves(file, root(table)?).pop(),
        Kind::Overflow(table) => {
            let mut nodes = leaves(file, root(table)?).into_iter().flat_map(|leaf| nodes(file, leaf));
            nodes.find(|node| is_large(file, *node)).map(|node| number(file, value_of(file, node), 8))
        }
    }
}

fn leaves(file: &[u8], page: usize) -> Vec<usize> {
    if !is_branch(file, page) {
        return vec![page];
    }
    nodes(file, page).into_iter().flat_map(|node| leaves(file, number(file, node, 6))).collect()
}

/// Where the nodes of a page begin.
fn nodes(file: &[u8], page: usize) -> Vec<usize> {
    let start = page * PAGE_BYTES;
    (16..number(file, start + 12, 2)).step_by(2).map(|slot| start + number(file, start + slot, 2)).collect()
}

fn value_of(file: &[u8], node: usize) -> usize {
    node + 8 + number(file, node + 6, 2)
}

fn is_branch(file: &[u8], page: usize) -> bool {
    number(file, page * PAGE_BYTES + 10, 2) == 1
}

fn is_large(file: &[u8], node: usize) -> bool {
    number(file, node + 4, 2) == 1
}

/// A little-endian number of the given width.
fn number(file: &[u8], at: usize, bytes: usize) -> usize {
    file[at..at + bytes].iter().rev().fold(0, |number, byte| (number << 8) | usize::from(*byte))
}
