//! Converts one row to samples, through all stages.

mod unwanted;

use super::error::{DataError, Origin};
use super::lookahead::{self, NoPreview, Preview};
use super::prepared::HeldoutPrompt;
use super::remark::Remark;
use super::row::{Message, Preference, Role, Row, Shape, loss_turns};
use super::segment::{Texts, segments};
use super::template::ChatTemplate;
use super::thinking;
use super::tokenize::{Encoder, Fitted, SPLICE_MARK, Sample, Tokenized, fit};
use ballast_runfile::{LookAhead, LookAheadMode, PreviewLevel, RunFile, Turns};
use std::borrow::Cow;
use std::cell::RefCell;

/// The configured stages, shared by all threads that prepare rows.
pub(super) struct Pipeline<'a> {
    run: &'a RunFile,
    template: ChatTemplate,
    encoder: Encoder,
    max_tokens: usize,
    /// The token that ends a plain text.
    text_end: Option<u32>,
    /// Number of tokens that virtual mode adds per preview: connector and prefix in the prompt, prefix in the answer.
    virtual_tokens: usize,
}

/// The samples of a training row, with everything that is counted or reported.
#[derive(Default)]
pub(super) struct PreparedRow {
    /// Usually one; several if the template cannot render all answers in one text.
    pub(super) samples: Vec<Sample>,
    /// Samples of the rejected or unwanted answer.
    pub(super) unwanted: Vec<Sample>,
    /// The rewritten row as JSON lines; empty when there is no sample.
    pub(super) json: String,
    /// Number of truncated samples.
    pub(super) cut: u64,
    /// Number of skipped samples: too long, with `on_too_long = "skip"`.
    pub(super) skipped: u64,
    /// Number of samples left out because truncation would leave no loss.
    pub(super) nothing_left: u64,
    pub(super) preview_tokens: u64,
    pub(super) previews: Vec<Preview>,
    pub(super) left_out: Vec<NoPreview>,
    /// The field of an empty answer, if there is one.
    pub(super) empty_answer: Option<String>,
    /// What the template does not show of the row.
    pub(super) remarks: Vec<Remark>,
}

/// The samples of a row, each with the index of its last answer.
#[derive(Default)]
struct Rendered {
    samples: Vec<(Sample, usize)>,
    remarks: Vec<Remark>,
}

/// Result for a training row.
pub(super) enum Outcome {
    Prepared(Box<PreparedRow>),
    /// The row excludes all its answers from training.
    Excluded,
    /// The template refuses the row.
    Bad(DataError),
}

/// Result for a held-out row, with its prompt. Plain texts have no prompt.
pub(super) enum Heldout {
    Scored(Sample, Option<HeldoutPrompt>),
    /// Too long: the end of the answer is not scored.
    Cut(Sample, Option<HeldoutPrompt>),
    /// Too long.
    TooLong,
    /// The row excludes all its answers.
    Excluded,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(
        run: &'a RunFile,
        template: ChatTemplate,
        encoder: Encoder,
        max_tokens: usize,
        text_end: Option<u32>,
    ) -> Result<Self, DataError> {
        let shown = [lookahead::connector(&run.lookahead), lookahead::previewed_prefix(&run.lookahead)].concat();
        let virtual_tokens = encoder.count(&shown)? + encoder.count(&run.lookahead.prefix)?;
        Ok(Self { run, template, encoder, max_tokens, text_end, virtual_tokens })
    }

    /// Prepares a training row.
    pub(super) fn training(&self, mut row: Row) -> Result<Outcome, DataError> {
        match std::mem::take(&mut row.preference) {
            Preference::Wanted => self.conversation(row, &self.run.lookahead),
            Preference::Unwanted => self.unwanted(row),
            Preference::Over(rejected) => self.compared(row, rejected),
        }
    }

    fn conversation(&self, mut row: Row, settings: &LookAhead) -> Result<Outcome, DataError> {
        add_system(&mut row, self.run.data.system.as_deref());
        if lookahead::is_on(settings) && lookahead::is_rewritten(&row.messages, settings) {
            return Err(rewritten_before(&row.origin, settings));
        }
        let turns = loss_turns(&row.messages, self.run.data.train_turns);
        if turns.is_empty() {
            return Ok(Outcome::Excluded);
        }
        let says_nothing = |message: &Message| message.content.trim().is_empty() && message.tool_calls.is_empty();
        let is_empty = turns.iter().any(|&t| says_nothing(&row.messages[t]));
        let empty_answer = is_empty.then(|| row.answer_field.clone());
        let known = RefCell::new(Vec::new());
        let ranges = |text: &str| {
            let answer = self.encoder.alone(text)?;
            let ranges = answer.ranges.clone();
            known.borrow_mut().push(answer);
            Ok(ranges)
        };
        let rewritten = lookahead::rewrite(&row.messages, &turns, settings, &ranges)?;
        row.messages = rewritten.messages;
        let Rendered { samples, remarks } = match self.samples(&row, &turns, &rewritten.previews, &known.into_inner()) {
            Ok(made) => made,
            Err(error) => return with_origin(error, &row.origin).map(Outcome::Bad),
        };
        let mut prepared = PreparedRow {
            previews: rewritten.previews,
            left_out: rewritten.left_out,
            empty_answer,
            remarks,
            ..PreparedRow::default()
        };
        let mut last_answers = Vec::new();
        for (sample, last_answer) in samples {
            let sample = match self.fit(sample, &row.origin)? {
                Fitted::Whole(sample) => sample,
                Fitted::Cut(sample) => {
                    prepared.cut += 1;
                    sample
                }
                Fitted::Skipped => {
                    prepared.skipped += 1;
                    continue;
                }
                Fitted::NothingLeft => {
                    prepared.nothing_left += 1;
                    continue;
                }
            };
            prepared.samples.push(sample);
            last_answers.push(last_answer);
        }
        if !prepared.samples.is_empty() {
            prepared.preview_tokens = self.preview_tokens(&row.messages, &prepared.previews, &last_answers)?;
            prepared.json = format!("{}\n", row.to_json());
        }
        Ok(Outcome::Prepared(Box::new(prepared)))
    }

    /// Prepares a held-out row: it is never rewritten, and its last answer is scored after the thinking.
    pub(super) fn heldout(&self, mut row: Row) -> Result<Result<Heldout, DataError>, DataError> {
        add_system(&mut row, self.run.data.system.as_deref());
        let turns = loss_turns(&row.messages, Turns::Last);
        let Some(&answer) = turns.first().filter(|_| row.preference != Preference::Unwanted) else {
            return Ok(Ok(Heldout::Excluded));
        };
        let (sample, asked) = match self.scored(&row, answer) {
            Ok(scored) => scored,
            Err(error) => return with_origin(error, &row.origin).map(Err),
        };
        Ok(Ok(match self.fit(sample, &row.origin)? {
            Fitted::Whole(sample) => Heldout::Scored(sample, asked),
            Fitted::Cut(sample) => Heldout::Cut(sample, asked),
            Fitted::Skipped | Fitted::NothingLeft => Heldout::TooLong,
        }))
    }

    fn scored(&self, row: &Row, answer: usize) -> Result<(Sample, Option<HeldoutPrompt>), DataError> {
        if is_text(row) {
            return Ok((self.encoder.plain(&row.messages[answer].content, self.text_end)?, None));
        }
        let Texts { texts, .. } = segments(&self.template, &row.messages, &row.tools, &[answer])?;
        let parts = texts.concat();
        let mut sample = self.encoder.sample(&parts, &[], &[])?;
        let asked = HeldoutPrompt { text: question(&row.messages[..answer]), ids: sample.prompt().to_vec() };
        if let ([prompt, answer], Some(loss)) = (parts.as_slice(), sample.loss.first_mut()) {
            let thought = thinking::answer_start(&prompt.text, &answer.text).unwrap_or(0);
            let start = loss.start + self.encoder.tokens_before(&answer.text, thought)?;
            loss.start = start.min(loss.end.saturating_sub(1));
        }
        Ok((sample, Some(asked)))
    }

    /// Renders and tokenizes a row. `known` are answers that were already tokenized for their previews.
    fn samples(
        &self,
        row: &Row,
        turns: &[usize],
        previews: &[Preview],
        known: &[Tokenized],
    ) -> Result<Rendered, DataError> {
        if is_text(row) {
            let text = |&turn: &usize| {
                Ok::<_, DataError>((self.encoder.plain(&row.messages[turn].content, self.text_end)?, turn))
            };
            return Ok(Rendered {
                samples: turns.iter().map(text).collect::<Result<_, DataError>>()?,
                ..Rendered::default()
            });
        }
        let as_text = self.run.lookahead.preview_level == PreviewLevel::Text || previews.is_empty();
        let marked = if as_text { Cow::Borrowed(&row.messages) } else { Cow::Owned(marked(&row.messages, previews)) };
        let Texts { texts, remarks } = segments(&self.template, &marked, &row.tools, turns)?;
        let known = if as_text { known } else { &[] };
        let (mut shown, mut turns, mut samples) = (Vec::new(), turns.iter(), Vec::new());
        for parts in &texts {
            let (mut last, mut weights) = (0, Vec::new());
            for (pair, &turn) in parts.chunks(2).zip(turns.by_ref()) {
                last = turn;
                weights.push(row.messages[turn].weight);
                let preview = previews.iter().find(|preview| !as_text && preview.turn + 1 == turn);
                if let ([prompt, answer], Some(preview)) = (pair, preview) {
                    let text = &row.messages[preview.turn].content[preview.start..];
                    shown.push(self.encoder.preview(&prompt.text, &answer.text, text)?);
                }
            }
            // A separate text also contains all earlier turns with their previews.
            samples.push((weighted(self.encoder.sample(parts, &shown, known)?, weights)?, last));
        }
        Ok(Rendered { samples, remarks })
    }

    fn fit(&self, sample: Sample, origin: &Origin) -> Result<Fitted, DataError> {
        let max_tokens = self.max_tokens;
        fit(sample, max_tokens, self.run.data.on_too_long).map_err(|tokens| DataError::TooLong {
            origin: origin.clone(),
            tokens,
            max_tokens,
            by_model: self.run.data.max_tokens.is_none(),
        })
    }

    /// Number of tokens that LookAhead added to the samples that end with these answers. Each sample contains the
    /// previews of all its turns.
    fn preview_tokens(
        &self,
        messages: &[Message],
        previews: &[Preview],
        last_answers: &[usize],
    ) -> Result<u64, DataError> {
        let mut tokens = 0;
        for preview in previews {
            let added = match self.run.lookahead.mode {
                LookAheadMode::Virtual => self.virtual_tokens,
                LookAheadMode::Real | LookAheadMode::Off => {
                    self.encoder.count(&messages[preview.turn].content[preview.added..])?
                }
            };
            tokens += added * last_answers.iter().filter(|answer| **answer > preview.turn).count();
        }
        Ok(tokens as u64)
    }
}

/// The sample with a weight for each answer.
fn weighted(sample: Sample, weights: Vec<f32>) -> Result<Sample, DataError> {
    if weights.iter().all(|weight| *weight == 1.0) {
        return Ok(sample);
    }
    if weights.len() != sample.loss.len() {
        return Err(DataError::Template("the chat template gives an answer no tokens: set its weight to 0".into()));
    }
    Ok(Sample { weights, ..sample })
}

/// Gives a conversation this system prompt, unless it has its own.
pub(super) fn add_system(row: &mut Row, system: Option<&str>) {
    if let Some(system) = system
        && !is_text(row)
        && row.messages.iter().all(|m| m.role != Role::System)
    {
        row.messages.insert(0, Message::new(Role::System, system));
    }
}

/// Whether a row is a plain text.
pub(super) fn is_text(row: &Row) -> bool {
    matches!(row.shape, Shape::Text { .. })
}

/// The conversation with a mark in place of each preview.
fn marked(messages: &[Message], previews: &[Preview]) -> Vec<Message> {
    let mut marked = messages.to_vec();
    for preview in previews {
        marked[preview.turn].content.truncate(preview.start);
        marked[preview.turn].content.push(SPLICE_MARK);
    }
    marked
}

/// The last user turn, which is the prompt as a user sees it.
pub(super) fn question(messages: &[Message]) -> String {
    messages.iter().rfind(|m| m.role == Role::User).map_or_else(String::new, |m| m.content.clone())
}

/// Adds the row to the error: `Ok` for an error of the row, `Err` for one of the tokenizer.
pub(super) fn with_origin(error: DataError, origin: &Origin) -> Result<DataError, DataError> {
    match error {
        DataError::Template(problem) => Ok(DataError::Template(format!("{origin}: {problem}"))),
        other => Err(other),
    }
}

fn rewritten_before(origin: &Origin, settings: &LookAhead) -> DataError {
    let connector = settings.connector.trim();
    DataError::LookAheadTwice(format!(
        "{origin}: a user turn already ends with `{connector}` and the beginning of the answer, so the rows were rewritten \
         before; take the original rows, or set lookahead.mode = \"off\""
    ))
}
