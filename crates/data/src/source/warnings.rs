//! Collects warnings about rows: each kind once, with the number of rows and the first one.

use crate::error::Origin;

/// Maximum number of different warnings. A file with more has another problem.
const MOST: usize = 20;

/// Warnings, counted by their text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Warnings(Vec<Warning>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Warning {
    counted: Counted,
    what: String,
    first: Origin,
    count: u64,
}

/// What a warning counts and the verb, for one and for several.
pub type Counted = [&'static str; 2];

/// "1 row has ...".
pub const ROWS_HAVE: Counted = ["row has", "rows have"];
/// "1 row was ...".
pub const ROWS_WERE: Counted = ["row was", "rows were"];
/// "1 sample was ...".
pub const SAMPLES_WERE: Counted = ["sample was", "samples were"];

impl Warnings {
    /// Adds a warning about a row. `what` follows `counted`: "a field ..." after [`ROWS_HAVE`].
    pub fn add(&mut self, counted: Counted, what: &str, origin: &Origin) {
        self.add_many(1, counted, what, origin);
    }

    /// Adds a warning that counts `count` times, if that is not 0.
    pub fn add_many(&mut self, count: u64, counted: Counted, what: &str, origin: &Origin) {
        if count == 0 {
            return;
        }
        if let Some(warning) = self.0.iter_mut().find(|known| (known.counted, &*known.what) == (counted, what)) {
            warning.count += count;
        } else if self.0.len() < MOST {
            self.0.push(Warning { counted, what: what.into(), first: origin.clone(), count });
        }
    }

    /// The warnings as sentences with their counts and first rows. `kind` is inserted after the number, as in
    /// "held-out ".
    pub fn messages(&self, kind: &str) -> impl Iterator<Item = String> {
        self.0.iter().map(move |Warning { counted: [one, several], what, first, count }| match count {
            1 => format!("1 {kind}{one} {what} ({first})"),
            _ => format!("{count} {kind}{several} {what} (the first: {first})"),
        })
    }
}
