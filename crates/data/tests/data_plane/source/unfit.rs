//! Rows that must never be trained by mistake.

use super::{auto, error_of, read_bytes, rows_of, texts};
use ballast_data::row::Role;
use ballast_data::source::SourceSettings;
use ballast_runfile::{OnBadRow, RowFormat};

fn with(fields: &str) -> String {
    format!("{{\"prompt\": \"p\", \"completion\": \"c\", {fields}}}\n")
}

#[test]
fn pictures_sounds_and_films_are_refused_by_name() {
    for fields in [
        r#""images": ["a.png"]"#,
        r#""image": "a.png""#,
        r#""image": {"bytes": null, "path": null}"#,
        r#""audio": {"path": "a.wav"}"#,
        r#""videos": ["a.mp4"]"#,
    ] {
        let name = fields.split('"').nth(1).unwrap();
        let error = error_of(with(fields).as_bytes(), auto());
        assert!(error.contains(&format!("field `{name}` holds what the model would not see")), "{error}");
    }
    for none in [r#""images": []"#, r#""images": null"#, r#""image": """#, r#""images": [null]"#] {
        assert_eq!(rows_of(&with(none)).len(), 1, "{none}");
    }
}

#[test]
fn answers_that_are_not_wanted_are_refused_and_may_be_left_out() {
    let text = [
        with("\"label\": true"),
        with("\"label\": false"),
        with("\"label\": \"False\""),
        with("\"label\": null"),
        with("\"label\": 0"),
    ]
    .concat();
    let error = error_of(text.as_bytes(), auto());
    assert!(error.starts_with("rows.jsonl, line 2: field `label` is false") && error.contains("on_bad_row"), "{error}");
    let (rows, bad) = read_bytes(text.as_bytes(), SourceSettings { on_bad_row: OnBadRow::Skip, ..auto() }).unwrap();
    assert_eq!((rows.len(), bad.count), (2, 3));
}

#[test]
fn compared_answers_are_refused_unless_one_is_named() {
    let row = br#"{"prompt": "p", "chosen": "good", "rejected": "bad"}"#;
    let error = error_of(row, auto());
    assert!(error.contains("field `chosen`: the row compares two answers"), "{error}");
    let named = SourceSettings {
        format: RowFormat::Fields,
        prompt_field: Some("prompt"),
        answer_field: Some("chosen"),
        ..auto()
    };
    assert_eq!(read_bytes(row, named).unwrap().0[0].messages[1].content, "good");
    let row = br#"{"Prompt": "p", "Chosen": "good", "Rejected": "bad"}"#;
    let error = error_of(row, auto());
    assert!(error.contains("field `Chosen`: ") && error.contains("data.answer_field = \"Chosen\""), "{error}");
    let as_written = SourceSettings { prompt_field: Some("Prompt"), answer_field: Some("Chosen"), ..named };
    assert_eq!(read_bytes(row, as_written).unwrap().0[0].messages[1].content, "good");
    // As UltraFeedback has them: each answer with its question before it.
    let turns = |answer: &str| {
        format!(r#"[{{"role": "user", "content": "p"}}, {{"role": "assistant", "content": "{answer}"}}]"#)
    };
    let row = format!(r#"{{"prompt": "p", "chosen": {}, "rejected": {}}}"#, turns("good"), turns("bad"));
    assert_eq!(texts(&read_bytes(row.as_bytes(), named).unwrap().0[0]), [(Role::User, "p"), (Role::Assistant, "good")]);
    let other = row.replacen("\"p\"", "\"q\"", 1);
    let error = error_of(other.as_bytes(), named);
    assert!(error.contains("field `chosen` begins with a user turn that is not the question's"), "{error}");
}
