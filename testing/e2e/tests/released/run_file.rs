//! Keys and values of run files.

use crate::{read_json, releases};
use ballast_runfile as runfile;
use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::{Value, json};

/// Strings to try as values, in addition to those in the schemas.
const STRINGS: [&str; 22] = [
    "",
    "a name",
    "demo",
    "run-1.b_2",
    "runs/demo",
    "/data/rows.jsonl.gz",
    "../rows.parquet",
    "~/model",
    "~other/model",
    "model.gguf",
    "hf:org/name",
    "hf:org/name/file.gguf",
    "https://example.org/rows",
    "127.0.0.1:0",
    "localhost:7070",
    "[::1]:7070",
    "0.0.0.0:65535",
    "host:7070",
    "s3://bucket/runs/demo",
    "gs://bucket",
    "az://container/a/b",
    "file:///mnt/nfs/demo",
];

struct Schema(Schemas, SchemaIndex);

impl Schema {
    fn new(schema: Value) -> Self {
        let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
        compiler.add_resource("run.json", schema).unwrap();
        let index = compiler.compile("run.json", &mut schemas).unwrap();
        Self(schemas, index)
    }

    fn accepts(&self, run_file: &Value) -> bool {
        self.0.validate(run_file, self.1).is_ok()
    }
}

/// Collects all values, defaults and bounds in a schema.
fn values(schema: &Value, found: &mut Vec<Value>) {
    match schema {
        Value::Object(words) => words.values().for_each(|value| values(value, found)),
        Value::Array(items) => items.iter().for_each(|value| values(value, found)),
        Value::Null => {}
        value => found.push(value.clone()),
    }
}

/// Every key is tried with every value from both schemas. This finds narrower bounds and removed words.
#[test]
fn run_files_may_say_what_they_could_say() {
    let new = runfile::schema();
    let here = Schema::new(new.clone());
    for release in releases() {
        let old: Value = read_json(&release.join("config-schema.json"));
        let there = Schema::new(old.clone());
        let mut all: Vec<Value> = STRINGS.map(Value::from).into();
        all.extend([json!(0.5), json!(1e-9), json!([]), json!(["a", "b"])]);
        [&old, &new].into_iter().for_each(|schema| values(schema, &mut all));
        all.sort_by_key(Value::to_string);
        all.dedup();
        let lists: Vec<Value> = all.iter().filter(|value| value.is_string()).map(|value| json!([value])).collect();
        let (mut keys, mut accepted) = (0, 0);
        for (section, properties) in old["properties"].as_object().unwrap() {
            for (key, property) in properties["properties"].as_object().unwrap() {
                let default = &new["properties"][section]["properties"][key]["default"];
                assert_eq!(*default, property["default"], "the default of {section}.{key}");
                for value in all.iter().chain(&lists) {
                    let run_file = json!({section: {key: value}});
                    if there.accepts(&run_file) {
                        assert!(here.accepts(&run_file), "{section}.{key} could be {value} in {}", release.display());
                        accepted += 1;
                    }
                }
                keys += 1;
            }
        }
        assert!(keys > 50 && accepted > 10 * keys, "{accepted} values of {keys} keys");
    }
}
