//! The `--session` option, which keeps a session token in a file so that successive commands get read-your-writes and
//! monotonic reads.

use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
};

use clap::Args;

use crate::{
    arguments::Cluster,
    client::{self, ClusterConnection, UserSession},
    exit::CommandError,
};

#[derive(Debug, Args)]
pub(crate) struct SessionFile {
    /// Session file for read-your-writes: results are at least as recent as earlier reads and writes that used this
    /// file, on any node. Created if it does not exist.
    #[arg(long = "session", value_name = "FILE", help_heading = "Consistency")]
    path: Option<PathBuf>,
}

impl SessionFile {
    /// Runs the asynchronous part of a command that belongs to the session.
    pub(crate) fn run<T>(
        &self,
        cluster: &Cluster,
        work: impl AsyncFnOnce(&ClusterConnection) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let Some(path) = &self.path else { return client::with_connection(cluster, work) };
        let failed = |doing: &str, error: &io::Error| CommandError::file(doing, path, error);
        let opened = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
        let mut file = opened.map_err(|error| failed("open", &error))?;
        // Commands of one session run one at a time, so that none overwrites another's update of the file.
        file.lock().map_err(|error| failed("lock", &error))?;
        let mut token = String::new();
        file.read_to_string(&mut token).map_err(|error| failed("read", &error))?;
        let user = UserSession::from_token(&token).map_err(|error| {
            CommandError::usage(format!("--session {}: {}", path.display(), error.message()))
                .next(format!("rm {}, or choose another file", path.display()))
        })?;
        let done = client::with_user_session(cluster, Some(user.clone()), work);
        let kept = replace(&mut file, &format!("{}\n", user.token()));
        let done = done?;
        kept.map_err(|error| failed("save the session (the command itself succeeded) to", &error))?;
        Ok(done)
    }
}

fn replace(file: &mut File, text: &str) -> io::Result<()> {
    file.rewind()?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}
