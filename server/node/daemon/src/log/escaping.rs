//! Escapes control characters, so that untrusted text can't split an event across lines. It wraps the output, so no
//! call site can bypass it. The escapes are also valid inside JSON strings.

use std::io::{self, Write};

/// A longer line is cut, which bounds the memory of the queue. The start of a backtrace still fits.
const LINE_BYTES_MAX: usize = 8 << 10;

/// A writer for which each `write` is one event.
pub(super) struct EscapingWriter<W> {
    pub(super) out: W,
    /// Passes the formatter's ANSI colors through. The formatter itself escapes those in messages.
    pub(super) has_colours: bool,
}

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let mut line = String::with_capacity(event.len().min(LINE_BYTES_MAX));
        for character in text.chars() {
            if line.len() >= LINE_BYTES_MAX {
                line.push('…');
                break;
            }
            match character {
                '\n' => line.push_str("\\n"),
                '\u{1b}' if self.has_colours => line.push(character),
                _ if is_disruptive(character) => line.push_str(&format!("\\u{:04x}", u32::from(character))),
                _ => line.push(character),
            }
        }
        line.push('\n');
        self.out.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Control characters, Unicode line and paragraph separators, and bidirectional overrides.
fn is_disruptive(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::{EscapingWriter, LINE_BYTES_MAX};

    #[test]
    fn a_long_event_is_cut() {
        let mut writer = EscapingWriter { out: Vec::new(), has_colours: false };
        writer.write_all("ä".repeat(LINE_BYTES_MAX).as_bytes()).unwrap();
        assert_eq!(String::from_utf8(writer.out).unwrap(), "ä".repeat(LINE_BYTES_MAX / 2) + "…\n");
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let mut writer = EscapingWriter { out: Vec::new(), has_colours: false };
        writer.write_all("ä\nb\r\0\u{1b}[2K\u{85}\u{2028}\u{202e}\n\n".as_bytes()).unwrap();
        let expected = "ä\\nb\\u000d\\u0000\\u001b[2K\\u0085\\u2028\\u202e\\n\n";
        assert_eq!(String::from_utf8(writer.out).unwrap(), expected);
    }
}
