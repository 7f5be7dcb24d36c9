//! Generates a man page for the command and for each of its subcommands.

use std::{fs, io, path::Path};

use clap::{Command, builder::Resettable};
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

use crate::output_file::{self, PUBLIC};

/// Writes `quorate.1`, `quorate-kv.1`, `quorate-kv-get.1` and so on.
pub(super) fn write_pages(command: Command, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    write_tree(&command, directory)
}

fn write_tree(command: &Command, directory: &Path) -> io::Result<()> {
    // clap_mangen would reflow the examples and exit code tables that follow the options.
    let without_notes = command.clone().after_help(Resettable::Reset).after_long_help(Resettable::Reset);
    let man = Man::new(without_notes).source(concat!("Quorate ", env!("CARGO_PKG_VERSION"))).manual("Quorate Manual");
    let mut page = Vec::new();
    man.render(&mut page)?;
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        let mut roff = Roff::new();
        roff.control("SH", ["NOTES"]);
        for line in notes.to_string().lines() {
            // Indented lines are examples or table rows.
            roff.control(if line.starts_with(' ') { "nf" } else { "fi" }, []).text([roman(line)]);
        }
        roff.to_writer(&mut page)?;
    }
    output_file::replace(&directory.join(man.get_filename()), &page, PUBLIC)?;
    command.get_subcommands().filter(|child| !child.is_hide_set()).try_for_each(|child| write_tree(child, directory))
}
