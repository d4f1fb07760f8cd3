//! Training data, held-out data, probes and templates.

use super::cases::{Case, PREPARE, case};
use crate::scene::Scene;
use flate2::{Compression, write::GzEncoder};
use std::io::Write;

const PREPARED: &str = "{\"prompt\": \"p\", \"completion\": \"c\"}\n";

/// Rows written by pyarrow.
const PARQUET: &[u8] = include_bytes!("../../../../crates/data/tests/fixtures/parquet/messages-zstd.parquet");

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Replaces the rows by conversations.
fn messages(scene: &Scene, messages: &str) {
    scene.write("rows.jsonl", format!("{{\"messages\": {messages}}}\n"));
}

/// Adds a chat template.
fn template(scene: &Scene, text: &str) {
    scene.write("chat.jinja", text);
    scene.add("data", "template = \"chat.jinja\"");
}

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("no such file", "B2001", PREPARE, |s| s.remove("rows.jsonl")),
        case("a folder without data", "B2001", PREPARE, |s| {
            std::fs::create_dir(s.path("rows")).unwrap();
            s.replace("rows.jsonl", "rows");
        }),
        case("a folder with rows to learn and to test", "B2001", PREPARE, |s| {
            std::fs::create_dir(s.path("rows")).unwrap();
            ["rows/train.jsonl", "rows/test.jsonl"].iter().for_each(|name| s.write(name, PREPARED));
            s.replace("rows.jsonl", "rows");
        }),
        case("a pattern that no file matches", "B2001", PREPARE, |s| s.replace("rows.jsonl", "rows-*.jsonl")),
        case("an Excel workbook", "B2001", PREPARE, |s| s.write("rows.jsonl", b"PK\x03\x04\x14\x00\x06\x00")),
        case("a gzip file that is cut off", "B2001", PREPARE, |s| {
            let whole = gzip(&s.read("rows.jsonl"));
            s.write("rows.jsonl", &whole[..whole.len() / 2]);
        }),
        case("a Zstandard file that is none after its first bytes", "B2001", PREPARE, |s| {
            s.write("rows.jsonl", b"\x28\xb5\x2f\xfd and then something else");
        }),
        case("a Parquet file that is cut off", "B2001", PREPARE, |s| {
            s.write("rows.jsonl", &PARQUET[..PARQUET.len() / 2])
        }),
        case("a Parquet file whose pages are damaged", "B2001", PREPARE, |s| {
            let mut damaged = PARQUET.to_vec();
            damaged[4..64].fill(0xFF);
            s.write("rows.jsonl", damaged);
        }),
        case("an array that is cut off", "B2001", PREPARE, |s| {
            s.write("rows.jsonl", "[{\"prompt\": \"p\", \"completion\": \"c\"},");
        }),
        case("an empty file", "B2003", PREPARE, |s| s.write("rows.jsonl", "")),
        case("only malformed rows, and they are skipped", "B2003", PREPARE, |s| {
            s.write("rows.jsonl", "{\"prompt\": \"p\", \"completion\": 1}\n");
            s.add("data", "on_bad_row = \"skip\"\nformat = \"prompt_completion\"");
        }),
        case("a row that is cut off", "B2002", PREPARE, |s| s.row("{\"prompt\": \"p\", \"compl")),
        case("a row that is not JSON", "B2002", PREPARE, |s| s.row("prompt: p")),
        case("a row that is not an object", "B2002", PREPARE, |s| s.row("[1, 2]")),
        case("a row that is not UTF-8", "B2002", PREPARE, |s| s.row(b"{\"prompt\": \"\xff\", \"completion\": \"c\"}")),
        case("a row of 10,000 nested lists", "B2002", PREPARE, |s| s.row("[".repeat(10_000))),
        case("a file in UTF-16 that is damaged", "B2001", PREPARE, |s| {
            s.write("rows.jsonl", b"\xff\xfe{\x00\x00\xd8\x00\xd8");
        }),
        case("a table without a header", "B2002", PREPARE, |s| {
            s.write("rows.csv", "How are you?,Fine.\n");
            s.replace("rows.jsonl", "rows.csv");
        }),
        case("a table with a comma outside of quotes", "B2002", PREPARE, |s| {
            s.write("rows.csv", "prompt,completion\nHow are you?,Fine, thanks.\n");
            s.replace("rows.jsonl", "rows.csv");
        }),
        case("an answer that is not wanted", "B2002", PREPARE, |s| {
            s.row("{\"prompt\": \"p\", \"completion\": \"c\", \"label\": false}");
        }),
        case("two answers to compare", "B2002", PREPARE, |s| {
            s.write("rows.jsonl", "{\"prompt\": \"p\", \"chosen\": \"c\", \"rejected\": \"d\"}\n");
        }),
        case("a row with a picture", "B2002", PREPARE, |s| {
            s.row("{\"prompt\": \"p\", \"completion\": \"c\", \"images\": [\"a.png\"]}");
        }),
        case("an answer with a negative weight", "B2002", PREPARE, |s| {
            messages(
                s,
                "[{\"role\": \"user\", \"content\": \"x\"}, {\"role\": \"assistant\", \"content\": \"y\", \"weight\": -0.5}]",
            );
        }),
        case("a call of a tool that is not JSON", "B2002", PREPARE, |s| {
            messages(
                s,
                "[{\"role\": \"user\", \"content\": \"x\"}, {\"role\": \"assistant\", \"tool_calls\": [{\"function\": {\"name\": \"f\", \"arguments\": \"x=1\"}}]}]",
            );
        }),
        case("a row without the answer", "B2002", PREPARE, |s| s.row("{\"prompt\": \"p\"}")),
        case("an answer that is a number", "B2002", PREPARE, |s| s.row("{\"prompt\": \"p\", \"completion\": 7}")),
        case("an answer that is null", "B2002", PREPARE, |s| s.row("{\"prompt\": \"p\", \"completion\": null}")),
        case("rows of no known shape", "B2002", PREPARE, |s| s.write("rows.jsonl", "{\"q\": \"a\"}\n")),
        case("named fields that the rows lack", "B2002", PREPARE, |s| {
            s.add("data", "format = \"fields\"\nprompt_field = \"question\"\nanswer_field = \"answer\"");
        }),
        case("an unknown role", "B2002", PREPARE, |s| {
            messages(s, "[{\"role\": \"wizard\", \"content\": \"x\"}, {\"role\": \"assistant\", \"content\": \"y\"}]");
        }),
        case("a conversation without an answer", "B2002", PREPARE, |s| {
            messages(s, "[{\"role\": \"user\", \"content\": \"x\"}]");
        }),
        case("an empty conversation", "B2002", PREPARE, |s| messages(s, "[]")),
        case("a message without content", "B2002", PREPARE, |s| messages(s, "[{\"role\": \"user\"}]")),
        case("a sample that is too long", "B2004", PREPARE, |s| s.add("data", "max_tokens = 8")),
        case("no such template", "B2001", PREPARE, |s| s.add("data", "template = \"vicuna\"")),
        case("a template that does not compile", "B2005", PREPARE, |s| template(s, "{% for m in messages %}")),
        case("a template that refuses", "B2005", PREPARE, |s| template(s, "{{ raise_exception('no such order') }}")),
        case("a template without end", "B2005", PREPARE, |s| {
            template(s, "{% for a in range(99999) %}{% for b in range(99999) %}x{% endfor %}{% endfor %}");
        }),
        case("a second LookAhead rewriting", "B2006", PREPARE, |s| {
            std::fs::create_dir(s.path("p")).unwrap();
            s.write("p/rows.jsonl", PREPARED);
            s.write("p/manifest.json", "{\"kind\": \"ballast prepared set\", \"lookahead\": {\"mode\": \"virtual\"}}");
            s.replace("\"rows.jsonl\"", "\"p/rows.jsonl\"");
        }),
        case("previews that show every whole answer", "B2007", PREPARE, |s| {
            s.before("[lookahead]\nmode = \"real\"\ntokens = 100");
            s.write("rows.jsonl", PREPARED);
        }),
        case("a cache that is a file", "B2008", PREPARE, |s| s.write("cache", "")),
        case("more tokens than the base model has positions", "B1004", PREPARE, |s| {
            s.add("data", "max_tokens = 100000")
        }),
        case("a probe longer than the base model takes", "B2004", PREPARE, |s| {
            s.write("probes.jsonl", format!("{{\"prompt\": \"{}\"}}\n", "why ".repeat(5_000)));
            s.before("[eval]\nprobes = \"probes.jsonl\"");
        }),
        case("no probes", "B2003", PREPARE, |s| {
            s.write("probes.jsonl", "\n");
            s.before("[eval]\nprobes = \"probes.jsonl\"");
        }),
        case("held-out rows of which none is left", "B2003", PREPARE, |s| {
            s.write("h.jsonl", "");
            s.before("[eval]\nheldout = \"h.jsonl\"");
        }),
        case("an object without rows", "B2003", PREPARE, |s| {
            s.write("rows.jsonl", "{\n  \"data\": []\n}\n");
        }),
        case("held-out rows that are not there", "B2001", PREPARE, |s| s.before("[eval]\nheldout = \"h.jsonl\"")),
        case("a malformed probe", "B2002", PREPARE, |s| {
            s.write("probes.jsonl", "{\"ask\": \"?\"}\n");
            s.before("[eval]\nprobes = \"probes.jsonl\"");
        }),
    ]
}
