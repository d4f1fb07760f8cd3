//! What follows what: prompts as inference has them, and answers that go on from there.

use super::support::{compile_template, exchange, message, model_template};
use ballast_data::remark::Remark;
use ballast_data::row::Message;
use ballast_data::segment::{Texts, segments};
use ballast_data::template::Tools;
use serde_json::{Map, Value, json};

/// Two questions; only the second answer has reasoning.
fn questions() -> Vec<Message> {
    let turns = [
        json!({ "role": "system", "content": "S" }),
        json!({ "role": "user", "content": "U" }),
        json!({ "role": "assistant", "content": "A" }),
        json!({ "role": "user", "content": "V" }),
        json!({ "role": "assistant", "reasoning_content": "T", "content": "B" }),
    ];
    turns.iter().map(message).collect()
}

fn calls(id: &str) -> Vec<Message> {
    let call =
        json!({ "id": id, "type": "function", "function": { "name": "weather", "arguments": { "city": "Paris" } } });
    let turns = [
        json!({ "role": "user", "content": "Paris?" }),
        json!({ "role": "assistant", "tool_calls": [call] }),
        json!({ "role": "tool", "tool_call_id": id, "content": "14" }),
        json!({ "role": "assistant", "content": "Mild." }),
    ];
    turns.iter().map(message).collect()
}

fn cut(template: &str, variables: Value, messages: &[Message], turns: &[usize]) -> Texts {
    let variables: Map<String, Value> = serde_json::from_value(variables).unwrap();
    segments(&model_template(template, &variables), messages, &[], turns).unwrap()
}

/// Each text as the strings of its prompts and answers.
fn strings(texts: &Texts) -> Vec<Vec<&str>> {
    texts.texts.iter().map(|parts| parts.iter().map(|part| part.text.as_str()).collect()).collect()
}

/// Whatever a template does to earlier turns, what stands before an answer is what `apply_chat_template` gives for it.
#[test]
fn every_prompt_is_that_of_inference() {
    let templates =
        ["qwen3", "qwen2.5", "llama-3.1", "mistral-v0.3", "deepseek-r1", "gemma-3", "olmo-2", "smollm2", "llama-2"];
    for (name, messages) in templates.into_iter().flat_map(|name| [(name, questions()), (name, calls("call00001"))]) {
        let template = model_template(name, &Map::new());
        let turns: Vec<usize> = (0..messages.len()).filter(|&i| messages[i].role.name() == "assistant").collect();
        let Ok(Texts { texts, .. }) = segments(&template, &messages, &[], &turns) else {
            assert!(["gemma-3", "olmo-2", "smollm2", "llama-2"].contains(&name), "{name} knows tools");
            continue;
        };
        let mut answers = turns.iter();
        for parts in &texts {
            let mut before = String::new();
            for pair in parts.chunks(2) {
                let answer = *answers.next().unwrap();
                before += &pair[0].text;
                let asked: Vec<_> = messages[..answer].iter().map(|message| template.turn(message)).collect();
                assert_eq!(before, template.render(&asked, &Tools::default(), true).unwrap(), "{name}");
                assert!(pair[1].loss && pair[1].text.contains(&messages[answer].content), "{name}");
                before += &pair[1].text;
            }
        }
        assert_eq!(answers.next(), None);
    }
}

/// Qwen 3 shows reasoning only behind the last question: no text holds both answers as they are said.
#[test]
fn answers_that_no_text_holds_together_get_one_each() {
    let texts = cut("qwen3", json!({}), &questions(), &[2, 4]);
    let system = "<|im_start|>system\nS<|im_end|>\n<|im_start|>user\nU<|im_end|>\n<|im_start|>assistant\n";
    let later = format!("{system}A<|im_end|>\n<|im_start|>user\nV<|im_end|>\n<|im_start|>assistant\n");
    assert_eq!(
        strings(&texts),
        [vec![system, "<think>\n\n</think>\n\nA<|im_end|>\n"], vec![&*later, "<think>\nT\n</think>\n\nB<|im_end|>\n"]]
    );
    assert_eq!(texts.remarks, [Remark::NoThinking]);
}

/// What the template puts into the prompt is not learned; reasoning that has no place there is told of.
#[test]
fn thinking_that_is_switched_off_is_part_of_the_prompt() {
    let texts = cut("qwen3", json!({ "enable_thinking": false }), &questions(), &[4]);
    let strings = strings(&texts);
    assert!(strings[0][0].ends_with("<|im_start|>assistant\n<think>\n\n</think>\n\n"), "{strings:?}");
    assert_eq!((strings[0][1], texts.remarks.as_slice()), ("B<|im_end|>\n", [Remark::Reasoning].as_slice()));
}

/// The prompt of DeepSeek-R1 opens the thinking; the template shows none in answers, wherever the row has it.
#[test]
fn an_answer_goes_on_with_the_thinking_that_its_prompt_began() {
    let answer = |messages: &[Message]| {
        let texts = cut("deepseek-r1", json!({}), messages, &[messages.len() - 1]);
        let strings = strings(&texts);
        assert!(strings[0][0].ends_with("<｜Assistant｜><think>\n"), "{strings:?}");
        (strings[0][1].to_owned(), texts.remarks.clone())
    };
    let end = "<｜end▁of▁sentence｜>";
    assert_eq!(answer(&questions()), (format!("T\n</think>\n\nB{end}"), vec![]));
    let within = exchange("U", "<think>\nT\n</think>\n\nB");
    assert_eq!(answer(&within), (format!("T\n</think>\n\nB{end}"), vec![]));
    // The words of the thinking stand in the answer, too.
    let echo = exchange("U", "<think>\nB\n</think>\n\nB");
    assert_eq!(answer(&echo), (format!("B\n</think>\n\nB{end}"), vec![]));
    assert_eq!(answer(&exchange("U", "B")), (format!("\n</think>\n\nB{end}"), vec![Remark::NoThinking]));
}

#[test]
fn thinking_that_a_template_takes_out_of_every_answer_is_learned_with_its_tags() {
    let source = "{% for m in messages %}<{{ m.role }}>{{ m.content.split('</think>')[-1] }}{% endfor %}{{ '<assistant>' if add_generation_prompt }}";
    let template = compile_template(source, &Map::new()).unwrap();
    let texts = segments(&template, &exchange("U", "<think>T</think>B"), &[], &[1]).unwrap();
    assert_eq!(strings(&texts), [["<user>U<assistant>", "<think>\nT\n</think>\n\nB"]]);
}

/// Mistral 7B v0.3 shows the system text only in a user turn that comes last.
#[test]
fn the_system_text_stays_where_inference_has_it() {
    let texts = cut("mistral-v0.3", json!({}), &questions(), &[2, 4]);
    assert_eq!(
        strings(&texts),
        [["<s>[INST] S\n\nU[/INST]", " A</s>"], ["<s>[INST] U[/INST] A</s>[INST] S\n\nV[/INST]", " B</s>"]]
    );
    assert_eq!(texts.remarks, [Remark::Reasoning]);
}

#[test]
fn calls_are_learned_and_results_are_not() {
    let texts = cut("qwen2.5", json!({}), &calls("c"), &[1, 3]);
    let [parts] = texts.texts.as_slice() else { panic!("one text holds both") };
    let learned: String = parts.iter().filter(|part| part.loss).map(|part| part.text.as_str()).collect();
    let call = "<tool_call>\n{\"name\": \"weather\", \"arguments\": {\"city\": \"Paris\"}}\n</tool_call><|im_end|>\n";
    assert_eq!(learned, format!("{call}Mild.<|im_end|>\n"));
    assert!(parts[2].text.contains("14"));
}

/// Mistral's templates take ids of nine letters and digits only: rows with others, or with none, get such.
#[test]
fn calls_get_ids_that_the_template_takes() {
    for (id, shown) in [("a1B2c3D4e", "a1B2c3D4e"), ("c", "call00001"), ("", "call00001")] {
        let mut messages = calls(id);
        if id.is_empty() {
            messages[1].tool_calls[0].as_object_mut().unwrap().remove("id");
            messages[2].tool_call_id = None;
        }
        let texts = cut("mistral-v0.3", json!({}), &messages, &[1, 3]);
        let whole: String = strings(&texts).concat().concat();
        assert!(whole.contains(&format!("\"id\": \"{shown}\"")), "{whole}");
        assert!(whole.contains(&format!("\"call_id\": \"{shown}\"")), "{whole}");
    }
}

#[test]
fn what_a_template_does_not_show_is_told_or_refused() {
    let template = model_template("smollm2", &Map::new());
    let tools = [json!({ "type": "function", "function": { "name": "weather" } })];
    let error = segments(&template, &calls("c"), &tools, &[1]).unwrap_err().to_string();
    assert!(error.contains("does not show that the answer calls the tool `weather`"), "{error}");
    // Its result is shown as a turn of its own.
    let texts = segments(&template, &calls("c"), &tools, &[3]).unwrap();
    assert_eq!(texts.remarks, [Remark::Tools, Remark::Calls]);
}

/// Turns in an order in which no answer follows its prompt.
#[test]
fn a_template_that_puts_answers_before_their_prompts_is_refused() {
    let template = compile_template("{% for m in messages[::-1] %}{{ m.content }}{% endfor %}", &Map::new()).unwrap();
    let error = segments(&template, &exchange("U", "A"), &[], &[1]).unwrap_err().to_string();
    assert!(error.contains("from character 0: \"U\", then \"AU\""), "{error}");
}

/// Gemma 4's prompt holds an empty thinking unless it is asked to think; the template shows reasoning in answers all the same.
#[test]
fn no_thinking_follows_a_prompt_that_ended_it() {
    let source = "{% for m in messages %}<{{ m.role }}>{% if m.reasoning_content %}<think>{{ m.reasoning_content }}</think>{% endif %}{{ m.content }}{% endfor %}\
        {{ '<assistant><think></think>' if add_generation_prompt }}";
    let template = compile_template(source, &Map::new()).unwrap();
    let mut messages = exchange("U", "B");
    messages[1].reasoning = Some("T".into());
    let texts = segments(&template, &messages, &[], &[1]).unwrap();
    assert_eq!(strings(&texts), [["<user>U<assistant><think></think>", "B"]]);
    assert_eq!(texts.remarks, [Remark::Reasoning]);
}
