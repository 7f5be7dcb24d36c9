//! Detects text in windows-1252, which spreadsheets in Western Europe and America write without declaring the encoding.
//! The heuristic checks that non-ASCII bytes decode to letters at plausible positions in words. Text in other code
//! pages and binary data fail this check, and the user must then name the encoding.

/// Maximum number of consecutive non-ASCII letters, as in "Größe" or "créée".
const LETTERS_MAX: usize = 2;

/// Characters that occur between two letters: apostrophes, dashes, spaces, hyphens. In other code pages, these bytes
/// are letters.
const WITHIN_WORDS: [u8; 8] = [0x85, 0x91, 0x92, 0x96, 0x97, 0xa0, 0xad, 0xb7];

/// True if text that is not valid UTF-8 is unambiguously windows-1252.
pub(crate) fn is_western(text: &[u8]) -> bool {
    let is_ascii_letter = |at: Option<usize>| at.and_then(|at| text.get(at)).is_some_and(u8::is_ascii_alphabetic);
    let (mut at, mut words) = (0, 0_usize);
    while let Some(byte) = text.get(at) {
        let letters = text[at..].iter().take_while(|byte| is_letter(**byte)).count();
        let (before, after) = (is_ascii_letter(at.checked_sub(1)), is_ascii_letter(Some(at + letters.max(1))));
        let is_plausible = match byte {
            // "à" is a word of its own.
            _ if letters > 0 => letters <= LETTERS_MAX && (before || after || letters == 1),
            b'\t' | b'\n' | b'\r' | b' '..=b'~' => true,
            0x81 | 0x8d | 0x8f | 0x90 | 0x9d => false,
            0x80..=0xbf | 0xd7 | 0xf7 => !(before && after) || WITHIN_WORDS.contains(byte),
            _ => false,
        };
        if !is_plausible {
            return false;
        }
        words += usize::from(letters > 0 && (before || after));
        at += letters.max(1);
    }
    words > 0 && !has_utf_8(text)
}

/// True if the text contains a non-ASCII UTF-8 character.
pub(crate) fn has_utf_8(text: &[u8]) -> bool {
    // A German word that ends in "ß" before a closing quote looks like a character of UTF-8.
    let is_chance = |character: char| matches!(character, '\u{7c0}'..='\u{7ff}');
    let mut valid = text.utf8_chunks().map(|chunk| chunk.valid());
    valid.any(|valid| valid.chars().any(|character| !character.is_ascii() && !is_chance(character)))
}

/// Letters of Western European languages. Bytes that are letters only in Icelandic are excluded: they are other letters
/// in Turkey and Central Europe.
fn is_letter(byte: u8) -> bool {
    matches!(byte, 0x8c | 0x9c | 0xc0..=0xfe) && !matches!(byte, 0xd0 | 0xd7 | 0xdd | 0xde | 0xf0 | 0xf7 | 0xfd | 0xfe)
}

#[cfg(test)]
mod tests {
    use encoding_rs::{
        Encoding, GB18030, IBM866, MACINTOSH, SHIFT_JIS, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252, WINDOWS_1253,
    };

    use super::is_western;

    fn is_western_in(encoding: &'static Encoding, text: &str) -> bool {
        let (bytes, _, has_holes) = encoding.encode(text);
        assert!(!has_holes, "{text} does not exist in {}", encoding.name());
        is_western(&bytes)
    }

    #[test]
    fn words_of_western_languages_are_known() {
        for text in [
            "key;value\r\n1;Zoë Müller, Zürich\r\n2;„Spaß“ für 12,50 €\r\n",
            "Il a été à l’hôtel, créée cœur",
            "mañana será otro día; ação, São Paulo",
            "Ålesund, Købmagergade 5–7, Malmö",
        ] {
            assert!(is_western_in(WINDOWS_1252, text), "{text}");
        }
    }

    #[test]
    fn other_code_pages_and_bytes_are_not() {
        for (encoding, text) in [
            (WINDOWS_1251, "key;value\n1;Привет, мир\n"),
            (WINDOWS_1253, "key;value\n1;Καλημέρα\n"),
            (WINDOWS_1250, "key;value\n1;piątek, Łódź\n"),
            (IBM866, "key;value\n1;Привет\n"),
            (SHIFT_JIS, "key,value\nユーザー,日本\n"),
            (GB18030, "key,value\n1,中文 and English\n"),
            (MACINTOSH, "key;value\n1;Müller, Zürich\n"),
        ] {
            assert!(!is_western_in(encoding, text), "{text} in {}", encoding.name());
        }
        assert!(!is_western(b"Z\xfcrich\0"));
        assert!(!is_western("Z\u{fc}rich".as_bytes()));
        assert!(!is_western(&[b"Z\xfcrich ".as_slice(), "Zürich".as_bytes()].concat()));
        assert!(!is_western(b"\x80 5"));
        assert!(!is_western(&(0..=255).collect::<Vec<u8>>()));
    }
}
