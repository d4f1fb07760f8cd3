//! Prepares many rows in parallel, keeps their order, and counts the results.

use super::error::{DataError, Origin};
use super::lookahead::{LABEL_TOKENS, NoPreview, is_on};
use super::pipeline::{Outcome, Pipeline, PreparedRow};
use super::prepare::{PrepareProgress, left_out};
use super::prepared::Stats;
use super::row::Row;
use super::source::{BadRows, ROWS_HAVE, ROWS_WERE, SAMPLES_WERE, Warnings};
use super::tokenize::Sample;
use ballast_common::counted;
use ballast_runfile::{AvoidLoss, LookAheadMode, RunFile};
use rayon::prelude::*;
use std::io::{self, Write};
use std::path::PathBuf;

/// Number of rows prepared at once: enough for all cores, few enough to keep in memory.
const CHUNK: usize = 2048;

/// All prepared training rows.
pub(super) struct Training {
    pub(super) samples: Vec<Sample>,
    pub(super) unwanted: Vec<Sample>,
    pub(super) stats: Stats,
    pub(super) warnings: Vec<String>,
    /// The rewritten rows as JSONL, compressed with Zstandard.
    pub(super) rows: Vec<u8>,
}

/// Receives rows one by one and prepares them in chunks.
pub(super) struct Collector<'a> {
    run: &'a RunFile,
    pipeline: &'a Pipeline<'a>,
    progress: &'a dyn Fn(PrepareProgress),
    pending: Vec<Row>,
    refused: BadRows,
    samples: Vec<Sample>,
    unwanted: Vec<Sample>,
    rows: zstd::Encoder<'static, Vec<u8>>,
    stats: Stats,
    /// Number of rows whose answer is a label rather than a text.
    labels: u64,
    row_warnings: Warnings,
}

impl<'a> Collector<'a> {
    pub(super) fn new(
        run: &'a RunFile,
        pipeline: &'a Pipeline<'a>,
        progress: &'a dyn Fn(PrepareProgress),
    ) -> Result<Self, DataError> {
        Ok(Self {
            run,
            pipeline,
            progress,
            pending: Vec::with_capacity(CHUNK),
            refused: BadRows::default(),
            samples: Vec::new(),
            unwanted: Vec::new(),
            rows: zstd::Encoder::new(Vec::new(), 1).map_err(|e| compressor(&e))?,
            stats: Stats::default(),
            labels: 0,
            row_warnings: Warnings::default(),
        })
    }

    /// Adds a row.
    pub(super) fn add(&mut self, row: Row) -> Result<(), DataError> {
        self.pending.push(row);
        if self.pending.len() == CHUNK { self.prepare_pending() } else { Ok(()) }
    }

    fn prepare_pending(&mut self) -> Result<(), DataError> {
        let pipeline = self.pipeline;
        let origins: Vec<_> = self.pending.iter().map(|row| row.origin.clone()).collect();
        let outcomes: Vec<_> =
            std::mem::take(&mut self.pending).into_par_iter().map(|row| pipeline.training(row)).collect();
        for (outcome, origin) in outcomes.into_iter().zip(&origins) {
            self.stats.rows += 1;
            match outcome? {
                Outcome::Prepared(row) => self.keep(*row, origin)?,
                Outcome::Excluded => {
                    self.stats.unlearned += 1;
                    self.row_warnings.add(ROWS_WERE, "passed over: all answers are kept out of training", origin);
                }
                Outcome::Bad(error) => self.refused.apply(error, self.run.data.on_bad_row)?,
            }
        }
        (self.progress)(PrepareProgress::Rows(self.stats.rows));
        Ok(())
    }

    fn keep(&mut self, row: PreparedRow, origin: &Origin) -> Result<(), DataError> {
        self.warn(&row, origin);
        let stats = &mut self.stats;
        stats.truncated += row.cut;
        stats.skipped += row.skipped;
        stats.truncated_away += row.nothing_left;
        if row.samples.is_empty() && row.unwanted.is_empty() {
            return Ok(());
        }
        self.rows.write_all(row.json.as_bytes()).map_err(|e| compressor(&e))?;
        stats.unwanted += row.unwanted.len() as u64;
        for sample in &row.samples {
            let tokens = sample.ids.len() as u64;
            stats.samples += 1;
            stats.tokens += tokens;
            stats.loss_tokens += sample.loss_tokens();
            stats.min_tokens = if stats.samples == 1 { tokens } else { stats.min_tokens.min(tokens) };
            stats.max_tokens = stats.max_tokens.max(tokens);
        }
        let label = row.previews.iter().any(|p| p.answer_tokens.is_some_and(|n| n <= LABEL_TOKENS));
        stats.preview_tokens += row.preview_tokens;
        stats.empty_answers += u64::from(row.empty_answer.is_some());
        stats.rewritten += u64::from(!row.previews.is_empty());
        stats.short_answers += u64::from(is_short(&row));
        stats.whole_previews += u64::from(!row.previews.is_empty() && row.previews.iter().all(|p| p.whole));
        stats.passed_through += u64::from(row.left_out.contains(&NoPreview::NoTurn));
        self.labels += u64::from(label);
        // Copy to the exact size. Otherwise the excess capacity would stay in memory, spread among the results.
        self.samples.extend(row.samples.iter().cloned());
        self.unwanted.extend(row.unwanted.iter().cloned());
        Ok(())
    }

    /// Records what the user should know about a row.
    fn warn(&mut self, row: &PreparedRow, origin: &Origin) {
        let counted = [
            (row.cut, "cut at data.max_tokens and lost the end of an answer"),
            (row.nothing_left, "left out: cut at data.max_tokens, no answer would have remained"),
            (row.skipped, "left out: longer than data.max_tokens"),
        ];
        counted.iter().for_each(|(count, what)| self.row_warnings.add_many(*count, SAMPLES_WERE, what, origin));
        if row.samples.is_empty() && row.unwanted.is_empty() {
            return;
        }
        if let Some(field) = &row.empty_answer {
            let what = format!("an empty answer (`{field}`), from which the model learns to say nothing");
            self.row_warnings.add(ROWS_HAVE, &what, origin);
        }
        if is_on(&self.run.lookahead) {
            if is_short(row) {
                let what = "an answer shorter than lookahead.tokens (lookahead.short_answer)";
                self.row_warnings.add(ROWS_HAVE, what, origin);
            }
            if row.left_out.contains(&NoPreview::NoTurn) {
                let what = "given no preview: no user turn stands before the last answer, or one stands after it";
                self.row_warnings.add(ROWS_WERE, what, origin);
            }
        }
        row.remarks.iter().for_each(|remark| self.row_warnings.add(ROWS_HAVE, remark.what(), origin));
    }

    /// Prepares the remaining rows and computes the totals. `unread` counts rows that could not be read.
    pub(super) fn finish(mut self, unread: BadRows) -> Result<Training, DataError> {
        self.prepare_pending()?;
        let bad =
            BadRows { count: unread.count + self.refused.count, first: unread.first.or(self.refused.first.take()) };
        self.stats.rows += unread.count;
        self.stats.bad_rows = bad.count;
        self.stats.mean_tokens = self.stats.tokens as f64 / self.stats.samples.max(1) as f64;
        self.check(&bad)?;
        let warnings = self.warnings(&bad);
        let rows = self.rows.finish().map_err(|e| compressor(&e))?;
        Ok(Training { samples: self.samples, unwanted: self.unwanted, stats: self.stats, warnings, rows })
    }

    /// Refuses a prepared set without samples, and one in which every preview covers the whole answer.
    fn check(&self, bad: &BadRows) -> Result<(), DataError> {
        let (stats, settings) = (&self.stats, &self.run.lookahead);
        if self.run.avoid.loss != AvoidLoss::Off && (stats.samples == 0) != (stats.unwanted == 0) {
            return Err(DataError::Empty(format!(
                "avoid.loss needs wanted and unwanted answers, but data.train has {} wanted and {} unwanted; an unwanted one has \
                 `label: false` or stands in `rejected`",
                stats.samples, stats.unwanted
            )));
        }
        if stats.samples == 0 {
            let files = self.run.data.train.as_slice().iter().map(|f| f.display().to_string()).collect::<Vec<_>>();
            let Stats { rows, bad_rows, skipped, truncated_away, unlearned, .. } = stats;
            let first =
                bad.first.as_ref().map_or_else(String::new, |first| format!("; the first malformed one: {first}"));
            return Err(DataError::Empty(format!(
                "no row is left to train on in {}: {}, {bad_rows} malformed, {} too long{}{first}",
                files.join(", "),
                counted(*rows, "row"),
                skipped + truncated_away,
                if *unlearned > 0 { format!(", {unlearned} without an answer to learn") } else { String::new() }
            )));
        }
        let all_short = stats.rewritten == 0 && stats.short_answers > 0;
        let all_whole = stats.rewritten > 0 && stats.whole_previews == stats.rewritten;
        if settings.mode == LookAheadMode::Real && is_on(settings) && !settings.force && (all_short || all_whole) {
            let m = settings.tokens;
            return Err(DataError::LookAheadShortAnswers(format!(
                "lookahead.tokens = {m} covers every whole answer, so the model would learn to copy; set a smaller number, \
                 lookahead.mode = \"virtual\", or lookahead.force = true"
            )));
        }
        Ok(())
    }

    fn warnings(&self, bad: &BadRows) -> Vec<String> {
        let (stats, settings) = (&self.stats, &self.run.lookahead);
        let mut warnings: Vec<String> = self.row_warnings.messages("").collect();
        warnings.extend(left_out("row", bad));
        if settings.mode == LookAheadMode::Real && self.labels * 2 > stats.rewritten {
            warnings.push(format!(
                "most answers have at most {LABEL_TOKENS} tokens: real mode shows them whole in the prompt and the model learns \
                 to copy; lookahead.mode = \"virtual\" suits such data"
            ));
        }
        warnings
    }
}

/// Whether an answer is shorter than its intended preview.
fn is_short(row: &PreparedRow) -> bool {
    row.previews.iter().any(|p| p.short) || row.left_out.contains(&NoPreview::Short)
}

/// Compression in memory only fails when there is not enough of it.
fn compressor(error: &io::Error) -> DataError {
    DataError::Cache { path: PathBuf::from("prepared rows"), reason: error.to_string() }
}
