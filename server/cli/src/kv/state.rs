//! The state file of an interrupted bulk command, which `--resume` reads. It is replaced atomically.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use dynamo::ident::Id;
use import::Position;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::private_file;
use crate::exit::CommandError;

/// Number of bytes before the resume position that are compared with the earlier run's, to detect changed input.
const FINGERPRINT_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct StateFile {
    pub(super) path: PathBuf,
}

impl StateFile {
    /// The state file for `data`, named by appending `suffix`: `index.jsonl` has `index.jsonl.load-state`.
    pub(super) fn next_to(data: &Path, suffix: &str) -> Self {
        let mut name = data.as_os_str().to_owned();
        name.push(suffix);
        Self { path: name.into() }
    }

    /// Whether the state file can be written. Input data is often in read-only folders.
    pub(super) fn is_writable(&self) -> bool {
        let new = Self::next_to(&self.path, ".new").path;
        private_file::create(&new).and_then(|_| fs::remove_file(&new)).is_ok()
    }

    pub(super) fn read<S: DeserializeOwned>(&self) -> Result<Option<S>, CommandError> {
        let text = match fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CommandError::file("read", &self.path, &error)),
        };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            CommandError::failed(format!("{} is not a state file for this command: {error}", self.path.display()))
                .next(format!("rm {}, and start again without --resume", self.path.display()))
        })
    }

    /// The saved state from which a command resumes, if there is one.
    pub(super) fn resume<S: DeserializeOwned>(&self, doing: &str) -> Result<Option<S>, CommandError> {
        let state = self.read()?;
        if state.is_none() {
            eprintln!("nothing to resume ({} does not exist): {doing} from the beginning", self.path.display());
        }
        Ok(state)
    }

    /// Replaces the state. A crash leaves the old or the new one.
    pub(super) fn write(&self, state: &impl Serialize) -> Result<(), CommandError> {
        let new = Self::next_to(&self.path, ".new").path;
        let written = || -> io::Result<()> {
            let mut file = private_file::create(&new)?;
            serde_json::to_writer(&mut file, state)?;
            file.write_all(b"\n")?;
            fs::rename(&new, &self.path)
        };
        written().map_err(|error| {
            CommandError::file("save the state for --resume to", &self.path, &error)
                .next("use --state FILE with a writable directory")
        })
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LoadState {
    /// Everything before this byte is done.
    pub(super) offset: u64,
    pub(super) line: u64,
    /// A digest of the bytes before `offset`, to detect another file; empty for standard input. The offsets of a
    /// compressed file are those of its text, so if the file is shorter, its last bytes count.
    pub(super) fingerprint: String,
    pub(super) refused: u64,
}

impl LoadState {
    pub(super) fn new(input: &Path, position: Position, refused: u64) -> io::Result<Self> {
        Ok(Self {
            offset: position.end_offset,
            line: position.line,
            fingerprint: fingerprint(input, position.end_offset)?,
            refused,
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
        let file = StateFile::next_to(&folder.path().join("data.jsonl"), ".load-state");
        assert_eq!(file.read::<LoadState>().unwrap(), None);
        let state = LoadState { offset: 7, line: 1, fingerprint: "f".into(), refused: 2 };
        file.write(&state).unwrap();
        assert_eq!(file.read().unwrap(), Some(state));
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
        let state = LoadState::new(&data, position, 0).unwrap();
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
        let file = StateFile { path: folder.path().join("state") };
        fs::write(&file.path, "{}").unwrap();
        assert!(file.read::<LoadState>().is_err());
    }
}
