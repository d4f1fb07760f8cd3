//! Rows of several turns under a template that shows reasoning only behind the last question.

use super::support::{byte_model, fixture, run, write_rows};
use ballast_data::template::TemplateSource;
use ballast_data::{ModelText, PreparedSet, ROWS_FILE, Span, prepare_with};
use ballast_runfile::{LookAheadMode, PreviewLevel, RunFile, Turns};
use serde_json::{Value, json};
use tempfile::TempDir;

fn model() -> ModelText {
    let source = String::from_utf8(fixture("templates/qwen3.jinja")).unwrap();
    let plain = byte_model();
    ModelText { chat_template: Some(TemplateSource { source, ..plain.chat_template.unwrap() }), ..byte_model() }
}

fn setup(rows: &[Value]) -> (TempDir, RunFile) {
    let directory = tempfile::tempdir().unwrap();
    write_rows(directory.path(), "train.jsonl", rows);
    let mut run = run(directory.path(), "train.jsonl");
    run.data.train_turns = Turns::All;
    (directory, run)
}

fn prepare(run: &RunFile) -> PreparedSet {
    prepare_with(run, &model(), &|_| {}).unwrap()
}

fn turns(said: &[(&str, &str)]) -> Value {
    json!({ "messages": said.iter().map(|(role, text)| json!({ "role": role, "content": text })).collect::<Vec<_>>() })
}

fn two_answers() -> Value {
    turns(&[
        ("user", "U"),
        ("assistant", "<think>S</think>hello"),
        ("user", "V"),
        ("assistant", "<think>T</think>world"),
    ])
}

/// Prompt and answer of a sample.
fn text(set: &PreparedSet, sample: usize) -> [String; 2] {
    let spans = set.samples[sample].spans(&model().tokenizer).unwrap();
    assert_eq!(spans.iter().map(|span| span.loss).collect::<Vec<_>>(), [false, true]);
    <[Span; 2]>::try_from(spans).unwrap().map(|span| span.text)
}

#[test]
fn a_row_may_give_several_samples() {
    let (directory, mut run) = setup(&[two_answers(), turns(&[("user", "W"), ("assistant", "x")])]);
    let set = prepare(&run);
    assert_eq!((set.stats.rows, set.stats.samples, set.samples.len()), (2, 3, 3));
    let first = "<|im_start|>user\nU<|im_end|>\n<|im_start|>assistant\n";
    let second = format!("{first}hello<|im_end|>\n<|im_start|>user\nV<|im_end|>\n<|im_start|>assistant\n");
    assert_eq!(text(&set, 0), [first, "<think>\nS\n</think>\n\nhello<|im_end|>\n"]);
    assert_eq!(text(&set, 1), [second, "<think>\nT\n</think>\n\nworld<|im_end|>\n".into()]);
    assert_eq!(set.stats.tokens, set.samples.iter().map(|sample| sample.ids.len() as u64).sum::<u64>());
    assert_eq!(set.warnings.len(), 1);
    assert!(set.warnings[0].starts_with("1 row has no reasoning where the chat template puts some"));
    assert!(set.warnings[0].ends_with("line 2)"), "{:?}", set.warnings);

    // A line for each row, which gives the same samples again.
    set.write_rows(directory.path()).unwrap();
    assert_eq!(std::fs::read_to_string(directory.path().join(ROWS_FILE)).unwrap().lines().count(), 2);
    run.data.train = ballast_runfile::Paths::One(directory.path().join(ROWS_FILE));
    assert_eq!(prepare(&run).samples, set.samples);

    run.data.train_turns = Turns::Last;
    assert_eq!(prepare(&run).samples, set.samples[1..]);
}

/// Previews show what is said behind the thinking, also where turns before have theirs, be it as text or as ids.
#[test]
fn every_sample_of_a_row_has_its_previews() {
    let (_directory, mut run) = setup(&[two_answers()]);
    run.lookahead.mode = LookAheadMode::Real;
    run.lookahead.tokens = 2;
    run.lookahead.turns = Turns::All;
    run.lookahead.connector = " Begin:".into();
    for (level, first, second) in [(PreviewLevel::Text, "hello", "wo"), (PreviewLevel::Token, "hello", "wo")] {
        run.lookahead.preview_level = level;
        run.lookahead.force = true;
        let set = prepare(&run);
        let asked = format!("<|im_start|>user\nU Begin:{first}<|im_end|>\n<|im_start|>assistant\n");
        assert_eq!(text(&set, 0), [asked.clone(), "<think>\nS\n</think>\n\nhello<|im_end|>\n".into()]);
        let later =
            format!("{asked}hello<|im_end|>\n<|im_start|>user\nV Begin:{second}<|im_end|>\n<|im_start|>assistant\n");
        assert_eq!(text(&set, 1)[0], later);
        // ` Begin:` is a token a byte; `hello` is one, `wo` two. The first preview stands in both samples.
        assert_eq!(set.stats.preview_tokens, 8 + 8 + 9);
    }
}

/// What a template is told shapes the samples.
#[test]
fn variables_reach_the_template() {
    let (_directory, mut run) = setup(&[turns(&[("user", "U"), ("assistant", "A")])]);
    assert_eq!(text(&prepare(&run), 0)[1], "<think>\n\n</think>\n\nA<|im_end|>\n");
    run.data.template_args.insert("enable_thinking".into(), json!(false));
    let set = prepare(&run);
    assert_eq!(text(&set, 0)[1], "A<|im_end|>\n");
    assert!(set.warnings.is_empty(), "{:?}", set.warnings);
}

/// Held-out answers are scored from where they begin behind the thinking; the prompt for the model stays whole.
#[test]
fn held_out_answers_are_scored_behind_the_thinking() {
    let (directory, mut run) = setup(&[two_answers()]);
    write_rows(directory.path(), "heldout.jsonl", &[turns(&[("user", "U"), ("assistant", "<think>T</think>A")])]);
    run.eval.heldout = Some(directory.path().join("heldout.jsonl"));
    let set = prepare(&run);
    let (sample, loss) = (&set.heldout[0], &set.heldout[0].loss[0]);
    let decode = |ids: &[u32]| model().tokenizer.decode(ids, false).unwrap();
    assert_eq!(decode(&sample.ids[loss.start as usize..loss.end as usize]), "A<|im_end|>\n");
    assert_eq!(decode(&set.heldout_prompts[0].ids), "<|im_start|>user\nU<|im_end|>\n<|im_start|>assistant\n");
}
