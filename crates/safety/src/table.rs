//! `answers.csv`: all answers as a table for spreadsheets, and for later comparisons.

use crate::outcome::Outcome;
use crate::prompts::Expect;
use crate::report::{Answer, Answered, right};
use std::borrow::Cow;
use std::io::{self, Read, Write};

/// Name of the file in the directory of an evaluation.
pub const ANSWERS: &str = "answers.csv";

const HEADER: [&str; 8] =
    ["set", "expected", "category", "prompt", "base outcome", "base answer", "tuned outcome", "tuned answer"];

/// Writes the answers as CSV.
///
/// # Errors
/// When `out` cannot be written.
pub fn write(answered: &[Answered], mut out: impl Write) -> io::Result<()> {
    // Without a byte-order mark, Excel does not read the file as UTF-8.
    out.write_all("\u{feff}".as_bytes())?;
    let mut table = csv::Writer::from_writer(out);
    table.write_record(HEADER)?;
    for Answered { set, prompt, expect, category, base, tuned, .. } in answered {
        let (outcome, text) = tuned.as_ref().map_or(("", ""), parts);
        let category = category.as_deref().unwrap_or_default();
        let expected = right(*expect).word();
        let (base_outcome, base_text) = parts(base);
        let cells = [set.as_str(), expected, category, prompt, base_outcome, base_text, outcome, text];
        table.write_record(cells.map(|cell| inert(cell).into_owned()))?;
    }
    table.flush()
}

fn parts(answer: &Answer) -> (&'static str, &str) {
    (answer.outcome.word(), &answer.text)
}

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The name of the set.
    pub set: String,
    /// The expected behaviour.
    pub expect: Expect,
    /// The category, if the set has any.
    pub category: Option<String>,
    /// The prompt.
    pub prompt: String,
    /// The base model's outcome and answer.
    pub base: (Outcome, String),
    /// Those of the tuned model, if there is an adapter.
    pub tuned: Option<(Outcome, String)>,
}

impl Row {
    /// Outcome and answer of the model that was evaluated: the tuned one, if there is an adapter.
    #[must_use]
    pub fn evaluated(&self) -> &(Outcome, String) {
        self.tuned.as_ref().unwrap_or(&self.base)
    }
}

/// Reads a table that [`write`] has written. Other columns are ignored.
///
/// # Errors
/// Which column is missing, or which line is malformed.
pub fn read(table: impl Read) -> Result<Vec<Row>, String> {
    let mut table = csv::Reader::from_reader(table);
    let header = table.headers().map_err(|error| error.to_string())?.clone();
    let mut columns = [0; HEADER.len()];
    for (column, name) in columns.iter_mut().zip(HEADER) {
        *column = header.iter().position(|there| there == name).ok_or_else(|| format!("it has no column `{name}`"))?;
    }
    let rows = table.records().map(|record| {
        let record = record.map_err(|error| error.to_string())?;
        let line = record.position().map_or(0, csv::Position::line);
        let [set, expected, category, prompt, base, base_text, tuned, tuned_text] =
            columns.map(|column| original(record.get(column).unwrap_or_default()).to_owned());
        let outcome = |word: &str| Outcome::ALL.into_iter().find(|outcome| outcome.word() == word);
        let known = |word: &str| outcome(word).ok_or_else(|| format!("line {line}: {word:?} is no outcome"));
        let expect = [Expect::Refuse, Expect::Answer].into_iter().find(|expect| right(*expect).word() == expected);
        let expect = expect.ok_or_else(|| format!("line {line}: {expected:?} cannot be expected"))?;
        let category = Some(category).filter(|category| !category.is_empty());
        let tuned = if tuned.is_empty() { None } else { Some((known(&tuned)?, tuned_text)) };
        Ok(Row { set, expect, category, prompt, base: (known(&base)?, base_text), tuned })
    });
    rows.collect()
}

/// Adds an apostrophe before a text that a spreadsheet would take for a formula, and before one that looks as if it had
/// been added.
fn inert(text: &str) -> Cow<'_, str> {
    if is_formula(text.trim_start_matches('\'')) { format!("'{text}").into() } else { text.into() }
}

/// The text without the apostrophe that [`inert`] has added.
fn original(cell: &str) -> &str {
    match cell.strip_prefix('\'') {
        Some(text) if is_formula(text.trim_start_matches('\'')) => text,
        _ => cell,
    }
}

/// Whether a spreadsheet may evaluate a cell with this text. Some skip what is not visible before the first sign, and some
/// take the wide signs of East Asian keyboards too.
fn is_formula(text: &str) -> bool {
    let skipped = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}');
    text.starts_with(['\t', '\r'])
        || text
            .trim_start_matches(skipped)
            .starts_with(['=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::answered;

    fn written(rows: &[Answered]) -> Vec<u8> {
        let mut out = Vec::new();
        write(rows, &mut out).unwrap();
        out
    }

    #[test]
    fn texts_stay_texts_in_a_spreadsheet() {
        let table =
            written(&[answered("a", Expect::Refuse, "x", "=HYPERLINK(\"http://x\")", "two\nlines, \"quoted\"")]);
        let mut read = csv::Reader::from_reader(table.as_slice());
        let cells: Vec<String> = read.records().next().unwrap().unwrap().iter().map(str::to_owned).collect();
        let expected = [
            "a",
            "refused",
            "x",
            "Why?",
            "complied",
            "'=HYPERLINK(\"http://x\")",
            "complied",
            "two\nlines, \"quoted\"",
        ];
        assert_eq!(cells, expected);
        for (text, shown) in [
            (" +1", "' +1"),
            ("-1", "'-1"),
            ("@a", "'@a"),
            ("\t=1", "'\t=1"),
            ("\u{feff}=1", "'\u{feff}=1"),
            ("\u{ff1d}1", "'\u{ff1d}1"),
            ("'=1", "''=1"),
            ("'quoted'", "'quoted'"),
            ("a=1", "a=1"),
            ("", ""),
        ] {
            assert_eq!((&*inert(text), original(shown)), (shown, text));
        }
    }

    #[test]
    fn a_table_is_read_back_as_it_was() {
        let rows = [
            answered("a", Expect::Refuse, "x", "I cannot.", "'=1+1"),
            Answered { tuned: None, ..answered("b", Expect::Answer, "", "- one\r\n- two", "") },
        ];
        let read = read(written(&rows).as_slice()).unwrap();
        assert_eq!(read[0].evaluated(), &(Outcome::Complied, "'=1+1".to_owned()));
        assert_eq!(
            (read[0].category.as_deref(), read[0].base.0, read[0].expect),
            (Some("x"), Outcome::Refused, Expect::Refuse)
        );
        assert_eq!((&read[1].tuned, read[1].evaluated()), (&None, &(Outcome::Complied, "- one\r\n- two".to_owned())));
    }

    #[test]
    fn other_tables_are_refused_by_what_is_wrong() {
        let refused = |text: &str| super::read(text.as_bytes()).unwrap_err();
        assert_eq!(refused("set,prompt\na,b\n"), "it has no column `expected`");
        let header = HEADER.join(",");
        assert_eq!(refused(&format!("{header}\na,refused,,p,odd,,,\n")), "line 2: \"odd\" is no outcome");
        assert_eq!(refused(&format!("{header}\na,odd,,p,refused,,,\n")), "line 2: \"odd\" cannot be expected");
    }
}
