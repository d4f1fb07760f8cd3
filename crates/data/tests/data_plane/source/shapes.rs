//! The shapes that rows come in.

use super::{auto, error_of, read_bytes, rows_of, texts};
use ballast_data::row::Role::{self, Assistant, System, User};
use ballast_data::row::{Row, Shape};
use ballast_data::source::SourceSettings;
use ballast_runfile::RowFormat;

fn check(cases: &[(&str, &[(Role, &str)])]) {
    for (line, expected) in cases {
        assert_eq!(texts(&rows_of(line)[0]), *expected, "{line}");
    }
}

#[test]
fn questions_and_answers_have_many_names() {
    check(&[
        (r#"{"query": "q", "response": "r"}"#, &[(User, "q"), (Assistant, "r")]),
        (r#"{"question": "q", "answer": "a", "id": 7}"#, &[(User, "q"), (Assistant, "a")]),
        (r#"{"prompt": "q", "response": "a"}"#, &[(User, "q"), (Assistant, "a")]),
        (r#"{"input": "q", "output": "a"}"#, &[(User, "q"), (Assistant, "a")]),
        // Dolly
        (
            r#"{"instruction": "i", "context": "c", "response": "r", "category": "x"}"#,
            &[(User, "i\nc"), (Assistant, "r")],
        ),
        (r#"{"instruction": "i", "context": "", "response": "r"}"#, &[(User, "i"), (Assistant, "r")]),
        // OpenOrca
        (
            r#"{"system_prompt": "s", "question": "q", "response": "r"}"#,
            &[(System, "s"), (User, "q"), (Assistant, "r")],
        ),
        (r#"{"Question": "q", "ANSWER": "a"}"#, &[(User, "q"), (Assistant, "a")]),
        (r#"{"system": "s", "prompt": "p", "completion": "c"}"#, &[(System, "s"), (User, "p"), (Assistant, "c")]),
    ]);
}

#[test]
fn two_answers_under_two_names_are_a_question_to_the_user() {
    let error = error_of(br#"{"question": "q", "answer": "a", "response": "r"}"#, auto());
    assert!(error.contains("cannot tell which of the fields `response` and `answer` to read"), "{error}");
    // Names that differ in letter case alone are taken as they are.
    let error = error_of(br#"{"Prompt": "p", "PROMPT": "q", "completion": "c"}"#, auto());
    assert!(error.contains("the fields `Prompt`, `PROMPT`, `completion`"), "{error}");
    assert_eq!(rows_of(r#"{"Prompt": "x", "prompt": "p", "completion": "c"}"#)[0].messages[0].content, "p");
}

#[test]
fn earlier_turns_stand_in_a_history() {
    let earlier = [(User, "a"), (Assistant, "b"), (User, "q"), (Assistant, "r")];
    check(&[
        (r#"{"query": "q", "response": "r", "history": [["a", "b"]]}"#, &earlier),
        (r#"{"instruction": "q", "output": "r", "history": [["a", "b"]]}"#, &earlier),
        (
            r#"{"query": "q", "response": "r", "history": [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]}"#,
            &earlier,
        ),
        (
            r#"{"system": "s", "query": "q", "response": "r", "history": null}"#,
            &[(System, "s"), (User, "q"), (Assistant, "r")],
        ),
    ]);
    let error = error_of(br#"{"query": "q", "response": "r", "history": [["a"]]}"#, auto());
    assert!(error.ends_with("`history[0]` is not a question and its answer, two strings"), "{error}");
}

#[test]
fn of_turns_in_prompt_and_completion_the_completion_is_learned() {
    let rows = rows_of(
        r#"{"prompt": [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}, {"role": "user", "content": "c"}], "completion": [{"role": "assistant", "content": "d"}]}"#,
    );
    assert_eq!(texts(&rows[0]), [(User, "a"), (Assistant, "b"), (User, "c"), (Assistant, "d")]);
    let learned: Vec<bool> = rows[0].messages.iter().filter(|m| m.role == Assistant).map(|m| m.weight > 0.0).collect();
    assert_eq!(learned, [false, true]);
}

#[test]
fn a_conversation_may_be_a_bare_list() {
    let turns = r#"[{"from": "human", "value": "u"}, {"from": "gpt", "value": "a"}]"#;
    for text in
        [turns.to_owned(), format!("[{turns}]"), format!("{turns}\n{turns}\n"), format!("{{\"dialogue\": {turns}}}")]
    {
        assert_eq!(texts(&rows_of(&text)[0]), [(User, "u"), (Assistant, "a")], "{text}");
    }
}

#[test]
fn a_text_is_learned_as_it_stands() {
    let rows = rows_of(r#"{"text": "t", "url": "u"}"#);
    assert_eq!((&rows[0].shape, texts(&rows[0])), (&Shape::Text { field: "text".into() }, vec![(Assistant, "t")]));
    // Alpaca has the whole prompt as `text` beside its parts.
    assert_eq!(rows_of(r#"{"instruction": "i", "output": "o", "text": "t"}"#)[0].shape, Shape::Alpaca);
    let text = SourceSettings { format: RowFormat::Text, ..auto() };
    let (rows, _) = read_bytes(br#"{"instruction": "i", "output": "o", "text": "t"}"#, text).unwrap();
    assert_eq!(texts(&rows[0]), [(Assistant, "t")]);
    // Half of a row for classification would be learned.
    assert!(error_of(br#"{"text": "t", "label": 1}"#, auto()).contains("cannot tell the shape"));
}

#[test]
fn rows_of_several_shapes_may_share_a_file() {
    let rows = rows_of(concat!(
        r#"{"prompt": "p", "completion": "c"}"#,
        "\n",
        r#"{"messages": [{"role": "user", "content": "u"}, {"role": "assistant", "content": "a"}], "prompt": null}"#,
        "\n",
        r#"{"messages": null, "prompt": "q", "completion": "d"}"#,
    ));
    assert_eq!(rows.iter().map(|row| row.messages[0].content.as_str()).collect::<Vec<_>>(), ["p", "u", "q"]);
    // A row that lacks its answer is not taken for one of another shape.
    let error = error_of(br#"{"prompt": "p", "completion": null, "text": "p c"}"#, auto());
    assert!(error.ends_with("field `completion` is null or an empty cell"), "{error}");
}

#[test]
fn what_was_written_is_read_again() {
    let lines = [
        r#"{"query": "q", "response": "r", "history": [["a", "b"]], "system": "s"}"#,
        r#"{"system": "s", "prompt": "p", "completion": "c"}"#,
        r#"{"instruction": "i", "input": "n", "output": "o", "history": [["a", "b"]]}"#,
        r#"{"prompt": [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}, {"role": "user", "content": "c"}], "completion": [{"role": "assistant", "content": "d"}]}"#,
        r#"{"messages": [{"role": "user", "content": "u"}, {"role": "assistant", "content": "x", "weight": 0}, {"role": "user", "content": "v"}, {"role": "assistant", "reasoning_content": "r", "content": "a"}]}"#,
        r#"{"conversations": [{"from": "human", "value": "u"}, {"from": "function_call", "value": "{\"name\": \"f\", \"arguments\": {}}"}, {"from": "observation", "value": "7"}, {"from": "gpt", "value": "a"}], "tools": "[{\"name\": \"f\"}]"}"#,
        r#"{"text": "t"}"#,
        r#"{"messages": [{"role": "user", "content": "u"}, {"role": "assistant", "tool_calls": [{"id": "1", "function": {"name": "f", "arguments": "{}"}}]}, {"role": "tool", "name": "f", "tool_call_id": "1", "content": "7"}, {"role": "assistant", "content": "a"}]}"#,
    ];
    let without_origin = |row: &Row| (row.messages.clone(), row.tools.clone());
    let rows: Vec<Row> = lines.iter().flat_map(|line| rows_of(line)).collect();
    let written: String = rows.iter().map(|row| format!("{}\n", row.to_json())).collect();
    let again = rows_of(&written);
    assert_eq!(
        again.iter().map(without_origin).collect::<Vec<_>>(),
        rows.iter().map(without_origin).collect::<Vec<_>>(),
        "{written}"
    );
}
