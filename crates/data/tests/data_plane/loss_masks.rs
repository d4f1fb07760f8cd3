//! `docs/reference/loss-masks.md` shows what bears loss under the templates of known models. `BLESS=1` writes it anew.

use super::support::{message, model_template};
use ballast_data::row::{Message, loss_turns};
use ballast_data::segment::{Segment, Texts, segments};
use ballast_runfile::Turns;
use serde_json::{Map, Value, json};
use std::fmt::Write;
use std::path::Path;

const PAGE: &str = "../../docs/reference/loss-masks.md";

const INTRODUCTION: &str = "\
# Loss masks

What a model is trained to say, under the chat templates of eight models: <ins><b>bold and underlined</b></ins> text bears loss, all else is the prompt, exactly as it is at
inference. `ballast prepare run.toml` shows the same for your rows, base model and template.

The rows have two answers each, and `data.train_turns = \"all\"` trains both; with `\"last\"`, the default, only the last one bears loss. The templates here render as the models' own do, but
for the sentences with which some introduce tools, and for `<s>` and `</s>`, which each model spells its own way. A test of the repository renders this page.
";

/// Model, template, variables, whether it knows tools, and what to see.
const MODELS: [(&str, &str, &str, bool, &str); 9] = [
    (
        "Qwen 3",
        "qwen3",
        "{}",
        true,
        "Reasoning is learned with its tags. Within one question nothing of it is dropped, so one text holds both answers.",
    ),
    (
        "Qwen 3, second question",
        "qwen3",
        "{}",
        false,
        "Reasoning before the last question is not shown again, so each answer gets a sample with the prompt that it will have. The first answer has no \
         reasoning and learns an empty one: a warning counts such rows.",
    ),
    (
        "Qwen 2.5",
        "qwen2.5",
        "{}",
        true,
        "The template has no place for reasoning: it is not learned, and a warning says so.",
    ),
    ("Llama 3.1", "llama-3.1", "{}", true, "As Qwen 2.5. The result of the tool is JSON text."),
    (
        "Mistral 7B v0.3",
        "mistral-v0.3",
        "{}",
        true,
        "The system text stands only in a user turn that comes last, so the two prompts differ in their beginning.",
    ),
    (
        "DeepSeek-R1 distilled",
        "deepseek-r1",
        "{}",
        false,
        "The prompt opens the thinking, and the answer goes on from there. The template itself shows no reasoning in answers.",
    ),
    ("Gemma 3", "gemma-3", "{}", false, "The system text begins the first user turn."),
    ("OLMo 2", "olmo-2", "{}", false, "A newline follows an answer only where another turn does, so it bears no loss."),
    ("SmolLM2", "smollm2", "{}", false, "The plain case: turns one after another."),
];

fn with_tools() -> (Vec<Message>, Vec<Value>) {
    let call = json!({ "id": "a1B2c3D4e", "type": "function", "function": { "name": "weather", "arguments": { "city": "Paris" } } });
    let turns = [
        json!({ "role": "system", "content": "Be brief." }),
        json!({ "role": "user", "content": "Is it warm in Paris?" }),
        json!({ "role": "assistant", "reasoning_content": "I look it up.", "tool_calls": [call] }),
        json!({ "role": "tool", "tool_call_id": "a1B2c3D4e", "name": "weather", "content": "{\"celsius\": 14}" }),
        json!({ "role": "assistant", "reasoning_content": "14 is mild.", "content": "It is mild." }),
    ];
    let tool = json!({ "type": "function", "function": { "name": "weather", "parameters": { "type": "object" } } });
    (turns.iter().map(message).collect(), vec![tool])
}

fn with_questions() -> (Vec<Message>, Vec<Value>) {
    let turns = [
        json!({ "role": "system", "content": "Be brief." }),
        json!({ "role": "user", "content": "What is 2 + 2?" }),
        json!({ "role": "assistant", "content": "4" }),
        json!({ "role": "user", "content": "And 4 + 4?" }),
        json!({ "role": "assistant", "reasoning_content": "Twice 4.", "content": "8" }),
    ];
    (turns.iter().map(message).collect(), Vec::new())
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (model, template, variables, tools, note) in MODELS {
        let variables: Map<String, Value> = serde_json::from_str(variables).unwrap();
        let (messages, tools) = if tools { with_tools() } else { with_questions() };
        let turns = loss_turns(&messages, Turns::All);
        let Texts { texts, remarks } =
            segments(&model_template(template, &variables), &messages, &tools, &turns).unwrap();
        let _ = writeln!(page, "\n## {model}\n\n{note}");
        for text in &texts {
            let shown: String = text.iter().map(marked).collect();
            let _ = writeln!(page, "\n<pre>\n{shown}</pre>");
        }
        if !remarks.is_empty() {
            let warnings: Vec<String> = remarks.iter().map(|remark| format!("- 1 row has {}", remark.what())).collect();
            let _ = writeln!(page, "\nWarnings:\n\n{}", warnings.join("\n"));
        }
    }
    page
}

fn marked(segment: &Segment) -> String {
    let text = segment.text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    if segment.loss { format!("<ins><b>{text}</b></ins>") } else { text }
}

#[test]
fn the_page_shows_what_bears_loss() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    let page = page();
    if std::env::var_os("BLESS").is_some() {
        return std::fs::write(path, page).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == page, "docs/reference/loss-masks.md: BLESS=1 writes it anew");
}
