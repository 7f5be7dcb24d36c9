//! A simulated disk for crash tests. As with a real page cache, reads see all writes, but only a flush makes them
//! durable. A power cut keeps an arbitrary subset of the unflushed sectors, and the sectors of a failed flush are never
//! retried. The power can fail in the middle of any operation.

use std::{
    cell::{RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    rc::Rc,
};

use dynamo::random::Random;
use journal::{Disk, DiskFile};
use rustix::io::Errno;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk(Rc<RefCell<State>>);

#[derive(Debug)]
pub(crate) struct SimulatedFile {
    disk: SimulatedDisk,
    /// Index of the file's contents. Like an inode number, it survives a rename.
    number: usize,
}

#[derive(Debug)]
struct State {
    random: Random,
    names: BTreeMap<String, usize>,
    contents: Vec<Content>,
    /// The disk has space for this many files.
    files_max: usize,
    /// The number of operations left. The power fails during the last one, and is off at 0.
    operations_left: Option<u64>,
    is_flush_failing: bool,
    traffic: Traffic,
}

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) read_bytes: usize,
    pub(crate) writes: usize,
}

#[derive(Debug)]
struct Content {
    shown: Vec<u8>,
    durable: Vec<u8>,
    /// The sectors that the next flush writes.
    unflushed: BTreeSet<usize>,
}

impl SimulatedDisk {
    pub(crate) fn new(seed: u64, files_max: usize) -> Self {
        Self(Rc::new(RefCell::new(State {
            random: Random::new(seed),
            names: BTreeMap::new(),
            contents: Vec::new(),
            files_max,
            operations_left: None,
            is_flush_failing: false,
            traffic: Traffic::default(),
        })))
    }

    /// Makes the power fail during the last of the next `operations` operations.
    pub(crate) fn fail_power_in(&self, operations: u64) {
        self.0.borrow_mut().operations_left = Some(operations);
    }

    /// The reads and writes since the last call.
    pub(crate) fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.0.borrow_mut().traffic)
    }

    pub(crate) fn is_out(&self) -> bool {
        self.0.borrow().operations_left == Some(0)
    }

    /// Lets the next flush fail, though the power stays.
    pub(crate) fn fail_next_flush(&self) {
        self.0.borrow_mut().is_flush_failing = true;
    }

    /// Cuts the power, and switches it on again.
    pub(crate) fn restart(&self) {
        let mut state = self.0.borrow_mut();
        let State { random, contents, operations_left, is_flush_failing, .. } = &mut *state;
        let kept_of_four = random.below(5);
        for content in contents {
            let kept = |_: &usize| random.below(4) < kept_of_four;
            let sectors: Vec<usize> = std::mem::take(&mut content.unflushed).into_iter().filter(kept).collect();
            content.persist(&sectors);
            content.shown.clone_from(&content.durable);
        }
        (*operations_left, *is_flush_failing) = (None, false);
    }

    /// Begins an operation. Returns whether the power fails during it.
    fn begin(&self) -> io::Result<(RefMut<'_, State>, bool)> {
        let mut state = self.0.borrow_mut();
        let is_last = match &mut state.operations_left {
            None => false,
            Some(0) => return Err(power_is_out()),
            Some(left) => {
                *left -= 1;
                *left == 0
            }
        };
        Ok((state, is_last))
    }
}

impl Content {
    fn persist(&mut self, sectors: &[usize]) {
        for sector in sectors {
            let bytes = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            self.durable[bytes.clone()].copy_from_slice(&self.shown[bytes]);
        }
    }
}

impl Disk for SimulatedDisk {
    type File = SimulatedFile;

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("simulated").join(name)
    }

    /// Only the journal changes the files of this disk.
    fn check(&self, _: &str, _: &SimulatedFile) -> io::Result<()> {
        Ok(())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let (state, _) = self.begin()?;
        Ok(state.names.keys().cloned().collect())
    }

    /// Unlike the real one it never forgets what it shows: the kernel only may.
    fn open(&self, name: &str) -> io::Result<SimulatedFile> {
        let (state, _) = self.begin()?;
        let number = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(SimulatedFile { disk: self.clone(), number })
    }

    fn create(&self, name: &str, head: &[u8], bytes: u64) -> io::Result<SimulatedFile> {
        let (mut state, is_last) = self.begin()?;
        if state.names.len() >= state.files_max {
            return Err(Errno::NOSPC.into());
        }
        let mut shown = vec![0; bytes as usize];
        shown[..head.len()].copy_from_slice(head);
        let number = state.contents.len();
        if !is_last || state.random.below(2) == 0 {
            state.contents.push(Content { durable: shown.clone(), shown, unflushed: BTreeSet::new() });
            state.names.insert(name.to_owned(), number);
        }
        if is_last { Err(power_is_out()) } else { Ok(SimulatedFile { disk: self.clone(), number }) }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (mut state, is_last) = self.begin()?;
        assert!(!state.names.contains_key(to), "{to} would be overwritten by {from}");
        if !is_last || state.random.below(2) == 0 {
            let number = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            state.names.insert(to.to_owned(), number);
        }
        if is_last { Err(power_is_out()) } else { Ok(()) }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let (mut state, is_last) = self.begin()?;
        if !is_last || state.random.below(2) == 0 {
            state.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
        }
        if is_last { Err(power_is_out()) } else { Ok(()) }
    }
}

impl DiskFile for SimulatedFile {
    fn bytes(&self) -> io::Result<u64> {
        let (state, _) = self.disk.begin()?;
        Ok(state.contents[self.number].shown.len() as u64)
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let (mut state, _) = self.disk.begin()?;
        state.traffic.read_bytes += into.len();
        let part = offset as usize..offset as usize + into.len();
        into.copy_from_slice(&state.contents[self.number].shown[part]);
        Ok(())
    }

    /// Also writes some sectors to the disk at once, as the kernel may at any time.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, is_last) = self.disk.begin()?;
        state.traffic.writes += 1;
        let State { random, contents, .. } = &mut *state;
        let (content, offset) = (&mut contents[self.number], offset as usize);
        content.shown[offset..offset + bytes.len()].copy_from_slice(bytes);
        content.unflushed.extend(offset / SECTOR_BYTES..(offset + bytes.len()).div_ceil(SECTOR_BYTES));
        let early: Vec<usize> = content.unflushed.iter().copied().filter(|_| random.below(8) == 0).collect();
        content.persist(&early);
        if is_last { Err(power_is_out()) } else { Ok(()) }
    }

    fn flush(&self) -> io::Result<()> {
        let (mut state, is_last) = self.disk.begin()?;
        if is_last {
            return Err(power_is_out());
        }
        let State { random, contents, is_flush_failing, .. } = &mut *state;
        let (content, is_failing) = (&mut contents[self.number], std::mem::take(is_flush_failing));
        let written = |_: &usize| !is_failing || random.below(2) == 0;
        let sectors: Vec<usize> = std::mem::take(&mut content.unflushed).into_iter().filter(written).collect();
        content.persist(&sectors);
        if is_failing { Err(Errno::IO.into()) } else { Ok(()) }
    }
}

fn power_is_out() -> io::Error {
    io::Error::other("the power is out")
}
