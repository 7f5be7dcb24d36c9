//! The in-memory compression state of a data file: the buckets to compress, samples for training dictionaries, and a
//! cache of decoded dictionaries. None of it is needed to read the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    num::NonZeroU32,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard, RwLock};
use xxhash_rust::xxh3::xxh3_64;
use zstd::zstd_safe::DDict;

use crate::format::compressed::eligible;

/// Dictionary size: four pages, less the headers. Twice as much shrinks JSON values by only 2% more.
const DICTIONARY_BYTES: usize = (16 << 10) - 64;

/// Minimum sample size for training. For a bucket with less data, a dictionary would take more space than it saves.
const SAMPLE_BYTES_MIN: usize = if cfg!(test) { 8 << 10 } else { 128 << 10 };

/// Maximum sample size. Training on this much takes tens of milliseconds, and more does not improve the dictionary.
const SAMPLE_BYTES_MAX: usize = 256 << 10;

/// Maximum bytes sampled per value, because a dictionary helps only with the beginning of a long value.
const SAMPLED_VALUE_BYTES_MAX: usize = 4 << 10;

/// Maximum total size of a file's samples: enough for 16 buckets at a time.
const SAMPLES_BYTES_MAX: usize = 2 << 20;

/// Samples older than this are evicted first, so that idle buckets do not keep others from being sampled.
const SAMPLE_STALE_AFTER: Duration = Duration::from_secs(600);

/// After training a dictionary, checkpoints skip training for this multiple of the time that it took.
const TRAINING_PAUSE_FACTOR: u32 = 9;

/// Maximum number of cached dictionaries (about 22 MiB). Decoding an evicted one again takes a few microseconds.
const CACHED_DICTIONARIES_MAX: usize = 512;

type Buckets = Arc<BTreeSet<String>>;
type Dictionary = Arc<DDict<'static>>;

#[derive(Debug, Default)]
pub(crate) struct CompressionState {
    /// The buckets to compress. Shared with the compacted copies that replace the file.
    selection: OnceLock<Arc<Mutex<Selection>>>,
    /// The buckets that have had compressed records in the file.
    pub(super) stored: Mutex<Buckets>,
    /// The buckets that a compacted copy keeps compressed even if they are not selected.
    pub(super) kept: OnceLock<Buckets>,
    /// The buckets whose dictionary the next transaction copies, because a scrub found it damaged.
    pub(crate) damaged: Mutex<BTreeSet<String>>,
    pub(super) trainer: Mutex<Trainer>,
}

/// The buckets whose records are compressed when they are written.
#[derive(Debug)]
pub(crate) struct Selection {
    /// Whether the format of the directory allows compression.
    pub(crate) is_allowed: bool,
    pub(crate) requested: Option<Buckets>,
    /// The buckets that were compressed when the file was opened. They apply until `requested` is set.
    initial: Buckets,
}

#[derive(Debug, Default)]
pub(super) struct Trainer {
    samples: BTreeMap<String, Sample>,
    sampled_bytes: usize,
    /// The buckets for which zstd found no dictionary.
    failed: BTreeSet<String>,
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Sample {
    values: Vec<u8>,
    lengths: Vec<usize>,
    began: Instant,
}

/// The dictionaries that the readers of one commit have decoded, by id and hash of the bucket; `None` if one is lost.
#[derive(Default)]
pub(super) struct DictionaryCache(RwLock<BTreeMap<(NonZeroU32, u64), Option<Dictionary>>>);

impl CompressionState {
    pub(crate) fn selection(&self) -> MutexGuard<'_, Selection> {
        self.shared_selection().lock()
    }

    pub(super) fn selected(&self) -> Buckets {
        let selection = self.selection();
        Arc::clone(selection.requested.as_ref().filter(|_| selection.is_allowed).unwrap_or(&selection.initial))
    }

    /// Makes a new file compress the same buckets as `original`, from now on.
    pub(super) fn follow(&self, original: &Self) {
        self.selection.get_or_init(|| Arc::clone(original.shared_selection()));
    }

    /// Keeps a copy from decompressing any bucket of `original`.
    pub(crate) fn keep_compressed(&self, original: &Self) {
        self.kept.get_or_init(|| Arc::clone(&original.stored.lock()));
    }

    fn shared_selection(&self) -> &Arc<Mutex<Selection>> {
        let initial = || Selection { is_allowed: false, requested: None, initial: Arc::clone(&self.stored.lock()) };
        self.selection.get_or_init(|| Arc::new(Mutex::new(initial())))
    }
}

impl Trainer {
    /// Samples records of a bucket, and returns a new dictionary once there are enough. With `is_paced`, training takes
    /// at most a tenth of the time.
    pub(super) fn train<'r>(
        &mut self,
        bucket: &str,
        records: impl Iterator<Item = &'r [u8]>,
        is_paced: bool,
    ) -> Option<Vec<u8>> {
        if self.failed.contains(bucket) {
            return None;
        }
        let (began, mut buffer) = (Instant::now(), Vec::new());
        let mut sample = self.take(bucket).unwrap_or(Sample { values: Vec::new(), lengths: Vec::new(), began });
        for record in records {
            if sample.values.len() + SAMPLED_VALUE_BYTES_MAX <= SAMPLE_BYTES_MAX
                && let Some(split) = eligible(record, &mut buffer)
            {
                let length = split.values.len().min(SAMPLED_VALUE_BYTES_MAX);
                sample.values.extend_from_slice(&split.values[..length]);
                sample.lengths.push(length);
            }
        }
        if sample.values.len() < SAMPLE_BYTES_MIN || is_paced && self.paused_until.is_some_and(|until| began < until) {
            self.keep(bucket, sample);
            return None;
        }
        let trained = zstd::dict::from_continuous(&sample.values, &sample.lengths, DICTIONARY_BYTES);
        self.paused_until = Some(Instant::now() + began.elapsed() * TRAINING_PAUSE_FACTOR);
        let Ok(mut dictionary) = trained else {
            self.failed.insert(bucket.to_owned());
            return None;
        };
        // The id that zstd assigns ignores the entropy tables, so a lost dictionary could share it with its successor.
        let id = (xxh3_64(&dictionary) as u32).max(1);
        dictionary[4..8].copy_from_slice(&id.to_le_bytes());
        Some(dictionary)
    }

    fn take(&mut self, bucket: &str) -> Option<Sample> {
        self.samples.remove(bucket).inspect(|sample| self.sampled_bytes -= sample.values.len())
    }

    /// Beyond the memory limit it drops the smallest samples, so that some are completed however many buckets compete.
    fn keep(&mut self, bucket: &str, sample: Sample) {
        self.sampled_bytes += sample.values.len();
        self.samples.insert(bucket.to_owned(), sample);
        if self.sampled_bytes > SAMPLES_BYTES_MAX {
            let mut samples: Vec<_> = std::mem::take(&mut self.samples).into_iter().collect();
            samples
                .sort_by_cached_key(|(_, sample)| (sample.began.elapsed() < SAMPLE_STALE_AFTER, sample.values.len()));
            for (bucket, sample) in samples {
                // With some slack, so that this is rare.
                if self.sampled_bytes > SAMPLES_BYTES_MAX - SAMPLE_BYTES_MAX {
                    self.sampled_bytes -= sample.values.len();
                } else {
                    self.samples.insert(bucket, sample);
                }
            }
        }
    }
}

impl DictionaryCache {
    pub(super) fn get(
        &self,
        bucket: &str,
        id: NonZeroU32,
        caches_loss: bool,
        load: impl FnOnce() -> Option<DDict<'static>>,
    ) -> Option<Dictionary> {
        let key = (id, xxh3_64(bucket.as_bytes()));
        let known = self.0.read().get(&key).cloned();
        if let Some(dictionary) = known.filter(|dictionary| dictionary.is_some() || caches_loss) {
            return dictionary;
        }
        let dictionary = load().map(Arc::new);
        if dictionary.is_some() || caches_loss {
            let mut cached = self.0.write();
            // Not the oldest, which a reader that cycles through the buckets needs next.
            if cached.len() >= CACHED_DICTIONARIES_MAX {
                cached.pop_last();
            }
            cached.insert(key, dictionary.clone());
        }
        dictionary
    }

    pub(super) fn clear(&self) {
        self.0.write().clear();
    }
}

impl fmt::Debug for DictionaryCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("DictionaryCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::{CACHED_DICTIONARIES_MAX, DDict, DictionaryCache, NonZeroU32, SAMPLES_BYTES_MAX, Trainer};
    use crate::lmdb::compression::tests::{json, record_with};

    #[test]
    fn sound_and_lost_dictionaries_are_loaded_again_only_beyond_the_limit() {
        let (cache, count, mut loads) = (DictionaryCache::default(), CACHED_DICTIONARIES_MAX as u32 + 10, 0);
        for id in (1..=count).chain(1..=count) {
            let found = cache.get("b", NonZeroU32::new(id).unwrap(), true, || {
                loads += 1;
                (id > 100).then(|| DDict::create(b"some content"))
            });
            assert_eq!(found.is_some(), id > 100);
        }
        assert_eq!(loads, count + 11);
    }

    #[test]
    fn thousands_of_buckets_are_sampled_within_the_memory_limit_and_still_get_dictionaries() {
        let mut trainer = Trainer::default();
        let trained = (0..10).find_map(|round| {
            let record = record_with(round, &[json(round)]);
            assert!(trainer.samples.values().map(|sample| sample.values.len()).sum::<usize>() <= SAMPLES_BYTES_MAX);
            (0..5_000).find_map(|bucket| trainer.train(&bucket.to_string(), [&record[..]].into_iter(), true))
        });
        assert!(trained.is_some());
    }
}
