//! Rows with rejected, unwanted and weighted answers.

use super::support::{byte_model, run, write_rows};
use ballast_data::{DataError, PreparedSet, ROWS_FILE, Sample, prepare_with};
use ballast_runfile::{AvoidLoss, LookAheadMode, Objective, OnTooLong, Paths, RunFile, Turns};
use serde_json::{Value, json};

fn plain(run: &mut RunFile) {
    run.lookahead.mode = LookAheadMode::Off;
}

fn dpo(run: &mut RunFile) {
    plain(run);
    run.train.objective = Objective::Dpo;
}

fn avoid(run: &mut RunFile) {
    (run.lookahead.mode, run.avoid.loss) = (LookAheadMode::Virtual, AvoidLoss::Emd);
}

/// Prepares rows, and checks that the cache and the written rows give the same set.
fn prepare(rows: &[Value], set_up: impl Fn(&mut RunFile)) -> Result<PreparedSet, DataError> {
    let directory = tempfile::tempdir().unwrap();
    write_rows(directory.path(), "train.jsonl", rows);
    let mut run = run(directory.path(), "train.jsonl");
    set_up(&mut run);
    let set = prepare_with(&run, &byte_model(), &|_| {})?;
    assert_eq!(prepare_with(&run, &byte_model(), &|_| {}).unwrap(), set);
    set.write_rows(directory.path()).unwrap();
    plain(&mut run);
    run.data.train = Paths::One(directory.path().join(ROWS_FILE));
    assert_eq!(prepare_with(&run, &byte_model(), &|_| {}).unwrap().sha256, set.sha256);
    Ok(set)
}

fn turn(role: &str, content: &str) -> Value {
    json!({ "role": role, "content": content })
}

/// The sample of an ordinary row with this answer.
fn answered(answer: &str) -> Vec<Sample> {
    prepare(&[json!({ "system": "S", "prompt": "Q", "completion": answer })], plain).unwrap().samples
}

#[test]
fn pairs_of_other_trainers_give_the_samples_of_ordinary_rows() {
    let [system, user, good, bad] =
        [turn("system", "S"), turn("user", "Q"), turn("assistant", "good"), turn("assistant", "bad")];
    let said = |from, value| json!({ "from": from, "value": value });
    for row in [
        json!({ "prompt": json!([system, user]).to_string(), "chosen": good.to_string(), "rejected": "bad" }),
        json!({ "system": "S", "conversations": json!([said("human", "Q")]).to_string(), "chosen": "good", "rejected": "bad" }),
        json!({ "system": "S", "prompt": "Q", "chosen": "good", "rejected": "bad" }),
        json!({ "System": "S", "Question": "Q", "Chosen": "good", "Rejected": "bad" }),
        json!({ "system": "S", "instruction": "Q", "input": "", "chosen": "good", "rejected": "bad" }),
        json!({ "prompt": [system, user], "chosen": [good], "rejected": [bad] }),
        json!({ "chosen": [system, user, good], "rejected": [system, user, bad] }),
        json!({ "system": "S", "chosen": json!([user, good]).to_string(), "rejected": json!([user, bad]).to_string() }),
        json!({ "system": "S", "prompt": "Q", "messages": [user, good], "chosen": [user, good], "rejected": [user, bad] }),
        json!({ "system": "S", "conversations": [said("human", "Q")], "chosen": said("gpt", "good"), "rejected": said("gpt", "bad") }),
        json!({ "messages": [system, user, good], "rejected_response": "bad" }),
        json!({ "system": "S", "query": "Q", "response": "good", "rejected_response": "bad" }),
    ] {
        let set = prepare(std::slice::from_ref(&row), dpo).unwrap();
        assert_eq!((set.samples, set.unwanted, set.warnings), (answered("good"), answered("bad"), vec![]), "{row}");
    }
}

#[test]
fn a_row_that_is_no_pair_is_refused_by_its_field() {
    let of = |question| [turn("user", question), turn("assistant", "A")];
    let weighted = json!({ "role": "assistant", "content": "A", "weight": 0.5 });
    let calling = |call| [turn("assistant", call), turn("tool", "Result"), turn("assistant", "Done")];
    for (row, expected) in [
        (json!({ "prompt": "Q", "completion": "A" }), "field `rejected` is missing"),
        (json!({ "prompt": "Q", "rejected": "A" }), "field `chosen` is missing"),
        (json!({ "prompt": "Q", "chosen": 1, "rejected": "A" }), "field `chosen` is a number"),
        (json!({ "prompt": "Q", "chosen": "A", "rejected": [] }), "field `rejected` has no answer"),
        (json!({ "chosen": "A", "rejected": "B" }), "the row has no prompt"),
        (json!({ "chosen": of("Q"), "rejected": of("R") }), "field `rejected` has another prompt"),
        (json!({ "prompt": "Q", "chosen": weighted, "rejected": "B" }), "without weights"),
        (json!({ "prompt": "R", "chosen": of("Q"), "rejected": of("Q") }), "neither repeats the prompt"),
        (
            json!({ "messages": [turn("user", "Q"), turn("assistant", "X")], "chosen": of("Q"), "rejected": of("Q") }),
            "neither repeats the prompt",
        ),
        (
            json!({ "prompt": "Q", "chosen": calling("A"), "rejected": calling("B") }),
            "differ only before their last turn",
        ),
        (json!({ "prompt": of("Q"), "chosen": "B", "rejected": "C" }), "neither repeats the prompt"),
        (
            json!({ "prompt": "Q", "chosen": "[{'role': 'assistant', 'content': 'A'}]", "rejected": "B" }),
            "not valid JSON",
        ),
    ] {
        let error = prepare(&[row], dpo).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("line 1"), "{error}");
    }
}

#[test]
fn a_pair_is_left_out_whole_when_one_answer_is_too_long() {
    let long = "x".repeat(200);
    let pair =
        |chosen: &str, rejected: &str| json!({ "system": "S", "prompt": "Q", "chosen": chosen, "rejected": rejected });
    let set = prepare(&[pair("a", &long), pair(&long, "b"), pair("good", "bad")], |run| {
        dpo(run);
        (run.data.max_tokens, run.data.on_too_long) = (Some(150), OnTooLong::Skip);
    });
    let set = set.unwrap();
    assert_eq!((set.samples, set.unwanted, set.stats.skipped), (answered("good"), answered("bad"), 2));
}

#[test]
fn unwanted_answers_are_kept_apart_and_get_no_preview() {
    let row = |answer, label: Value| json!({ "system": "S", "prompt": "Q", "completion": answer, "label": label });
    let labelled = prepare(&[row("bad", json!("FALSE")), row("good", json!(1))], avoid).unwrap();
    assert_eq!((labelled.unwanted, labelled.stats.samples, labelled.stats.rewritten), (answered("bad"), 1, 1));
    let pair = json!({ "system": "S", "prompt": "Q", "chosen": "good", "rejected": "bad" });
    assert_eq!(prepare(&[pair], avoid).unwrap().sha256, labelled.sha256);
    let error = |label| prepare(&[row("A", label)], avoid).unwrap_err().to_string();
    assert!(error(json!("unsafe")).contains("an answer is wanted (true or 1) or not"));
    assert!(error(Value::Null).contains("field `label` is null"));
    assert!(error(json!(true)).contains("1 wanted and 0 unwanted"));
    assert!(error(json!(false)).contains("0 wanted and 1 unwanted"));
}

#[test]
fn each_answer_keeps_its_weight() {
    let of = |weights: [f64; 3]| {
        let turns =
            weights.map(|weight| [turn("user", "Q"), json!({ "role": "assistant", "content": "A", "weight": weight })]);
        prepare(&[json!({ "messages": turns.concat() })], |run| run.data.train_turns = Turns::All).unwrap()
    };
    let (weighted, whole) = (of([0.25, 0.0, 2.0]), of([1.0, 0.0, 1.0]));
    assert_eq!(weighted.samples, [Sample { weights: vec![0.25, 2.0], ..whole.samples[0].clone() }]);
    assert_ne!(weighted.sha256, whole.sha256);
}

#[test]
fn only_the_last_answer_of_a_conversation_is_unwanted() {
    let turns = [turn("user", "Q"), turn("assistant", "No."), turn("user", "Please"), turn("assistant", "bad")];
    let rows = [true, false].map(|label| json!({ "messages": turns, "label": label }));
    let set = prepare(&rows, |run| (run.avoid.loss, run.data.train_turns) = (AvoidLoss::Emd, Turns::All)).unwrap();
    assert_eq!((set.samples[0].loss.len(), set.unwanted[0].loss.len()), (2, 1));
}
