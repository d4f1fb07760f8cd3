//! Sound models of every layout open, and mean the same.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod support;

use ballast_basemodel::{Activation, BaseModel, Error, Hyperparameters, ModelSource, RotaryScaling, SpecialTokens};
use half::{bf16, f16};
use safetensors::tensor::Dtype;
use serde_json::{Value, json};
use std::path::Path;
use support::{GgufBuilder, bytes_of, config, safetensors_bytes, tensors, values_of, write_directory};
use tempfile::tempdir;

fn open(path: &Path) -> Result<BaseModel, Error> {
    ModelSource::parse(path.to_str().unwrap(), None)?.fetch()
}

fn assert_same_weights(model: &BaseModel) {
    let expected = tensors();
    assert_eq!(model.tensor_names(), expected.keys().cloned().collect::<Vec<_>>());
    for (name, (shape, values)) in expected {
        assert!(model.has_tensor(&name));
        assert_eq!(values_of(&model.tensor(&name, &shape).unwrap()), values, "{name}");
    }
}

#[test]
fn a_directory_in_every_precision() {
    let to_f16 = |x: &[f32]| x.iter().flat_map(|&x| f16::from_f32(x).to_le_bytes()).collect::<Vec<_>>();
    let to_bf16 = |x: &[f32]| x.iter().flat_map(|&x| bf16::from_f32(x).to_le_bytes()).collect::<Vec<_>>();
    let all = tensors();
    for bytes in [
        safetensors_bytes(&all, Dtype::F32, bytes_of),
        safetensors_bytes(&all, Dtype::F16, to_f16),
        safetensors_bytes(&all, Dtype::BF16, to_bf16),
    ] {
        let directory = tempdir().unwrap();
        write_directory(directory.path());
        std::fs::write(directory.path().join("model.safetensors"), bytes).unwrap();
        let model = open(directory.path()).unwrap();
        assert_same_weights(&model);
        assert_eq!(model.stop_ids(), [2]);
        assert!(!model.has_tensor("lm_head.weight"));
    }
}

#[test]
fn shards() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    std::fs::remove_file(directory.path().join("model.safetensors")).unwrap();
    let all = tensors();
    let mut map = serde_json::Map::new();
    for half in 0..2 {
        let name = format!("model-0000{}-of-00002.safetensors", half + 1);
        let part: Vec<_> = all.iter().enumerate().filter(|(i, _)| i % 2 == half).map(|(_, t)| t).collect();
        map.extend(part.iter().map(|(n, _)| ((*n).clone(), json!(name))));
        std::fs::write(directory.path().join(name), safetensors_bytes(part, Dtype::F32, bytes_of)).unwrap();
    }
    let index = json!({"metadata": {"total_size": 1}, "weight_map": map});
    std::fs::write(directory.path().join("model.safetensors.index.json"), index.to_string()).unwrap();
    assert_same_weights(&open(directory.path()).unwrap());
}

/// As transformers has it, which loads the adapter later.
#[test]
fn a_whole_file_counts_before_an_old_index() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    let old = r#"{"weight_map": {"model.norm.weight": "model-00001-of-00002.safetensors"}}"#;
    std::fs::write(directory.path().join("model.safetensors.index.json"), old).unwrap();
    assert_same_weights(&open(directory.path()).unwrap());
}

#[test]
fn gguf_means_what_the_directory_means() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    for version in [2, 3] {
        let path = directory.path().join("tiny.gguf");
        std::fs::write(&path, GgufBuilder { version, ..GgufBuilder::tiny() }.build()).unwrap();
        let (plain, gguf) = (open(directory.path()).unwrap(), open(&path).unwrap());
        assert_same_weights(&gguf);
        assert_eq!(gguf.architecture(), plain.architecture());
        assert_eq!(gguf.stop_ids(), [2]);
        assert_eq!(gguf.chat_template(), Some("{{ messages }}"));
        assert_eq!(gguf.special_tokens().bos.as_deref(), Some("<|im_start|>"));
        let tokenizer = gguf.tokenizer().unwrap();
        assert_eq!(tokenizer.encode_fast("<|im_start|>abcd", false).unwrap().get_ids(), [1, 5, 6, 7]);
    }
}

#[test]
fn a_gguf_file_can_become_a_directory() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    assert!(open(directory.path()).unwrap().transformers_files().unwrap().is_none());
    let path = directory.path().join("tiny.gguf");
    std::fs::write(&path, GgufBuilder::tiny().build()).unwrap();
    let gguf = open(&path).unwrap();
    for (name, bytes) in gguf.transformers_files().unwrap().unwrap() {
        std::fs::write(directory.path().join(name), bytes).unwrap();
    }
    let plain = open(directory.path()).unwrap();
    assert_eq!(plain.architecture(), gguf.architecture());
    assert_eq!((plain.stop_ids(), plain.chat_template()), (gguf.stop_ids(), gguf.chat_template()));
    assert_eq!(plain.special_tokens(), gguf.special_tokens());
    let tokenizer = plain.tokenizer().unwrap();
    assert_eq!(tokenizer.encode_fast("<|im_start|>abcd", false).unwrap().get_ids(), [1, 5, 6, 7]);
}

/// llama.cpp writes -1 for it.
#[test]
fn a_gguf_file_may_say_that_there_is_no_such_token() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("tiny.gguf");
    let none = support::u32_value(u32::MAX);
    let builder = GgufBuilder::tiny().set("tokenizer.ggml.bos_token_id", none.clone());
    std::fs::write(&path, builder.set("tokenizer.ggml.padding_token_id", none).build()).unwrap();
    let tokens = open(&path).unwrap().special_tokens().clone();
    assert_eq!((tokens.bos, tokens.eos.as_deref()), (None, Some("<|im_end|>")));
}

#[test]
fn an_untied_head_is_found_in_gguf() {
    let mut builder = GgufBuilder::tiny();
    let mut head = builder.tensor("token_embd.weight").clone();
    head.0 = "output.weight".into();
    builder.tensors.push(head);
    let directory = tempdir().unwrap();
    let path = directory.path().join("untied.gguf");
    std::fs::write(&path, builder.build()).unwrap();
    let model = open(&path).unwrap();
    assert!(!model.architecture().tied_embeddings);
    assert_eq!(values_of(&model.tensor("lm_head.weight", &[8, 8]).unwrap()), tensors()["model.embed_tokens.weight"].1);
}

#[test]
fn the_hash_depends_on_content_and_not_on_place() {
    let (a, b) = (tempdir().unwrap(), tempdir().unwrap());
    write_directory(a.path());
    write_directory(b.path());
    std::fs::write(b.path().join("notes.txt"), "not part of the model").unwrap();
    let hash = open(a.path()).unwrap().sha256().unwrap();
    assert_eq!(hash.len(), 64);
    assert_eq!(open(b.path()).unwrap().sha256().unwrap(), hash);
    std::fs::write(b.path().join("generation_config.json"), "{}").unwrap();
    assert_ne!(open(b.path()).unwrap().sha256().unwrap(), hash);

    let bytes = GgufBuilder::tiny().build();
    std::fs::write(a.path().join("one.gguf"), &bytes).unwrap();
    std::fs::write(b.path().join("other.gguf"), &bytes).unwrap();
    let (one, other) = (open(&a.path().join("one.gguf")).unwrap(), open(&b.path().join("other.gguf")).unwrap());
    assert_eq!(one.sha256().unwrap(), other.sha256().unwrap());
    assert_ne!(one.sha256().unwrap(), hash);
}

#[test]
fn chat_templates_and_stop_ids_of_a_directory() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    let put = |name: &str, value: &str| std::fs::write(directory.path().join(name), value).unwrap();
    let template = || open(directory.path()).unwrap().chat_template().map(str::to_owned);
    assert_eq!(template(), None);
    // Another template may print them.
    put("tokenizer_config.json", r#"{"bos_token": "<begin>"}"#);
    assert_eq!((template(), open(directory.path()).unwrap().special_tokens().bos.as_deref()), (None, Some("<begin>")));

    let added = json!({"5": {"content": "<end>"}, "6": {"content": "<other>"}});
    let listed = json!([{"name": "tools", "template": "T"}, {"name": "default", "template": "D"}]);
    let config = json!({"chat_template": listed, "bos_token": {"content": "<begin>"}, "eos_token": "<end>", "added_tokens_decoder": added});
    put("tokenizer_config.json", &config.to_string());
    assert_eq!(template().unwrap(), "D");
    let tokens = SpecialTokens { bos: Some("<begin>".into()), eos: Some("<end>".into()) };
    assert_eq!(*open(directory.path()).unwrap().special_tokens(), tokens);
    put("generation_config.json", r#"{"eos_token_id": [7, 2]}"#);
    assert_eq!(open(directory.path()).unwrap().stop_ids(), [2, 5, 7]);

    put("tokenizer_config.json", r#"{"chat_template": "S"}"#);
    assert_eq!(template().unwrap(), "S");
    put("chat_template.jinja", "J");
    assert_eq!(template().unwrap(), "J");
}

/// The tiny configuration with some fields replaced (`null` removes).
fn architecture_of(changes: &Value) -> Result<Hyperparameters, Error> {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    let mut config = config();
    for (key, value) in changes.as_object().unwrap() {
        config[key] = value.clone();
    }
    std::fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
    Ok(Hyperparameters::of(open(directory.path())?.architecture()).unwrap())
}

#[test]
fn both_layouts_of_rotary_parameters() {
    let llama3 = json!({"factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0, "original_max_position_embeddings": 8192});
    let with = |extra: Value| {
        let mut object = llama3.clone();
        object.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        object
    };
    let scaled = RotaryScaling::Llama3 {
        factor: 8.0,
        low_freq_factor: 1.0,
        high_freq_factor: 4.0,
        original_max_positions: 8192,
    };
    for (changes, theta, scaling) in [
        (json!({}), 10_000.0, RotaryScaling::Default),
        (json!({"rope_theta": null}), 10_000.0, RotaryScaling::Default),
        (json!({"rope_theta": 5e5, "rope_scaling": with(json!({"rope_type": "llama3"}))}), 5e5, scaled),
        (
            json!({"rope_theta": null, "rope_parameters": with(json!({"rope_type": "llama3", "rope_theta": 5e5}))}),
            5e5,
            scaled,
        ),
        // With both objects, transformers drops `rope_parameters`.
        (
            json!({"rope_theta": null, "rope_scaling": {"type": "linear", "factor": 2}, "rope_parameters": {"rope_theta": 1e5}}),
            10_000.0,
            RotaryScaling::Linear { factor: 2.0 },
        ),
        (json!({"rope_scaling": {"type": "linear", "factor": 2}}), 10_000.0, RotaryScaling::Linear { factor: 2.0 }),
        (
            json!({"rope_theta": null, "rope_parameters": {"rope_type": "default", "rope_theta": 1e5}}),
            1e5,
            RotaryScaling::Default,
        ),
    ] {
        let architecture = architecture_of(&changes).unwrap();
        assert_eq!((architecture.rotary.theta, architecture.rotary.scaling), (theta, scaling), "{changes}");
    }
}

#[test]
fn families_differ_by_switches() {
    let mistral = architecture_of(
        &json!({"model_type": "mistral", "architectures": ["MistralForCausalLM"], "sliding_window": 32}),
    )
    .unwrap();
    assert_eq!(mistral.sliding_window, Some(32));
    let llama =
        architecture_of(&json!({"sliding_window": 32, "head_dim": 4, "hidden_act": "gelu_pytorch_tanh"})).unwrap();
    assert_eq!((llama.sliding_window, llama.activation), (None, Activation::GeluTanh));
    assert_eq!((llama.norm_epsilon, llama.embedding_scale, llama.head_dim), (1e-5, 1.0, 4));
    // The first releases of Gemma say `gelu` for its tanh approximation, and a saved configuration may say nothing.
    for hidden_act in [json!("gelu"), Value::Null] {
        let gemma = json!({"model_type": "gemma", "hidden_act": hidden_act, "hidden_activation": null, "head_dim": 4});
        assert_eq!(architecture_of(&gemma).unwrap().activation, Activation::GeluTanh, "{hidden_act}");
    }
    // Biases that the configuration asks for must be in the file.
    let missing = |changes| architecture_of(&changes).unwrap_err().to_string();
    assert!(missing(json!({"attention_bias": true})).starts_with("tensor model.layers.0.self_attn.q_proj.bias of "));
    assert!(missing(json!({"mlp_bias": true})).starts_with("tensor model.layers.0.mlp.gate_proj.bias of "));
    assert!(missing(json!({"model_type": "qwen2"})).starts_with("tensor model.layers.0.self_attn.q_proj.bias of "));
    assert!(
        missing(json!({"model_type": "qwen3", "head_dim": 4}))
            .starts_with("tensor model.layers.0.self_attn.q_norm.weight of ")
    );
    assert!(missing(json!({"tie_word_embeddings": false})).starts_with("tensor lm_head.weight of "));
    assert!(
        missing(json!({"model_type": "olmo2", "tie_word_embeddings": true}))
            .starts_with("tensor model.layers.0.self_attn.q_norm.weight of ")
    );
}

#[test]
fn the_outer_configuration_says_whether_a_nested_decoder_has_a_head_of_its_own() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/tests/fixtures/variants/gemma3-nested/model");
    let directory = tempdir().unwrap();
    std::fs::copy(fixture.join("model.safetensors"), directory.path().join("model.safetensors")).unwrap();
    let mut config: Value = serde_json::from_slice(&std::fs::read(fixture.join("config.json")).unwrap()).unwrap();
    for (outer, inner, tied) in [(json!(true), false, true), (json!(false), true, false), (Value::Null, true, false)] {
        config["tie_word_embeddings"] = outer;
        config["text_config"]["tie_word_embeddings"] = inner.into();
        std::fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
        // The file has no head.
        let lacks_head =
            open(directory.path()).err().map(|error| error.to_string().starts_with("tensor lm_head.weight"));
        assert_eq!(lacks_head, (!tied).then_some(true), "{config}");
    }
}

/// A token for padding that came after the model was made: no text uses it, and no row of the embedding table stands for it.
#[test]
fn a_tokenizer_may_have_an_added_token_beyond_the_embedding_table() {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    let text = r#"{"added_tokens":[{"id":8,"content":"<pad>","single_word":false,"lstrip":false,"rstrip":false,"normalized":false,"special":true}],
        "model":{"type":"BPE","vocab":{"a":0,"b":1,"c":2,"d":3,"e":4,"f":5,"g":6,"h":7},"merges":[]}}"#;
    std::fs::write(directory.path().join("tokenizer.json"), text).unwrap();
    let model = open(directory.path()).unwrap();
    assert_eq!(model.architecture().vocab_size, 8);
    assert_eq!(model.tokenizer().unwrap().token_to_id("<pad>"), Some(8));
}
