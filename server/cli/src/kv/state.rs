//! The state file of an interrupted bulk command, which `--resume` reads. It is replaced atomically, and records
//! the options of the first run, because other options would leave a mixture of two results.

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use dynamo::ident::Id;
use import::Position;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    arguments::Replicas,
    client::ClusterConnection,
    encoding::in_shell,
    exit::CommandError,
    output_file::{self, PRIVATE},
};

/// Number of bytes before the resume position that are compared with the earlier run's, to detect changed input.
const FINGERPRINT_BYTES: u64 = 64 << 10;

/// A longer file is not a state file.
const STATE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct StateFile {
    pub(super) path: PathBuf,
    /// The options of this run that affect its result, as on a command line.
    options: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Saved<S> {
    /// Releases up to 0.4.0 did not save them.
    options: Option<Vec<String>>,
    #[serde(flatten)]
    state: S,
}

impl StateFile {
    pub(super) fn new(path: PathBuf, options: impl IntoIterator<Item = Option<String>>) -> Self {
        Self { path, options: options.into_iter().flatten().collect() }
    }

    /// Whether the state file can be written. Input data is often in read-only folders.
    pub(super) fn is_writable(&self) -> bool {
        output_file::stage(&self.path, b"", PRIVATE).is_ok()
    }

    /// The saved state. Fails if the file holds anything else, which must not be replaced.
    fn read<S: DeserializeOwned>(&self) -> Result<Option<Saved<S>>, CommandError> {
        let unreadable = |error| CommandError::file("read", &self.path, &error);
        let foreign = || {
            CommandError::usage(format!("{} is not a state file of this command", self.path.display()))
                .next("remove it, or choose another file")
        };
        match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unreadable(error)),
            Ok(found) if !found.is_file() || found.len() > STATE_BYTES_MAX => Err(foreign()),
            // As `mktemp` or a power failure leaves it.
            Ok(found) if found.len() == 0 => Ok(None),
            Ok(_) => {
                serde_json::from_slice(&fs::read(&self.path).map_err(unreadable)?).map(Some).map_err(|_| foreign())
            }
        }
    }

    /// Whether an interrupted run has saved its state.
    pub(super) fn has_state<S: DeserializeOwned>(&self) -> Result<bool, CommandError> {
        Ok(self.read::<S>()?.is_some())
    }

    /// Whether a release up to 0.4.0 has saved the state.
    pub(super) fn is_of_earlier_release<S: DeserializeOwned>(&self) -> bool {
        matches!(self.read::<S>(), Ok(Some(Saved { options: None, .. })))
    }

    /// The saved state from which a command resumes, if there is one.
    pub(super) fn resume<S: DeserializeOwned>(&self, doing: &str) -> Result<Option<S>, CommandError> {
        let why = match self.read()? {
            None => "does not exist",
            Some(Saved { options: None, .. }) => "is from an earlier release",
            Some(Saved { options: Some(options), state }) if options == self.options => return Ok(Some(state)),
            Some(Saved { options: Some(options), .. }) => {
                let removed = options.iter().filter(|it| !self.options.contains(it)).map(|it| format!("with {it}"));
                let added = self.options.iter().filter(|it| !options.contains(it)).map(|it| format!("without {it}"));
                let differences: Vec<String> = removed.chain(added).collect();
                return Err(different_run(&differences.join(" and ")));
            }
        };
        eprintln!("nothing to resume ({} {why}): {doing} from the beginning", self.path.display());
        Ok(None)
    }

    /// Replaces the state. A crash leaves the old or the new one.
    pub(super) fn write(&self, state: &impl Serialize) -> Result<(), CommandError> {
        let text =
            serde_json::to_string(&Saved { options: Some(self.options.clone()), state }).map_err(io::Error::from);
        text.and_then(|text| output_file::replace(&self.path, format!("{text}\n").as_bytes(), PRIVATE)).map_err(
            |error| {
                CommandError::file("save the state for --resume to", &self.path, &error)
                    .next("use a writable directory with free space; `kv load` takes --state FILE")
            },
        )
    }

    pub(super) fn remove(&self) -> Result<(), CommandError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(CommandError::file("remove", &self.path, &error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// An option with its value, if it was given.
pub(super) fn option(name: &str, value: Option<impl Display>) -> Option<String> {
    value.map(|value| format!("{name} {}", in_shell(&value.to_string())))
}

pub(super) fn flag(name: &str, is_set: bool) -> Option<String> {
    is_set.then(|| name.to_owned())
}

pub(super) fn consistency_options(replicas: &Replicas) -> [Option<String>; 4] {
    let level = replicas.level.as_ref().and_then(ValueEnum::to_possible_value);
    [
        option("--level", level.as_ref().map(|it| it.get_name())),
        option("-r", replicas.r),
        option("-w", replicas.w),
        option("-n", replicas.n),
    ]
}

/// Identifies the cluster in a saved state. Its endpoints may change between runs.
pub(super) fn cluster_of(connection: &ClusterConnection) -> String {
    format!("{:032x}", connection.layout().cluster)
}

pub(super) fn check_cluster(saved: &str, connection: &ClusterConnection) -> Result<(), CommandError> {
    if saved == cluster_of(connection) { Ok(()) } else { Err(different_run("on another cluster")) }
}

fn different_run(how: &str) -> CommandError {
    CommandError::usage(format!("the interrupted command ran {how}, so it was not resumed"))
        .next("resume it the same way, or start again without --resume")
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LoadState {
    /// Everything before this byte is done.
    pub(super) offset: u64,
    pub(super) line: u64,
    /// A digest of the bytes before `offset`, to detect another file; empty for standard input. The offsets of a
    /// compressed file are those of its text, so if the file is shorter, its last bytes count.
    pub(super) fingerprint: String,
    pub(super) refused: u64,
    #[serde(default)]
    pub(super) cluster: String,
}

impl LoadState {
    pub(super) fn new(input: &Path, position: Position, refused: u64, cluster: String) -> io::Result<Self> {
        Ok(Self {
            offset: position.end_offset,
            line: position.line,
            fingerprint: fingerprint(input, position.end_offset)?,
            refused,
            cluster,
        })
    }

    /// The position to resume from, if the input has not changed.
    pub(super) fn position(&self, input: &Path) -> Result<Position, CommandError> {
        let now = fingerprint(input, self.offset).map_err(|error| CommandError::file("read", input, &error))?;
        if now != self.fingerprint {
            let message = format!("{} is not the file that was being loaded", input.display());
            return Err(CommandError::usage(message).next("load it from the beginning, without --resume"));
        }
        Ok(Position { line: self.line, end_offset: self.offset })
    }
}

/// A digest of the bytes before an offset of a file; empty for anything that is not a file.
fn fingerprint(input: &Path, offset: u64) -> io::Result<String> {
    if input == Path::new("-") || !fs::metadata(input)?.is_file() {
        return Ok(String::new());
    }
    let mut file = File::open(input)?;
    let until = offset.min(file.metadata()?.len());
    let from = until.saturating_sub(FINGERPRINT_BYTES);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(until - from).read_to_end(&mut bytes)?;
    Ok(Id::of(offset.to_string().as_bytes(), &bytes).to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use import::Position;

    use super::{LoadState, StateFile};

    #[test]
    fn a_state_is_found_again_until_it_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let file = StateFile::new(folder.path().join("data.jsonl.load-state"), [None]);
        assert_eq!(file.resume::<LoadState>("loading").unwrap(), None);
        let state = LoadState { offset: 7, line: 1, fingerprint: "f".into(), refused: 2, cluster: "c".into() };
        file.write(&state).unwrap();
        assert_eq!(file.resume("loading").unwrap(), Some(state));
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_file_that_changed_is_not_resumed() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data.jsonl");
        fs::write(&data, "one\ntwo\n").unwrap();
        let position = Position { line: 1, end_offset: 4 };
        let state = LoadState::new(&data, position, 0, String::new()).unwrap();
        // What comes after the position may be written later.
        fs::write(&data, "one\ntwo\nthree\n").unwrap();
        assert_eq!(state.position(&data).unwrap(), position);
        for changed in ["ONE\ntwo\n", "one", ""] {
            fs::write(&data, changed).unwrap();
            assert!(state.position(&data).is_err(), "{changed:?}");
        }
    }

    #[test]
    fn nonsense_is_no_state() {
        let folder = tempfile::tempdir().unwrap();
        let file = StateFile::new(folder.path().join("state"), [None]);
        fs::write(&file.path, "{}").unwrap();
        assert!(file.has_state::<LoadState>().is_err());
    }
}
