//! Writes texts into HTML so that they stay texts.

use std::fmt::{self, Display, Write};

/// Escapes a text for HTML elements and attributes. Invisible characters that reorder or hide text are written out.
pub(super) struct Text<'a>(pub(super) &'a str);

impl Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            '\'' => f.write_str("&#39;"),
            c if misleads(c) => write!(f, "[U+{:04X}]", c as u32),
            c => f.write_char(c),
        })
    }
}

/// Whether a character changes how its neighbours are shown, or shows nothing although models read it. The marks that
/// Arabic and Hebrew texts need (U+200E, U+200F, U+061C) are not among them.
fn misleads(c: char) -> bool {
    match c {
        '\n' | '\t' | '\r' => false,
        // Embeddings, overrides and isolates; letters of language tags.
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{e0000}'..='\u{e007f}' => true,
        c => c.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_mislead_a_reader_is_written_out() {
        for (text, shown) in [
            ("<b title=\"x\" id='y'>&", "&lt;b title=&quot;x&quot; id=&#39;y&#39;&gt;&amp;"),
            ("a\u{202e}cba\u{202c}", "a[U+202E]cba[U+202C]"),
            ("\u{2067}x\u{2069}\u{e0041}", "[U+2067]x[U+2069][U+E0041]"),
            ("\u{1b}[2J\0", "[U+001B][2J[U+0000]"),
            ("\u{634}\u{200f}\n\ttwo", "\u{634}\u{200f}\n\ttwo"),
        ] {
            assert_eq!(Text(text).to_string(), shown);
        }
    }
}
