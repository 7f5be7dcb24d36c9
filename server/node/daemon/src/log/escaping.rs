//! Escapes control characters, so that untrusted text can't split an event across lines. It wraps the output, so no
//! call site can bypass it. The escapes are also valid inside JSON strings.

use std::io::{self, Write};

use serde_json::{Value, json};

/// A longer line is cut, which bounds the memory of the queue. The start of a backtrace still fits.
const LINE_BYTES_MAX: usize = 8 << 10;

/// A writer for which each `write` is one event.
pub(super) struct EscapingWriter<W> {
    pub(super) out: W,
    /// Passes the formatter's ANSI colors through. The formatter itself escapes those in messages.
    pub(super) has_colours: bool,
    /// Whether events are JSON objects, which must still parse after they are cut.
    pub(super) is_json: bool,
}

impl<W> EscapingWriter<W> {
    /// Fails with the start of the line if it is too long.
    fn escape(&self, text: &str) -> Result<String, String> {
        let mut line = String::with_capacity(text.len().min(LINE_BYTES_MAX));
        for character in text.chars() {
            if line.len() >= LINE_BYTES_MAX {
                return Err(line + "…");
            }
            match character {
                '\n' => line.push_str("\\n"),
                '\u{1b}' if self.has_colours => line.push(character),
                _ if is_disruptive(character) => line.push_str(&format!("\\u{:04x}", u32::from(character))),
                _ => line.push(character),
            }
        }
        Ok(line)
    }

    /// Cuts the longest strings of an event until it fits, so that its other fields survive.
    fn shorten_json(&self, text: &str) -> String {
        let mut event = serde_json::from_str(text).unwrap_or_else(|_| json!({"message": text}));
        let line = (0..LINE_BYTES_MAX).step_by(LINE_BYTES_MAX / 32).rev().find_map(|bytes_max| {
            cut_strings(&mut event, bytes_max);
            self.escape(&event.to_string()).ok()
        });
        line.unwrap_or_else(|| json!({"message": "an event had too many fields to be logged"}).to_string())
    }
}

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = self.escape(&text).unwrap_or_else(|cut| if self.is_json { self.shorten_json(&text) } else { cut });
        self.out.write_all((line + "\n").as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn cut_strings(value: &mut Value, bytes_max: usize) {
    match value {
        Value::String(text) if text.len() > bytes_max => {
            let end = (0..=bytes_max).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
            text.replace_range(end.., "…");
        }
        Value::Array(items) => items.iter_mut().for_each(|item| cut_strings(item, bytes_max)),
        Value::Object(fields) => fields.values_mut().for_each(|field| cut_strings(field, bytes_max)),
        _ => {}
    }
}

/// Control characters, Unicode line and paragraph separators, and bidirectional overrides.
fn is_disruptive(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use serde_json::{Value, json};

    use super::{EscapingWriter, LINE_BYTES_MAX};

    fn written_as_json(event: &str) -> Value {
        let mut writer = EscapingWriter { out: Vec::new(), has_colours: false, is_json: true };
        writer.write_all(format!("{event}\n").as_bytes()).unwrap();
        let line = String::from_utf8(writer.out).unwrap();
        assert!(line.len() <= LINE_BYTES_MAX + 8 && line.lines().count() == 1, "{line}");
        serde_json::from_str(&line).unwrap()
    }

    #[test]
    fn a_long_json_event_still_parses_and_keeps_its_short_fields() {
        for unit in ["a", "ä", "\"", "\\", "\n", "\u{85}", "\u{202e}", "🦀"] {
            let long = unit.repeat(LINE_BYTES_MAX);
            let event = json!({"level": "ERROR", "message": long, "spans": [{"name": long}], "target": "t", "n": 7});
            let read = written_as_json(&event.to_string());
            assert_eq!((&read["level"], &read["target"], &read["n"]), (&json!("ERROR"), &json!("t"), &json!(7)));
            let message = read["message"].as_str().unwrap();
            assert!(message.starts_with(&unit.repeat(100)) && message.ends_with('…'), "{message}");
        }
    }

    #[test]
    fn a_json_event_of_any_length_or_shape_parses() {
        for length in LINE_BYTES_MAX - 20..LINE_BYTES_MAX + 2 {
            assert!(written_as_json(&json!({"message": "a".repeat(length)}).to_string())["message"].is_string());
        }
        assert!(written_as_json(&json!({"numbers": vec![1; LINE_BYTES_MAX]}).to_string())["message"].is_string());
        assert!(written_as_json(&"{".repeat(2 * LINE_BYTES_MAX))["message"].is_string());
    }

    #[test]
    fn a_long_event_is_cut() {
        let mut writer = EscapingWriter { out: Vec::new(), has_colours: false, is_json: false };
        writer.write_all("ä".repeat(LINE_BYTES_MAX).as_bytes()).unwrap();
        assert_eq!(String::from_utf8(writer.out).unwrap(), "ä".repeat(LINE_BYTES_MAX / 2) + "…\n");
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let mut writer = EscapingWriter { out: Vec::new(), has_colours: false, is_json: false };
        writer.write_all("ä\nb\r\0\u{1b}[2K\u{85}\u{2028}\u{202e}\n\n".as_bytes()).unwrap();
        let expected = "ä\\nb\\u000d\\u0000\\u001b[2K\\u0085\\u2028\\u202e\\n\n";
        assert_eq!(String::from_utf8(writer.out).unwrap(), expected);
    }
}
