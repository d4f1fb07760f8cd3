//! Decodes text files that users write with any editor.

use encoding_rs::Encoding;

/// The text of a file: UTF-8, or UTF-16 with a byte-order mark.
///
/// # Errors
/// Where the text is invalid, and what to do.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    if let Some((encoding, mark)) = Encoding::for_bom(&bytes) {
        let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);
        return text.map(Into::into).ok_or_else(|| format!("it is not valid {}: save it as UTF-8", encoding.name()));
    }
    String::from_utf8(bytes)
        .map_err(|e| format!("it is not UTF-8 at byte {}: save it as UTF-8", e.utf8_error().valid_up_to()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_tell_the_encoding_and_are_no_text() {
        let text = "name = \"Où ?\"\r\n";
        let wide = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
            [mark, &text.encode_utf16().flat_map(bytes).collect::<Vec<_>>()].concat()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            wide(b"\xFF\xFE", u16::to_le_bytes),
            wide(b"\xFE\xFF", u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b"caf\xE9".to_vec()).unwrap_err(), "it is not UTF-8 at byte 3: save it as UTF-8");
        assert_eq!(decode(b"\xFF\xFE\x00\xD8".to_vec()).unwrap_err(), "it is not valid UTF-16LE: save it as UTF-8");
    }
}
