//! `quorate config`: print the default configuration with an explanation of every key, or check a file.

use std::{path::PathBuf, process::ExitCode};

use clap::Subcommand;
use daemon::{
    certificates,
    config::{Source, default_file},
};

use crate::{
    exit::{CommandError, Exit, conclude},
    output,
};

/// The exit code for an invalid configuration or command line; nothing was attempted.
pub(super) const EXIT_CONFIGURATION: u8 = 2;

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print a configuration file that documents every setting and its default.
    Default,
    /// Validate a configuration file and its certificates, and explain how to fix each error.
    Check {
        /// Configuration file to check.
        file: PathBuf,
    },
}

impl Config {
    pub fn run(self) -> ExitCode {
        match self {
            Self::Default => print(default_file().trim_end()),
            // Environment variables are left out: only the file is checked.
            Self::Check { file } => {
                let mut notes = Vec::new();
                let loaded = Source::defaults().file(&file).load_with(&mut notes);
                notes.iter().for_each(|note| eprintln!("quorate: warning: {note}"));
                match loaded {
                    Ok(config) => {
                        let findings = certificates::check(&config);
                        findings.warnings.iter().for_each(|warning| eprintln!("quorate: warning: tls: {warning}"));
                        findings.errors.iter().for_each(|error| eprintln!("quorate: tls: {error}"));
                        if !findings.errors.is_empty() {
                            return ExitCode::from(EXIT_CONFIGURATION);
                        }
                        print(&format!("{}: valid for node {}", file.display(), config.name))
                    }
                    Err(error) => {
                        eprintln!("quorate: {error}");
                        ExitCode::from(EXIT_CONFIGURATION)
                    }
                }
            }
        }
    }
}

fn print(text: &str) -> ExitCode {
    conclude(output::print_line(text).map(|()| Exit::Done).map_err(CommandError::from))
}
