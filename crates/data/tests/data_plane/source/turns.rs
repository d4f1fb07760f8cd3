//! What turns hold beside their text: reasoning, calls of tools and their results, and whether they are learned.

use super::{auto, error_of, rows_of, texts, warnings_of};
use ballast_data::row::{Message, Role};
use serde_json::{Value, json};

fn turns(turns: Value) -> Vec<Message> {
    rows_of(&json!({ "messages": turns }).to_string()).remove(0).messages
}

fn refusal(turns: Value) -> String {
    error_of(json!({ "messages": turns }).to_string().as_bytes(), auto())
}

/// An exchange whose answer has these fields too.
fn answered(fields: Value) -> Value {
    let mut answer = json!({ "role": "assistant", "content": "a" });
    answer.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!([{ "role": "user", "content": "u" }, answer])
}

#[test]
fn roles_are_known_in_any_letter_case_and_by_their_other_names() {
    for (user, assistant) in [("User", "Assistant"), ("HUMAN", "GPT"), ("prompter", "bot"), ("user ", "model")] {
        let read = turns(json!([{ "role": user, "content": "u" }, { "role": assistant, "content": "a" }]));
        assert_eq!([read[0].role, read[1].role], [Role::User, Role::Assistant]);
    }
    let read = turns(json!([{ "Role": "user", "Content": "u" }, { "Role": "assistant", "Content": "a" }]));
    assert_eq!(read[1].content, "a");
}

#[test]
fn a_weight_says_whether_an_answer_is_learned() {
    for (field, value, learned) in [
        ("weight", json!(0), false),
        ("weight", json!(1), true),
        ("weight", json!(0.0), false),
        ("weight", json!(null), true),
        ("train", json!(false), false),
        ("train", json!(true), true),
        ("loss_weight", json!(0), false),
    ] {
        assert_eq!(turns(answered(json!({ field: value })))[1].weight, f32::from(learned), "{field} {value}");
    }
    let error = refusal(answered(json!({ "weight": -0.5 })));
    assert!(
        error.contains("`messages[1]`: field `weight` is -0.5; a weight is true, false, or a number from 0"),
        "{error}"
    );
}

#[test]
fn reasoning_has_three_names() {
    for field in ["reasoning_content", "thinking", "reasoning"] {
        let read = turns(answered(json!({ field: "because" })));
        assert_eq!((read[1].reasoning.as_deref(), read[1].content.as_str()), (Some("because"), "a"));
    }
    assert_eq!(turns(answered(json!({ "reasoning": "", "thinking": null })))[1].reasoning, None);
}

#[test]
fn calls_have_one_form_however_they_are_written() {
    let call = json!({ "id": "c", "type": "function", "function": { "name": "f", "arguments": { "x": 1 } } });
    let function = json!({ "name": "f", "arguments": { "x": 1 } });
    for written in [
        json!([call]),
        json!([{ "id": "c", "function": { "name": "f", "arguments": "{\"x\": 1}" } }]),
        json!([{ "id": "c", "type": "function", "function": { "name": "f", "arguments": { "x": 1, "y": null } } }]),
        json!(json!([call]).to_string()),
    ] {
        let read = turns(json!([
            { "role": "user", "content": "u" }, { "role": "assistant", "content": null, "tool_calls": written }
        ]));
        assert_eq!((&read[1].tool_calls, read[1].content.as_str()), (&vec![call.clone()], ""), "{written}");
    }
    let old = turns(json!([{ "role": "user", "content": "u" }, { "role": "assistant", "function_call": function }]));
    assert_eq!(old[1].tool_calls, [json!({ "type": "function", "function": function })]);
    for (calls, problem) in [
        (
            json!([{ "function": { "name": "f", "arguments": "x=1" } }]),
            "the arguments of `f` are text that is not valid JSON",
        ),
        (
            json!([{ "function": { "name": "f", "arguments": [1] } }]),
            "the arguments of `f` are an array, not an object",
        ),
        (json!([{ "id": "c" }]), "a call without a `name`"),
        (json!(3), "field `tool_calls` is a number, not an array"),
    ] {
        let error = refusal(answered(json!({ "tool_calls": calls })));
        assert!(error.contains("`messages[1]`: ") && error.contains(problem), "{error}");
    }
}

#[test]
fn results_of_tools_are_turns_of_their_own() {
    let read = turns(json!([
        { "role": "user", "content": "u" },
        { "role": "assistant", "tool_calls": [{ "id": "c", "function": { "name": "f", "arguments": {} } }] },
        { "role": "tool", "name": "f", "tool_call_id": "c", "content": "7" },
        { "role": "assistant", "content": "a" },
    ]));
    let result = &read[2];
    assert_eq!(
        (result.role, result.name.as_deref(), result.tool_call_id.as_deref()),
        (Role::Tool, Some("f"), Some("c"))
    );
}

#[test]
fn sharegpt_has_calls_results_and_tools_as_texts() {
    let row = json!({
        "conversations": [
            { "from": "human", "value": "How warm?" },
            { "from": "function_call", "value": "{\"name\": \"measure\", \"arguments\": {\"room\": 1}}" },
            { "from": "observation", "value": "{\"celsius\": 20}" },
            { "from": "gpt", "value": "20 degrees." },
        ],
        "tools": "[{\"name\": \"measure\", \"parameters\": {\"type\": \"object\"}}]",
    });
    let rows = rows_of(&row.to_string());
    let expected = [
        (Role::User, "How warm?"),
        (Role::Assistant, ""),
        (Role::Tool, "{\"celsius\": 20}"),
        (Role::Assistant, "20 degrees."),
    ];
    assert_eq!(texts(&rows[0]), expected);
    assert_eq!(
        rows[0].messages[1].tool_calls,
        [json!({ "type": "function", "function": { "name": "measure", "arguments": { "room": 1 } } })]
    );
    assert_eq!(
        rows[0].tools,
        [json!({ "type": "function", "function": { "name": "measure", "parameters": { "type": "object" } } })]
    );
}

#[test]
fn fields_that_are_nearly_known_are_told_of() {
    let row = |extra: &str| format!("{{\"instruction\": \"i\", \"output\": \"o\"{extra}}}\n");
    let text = [
        row(""),
        row(", \"sytem\": \"s\""),
        row(", \"imput\": \"n\""),
        row(", \"sytem\": \"s\""),
        row(", \"source\": \"x\""),
    ];
    assert_eq!(
        warnings_of(&text.concat()),
        [
            "2 rows have a field `sytem`, which is not read; did you mean `system`? (the first: rows.jsonl, line 2)",
            "1 row has a field `imput`, which is not read; did you mean `input`? (rows.jsonl, line 3)",
        ]
    );
    let turns = answered(json!({ "wieght": 0 }));
    assert!(
        warnings_of(&json!({ "messages": turns }).to_string())[0]
            .contains("`wieght`, which is not read; did you mean `weight`?")
    );
    let row = json!({ "messages": answered(json!({})), "loss_weight": 0, "height": 3, "labels": [1] }).to_string();
    assert_eq!(
        warnings_of(&row),
        ["1 row has a field `loss_weight`, which is not read: it belongs into a turn (rows.jsonl, line 1)"]
    );
    let reasons = json!({ "prompt": "p", "completion": "c", "reasoning": "r" }).to_string();
    assert!(warnings_of(&reasons)[0].starts_with("1 row has a field `reasoning`, which is not read"));
}
