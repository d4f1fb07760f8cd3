#!/usr/bin/env python3
"""Makes the fixtures of every supported model variant: tiny random models and what transformers and peft compute with them.

    bench/make-peft-env.sh
    ~/.cache/ballast/peft-env/python testing/scripts/make_model_variants.py [DIR] [--only NAME...]

DIR is crates/engine/tests/fixtures/variants by default. Each variant becomes DIR/<name>/ in the layout of the golden directories that `make parity` reads:

    model/config.json, model/*.safetensors      the base model
    model.gguf                                   the same as GGUF, of the families that are read from there and not of llama
    golden.json                                  config of the run; batches of token ids; loss and gradient norm of every step
    adapter_init.safetensors, adapter_final...   the adapter before the first and after the last step
    step0_grads.safetensors                      gradient of every adapter tensor in the first step
    step0_logits.safetensors                     logits of every sample of the first batch, `logits_<i>` [tokens, vocabulary]

Adapter tensors carry peft's parameter names. Neither A nor B starts at zero, so that no gradient is zero. Samples are computed
one by one, unpadded: attention cannot cross them. Everything is f32 on one thread and seeded.
"""

import argparse
import json
import pathlib
import sys

import gguf
import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoConfig, AutoModelForCausalLM

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "bench"))
from peft_golden import adapter_of, write
from peft_model import ALL_LINEAR

STEPS, BATCH, RANK, ALPHA = 4, 4, 4, 8
TRAINING = {"lr": 5e-3, "wd": 0.01, "betas": [0.9, 0.999], "eps": 1e-8, "clip": None, "schedule": "constant",
            "scaling": ALPHA / RANK, "r": RANK}
SIZES = {"vocab_size": 80, "hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 2, "num_attention_heads": 4,
         "num_key_value_heads": 2, "max_position_embeddings": 128, "bos_token_id": 1, "eos_token_id": 2, "pad_token_id": 2,
         "rms_norm_eps": 1e-5}
LLAMA3 = {"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0,
          "original_max_position_embeddings": 64}
GEMMA3 = {"num_hidden_layers": 3, "head_dim": 12, "query_pre_attn_scalar": 20, "sliding_window": 6,
          "layer_types": ["sliding_attention", "full_attention", "sliding_attention"],
          "rope_parameters": {"full_attention": {"rope_type": "linear", "factor": 8.0, "rope_theta": 20000.0},
                              "sliding_attention": {"rope_type": "default", "rope_theta": 300.0}}}
SIGLIP = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2, "patch_size": 2, "image_size": 4,
          "vision_use_head": False}

# Seed, model_type, what differs from SIZES, and how it is stored.
VARIANTS = {
    "llama-untied": (5, "llama", {"tie_word_embeddings": False}, {"max_shard_size": "20KB"}),
    "llama-tied": (3, "llama", {"tie_word_embeddings": True}, {"dtype": torch.bfloat16}),
    "llama-biases": (2, "llama", {"attention_bias": True, "mlp_bias": True, "tie_word_embeddings": True}, {"dtype": torch.float16}),
    "llama-two-targets": (4, "llama", {"tie_word_embeddings": True}, {"targets": ["q_proj", "v_proj"]}),
    "llama3-rope": (6, "llama", {"rope_parameters": {"rope_theta": 10000.0, **LLAMA3}}, {}),
    "llama3-rope-old-layout": (7, "llama", {"rope_parameters": {"rope_theta": 10000.0, **LLAMA3}}, {"old_layout": "rope_type"}),
    "linear-rope-old-layout": (1, "llama", {"rope_parameters": {"rope_theta": 10000.0, "rope_type": "linear", "factor": 3.0}},
                               {"old_layout": "type"}),
    "mistral-window": (8, "mistral", {"sliding_window": 6, "head_dim": 12}, {}),
    "qwen2": (9, "qwen2", {"tie_word_embeddings": True, "use_sliding_window": False, "sliding_window": 4}, {"gguf": True}),
    "qwen3": (10, "qwen3", {"head_dim": 12, "tie_word_embeddings": True}, {"gguf": True}),
    "gemma": (0, "gemma", {"head_dim": 12}, {}),
    "gemma-first-release": (11, "gemma", {"head_dim": 12}, {"config": {"hidden_act": "gelu", "hidden_activation": None}}),
    "olmo2": (12, "olmo2", {}, {"gguf": True}),
    "gemma3-text": (13, "gemma3_text", {**GEMMA3, "final_logit_softcapping": 2.0}, {}),
    "gemma3-nested": (14, "gemma3", {**GEMMA3, "vision_config": SIGLIP}, {"targets": r".*language_model.*_proj"}),
    "smollm3": (15, "smollm3", {"num_hidden_layers": 3, "no_rope_layers": [1, 0, 1], "use_sliding_window": True, "sliding_window": 6}, {}),
}


def random_model(model_type, differences, generator):
    """The variant with random weights: norms around their neutral value, biases away from zero."""
    keys = {**SIZES, **differences}
    if "vision_config" in keys:
        # The tokens of images are beyond the vocabulary, so that no sample has one.
        keys = {"vision_config": keys.pop("vision_config"), "text_config": keys, "mm_tokens_per_image": 4}
    config = AutoConfig.for_model(model_type, **keys)
    model = AutoModelForCausalLM.from_config(config, attn_implementation="eager").float()
    with torch.no_grad():
        for name, parameter in model.named_parameters():
            noise = torch.randn(parameter.shape, generator=generator)
            if "norm" in name:
                parameter.copy_((0.0 if model_type.startswith("gemma") else 1.0) + 0.2 * noise)
            else:
                parameter.copy_((0.3 if name.endswith("bias") else 0.15) * noise)
    return model


def store(model, directory, dtype=torch.float32, max_shard_size="5GB", old_layout=None, config=None, **_):
    """Writes config and weights, and loads them back in f32: what is computed with is what is stored."""
    model.to(dtype).save_pretrained(directory, max_shard_size=max_shard_size)
    (directory / "generation_config.json").unlink(missing_ok=True)
    path = directory / "config.json"
    stored = json.loads(path.read_text()) | (config or {})
    if old_layout:
        scaling = stored.pop("rope_parameters")
        stored["rope_theta"] = scaling.pop("rope_theta")
        scaling[old_layout] = scaling.pop("rope_type")
        stored["rope_scaling"] = scaling
    path.write_text(json.dumps(stored, indent=2, sort_keys=True) + "\n")
    return AutoModelForCausalLM.from_pretrained(directory, dtype=torch.float32, attn_implementation="eager").eval()


def store_gguf(model, path):
    """Writes what llama.cpp's converter writes of a model whose queries and keys it leaves as they are; no tokenizer."""
    config = model.config
    kind = next(arch for arch, name in gguf.MODEL_ARCH_NAMES.items() if name == config.model_type)
    writer = gguf.GGUFWriter(path, config.model_type)
    writer.add_context_length(config.max_position_embeddings)
    writer.add_embedding_length(config.hidden_size)
    writer.add_block_count(config.num_hidden_layers)
    writer.add_feed_forward_length(config.intermediate_size)
    writer.add_head_count(config.num_attention_heads)
    writer.add_head_count_kv(config.num_key_value_heads)
    writer.add_rope_freq_base(config.rope_parameters["rope_theta"])
    writer.add_layer_norm_rms_eps(config.rms_norm_eps)
    if getattr(config, "head_dim", None):
        writer.add_key_length(config.head_dim)
        writer.add_value_length(config.head_dim)
    names = gguf.get_tensor_name_map(kind, config.num_hidden_layers)
    for name, parameter in model.named_parameters():
        stored = names.get_name(name, try_suffixes=(".weight", ".bias"))
        assert stored, f"llama.cpp has no {name}"
        writer.add_tensor(stored, parameter.detach().numpy())
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def batches(generator):
    """Ragged samples; the loss bears on what follows the prompt."""
    def sample():
        length = int(torch.randint(5, 25, (1,), generator=generator))
        prompt = int(torch.randint(1, length - 1, (1,), generator=generator))
        return {"prompt_len": prompt, "ids": torch.randint(3, SIZES["vocab_size"], (length,), generator=generator).tolist()}
    return [[sample() for _ in range(BATCH)] for _ in range(STEPS)]


def make(name, directory):
    """One variant."""
    seed, model_type, differences, storage = VARIANTS[name]
    generator = torch.Generator().manual_seed(seed)
    base = store(random_model(model_type, differences, generator), directory / "model", **storage)
    if storage.get("gguf"):
        store_gguf(base, directory / "model.gguf")
    model = get_peft_model(base, LoraConfig(r=RANK, lora_alpha=ALPHA, lora_dropout=0.0, task_type="CAUSAL_LM",
                                            target_modules=storage.get("targets", ALL_LINEAR)))
    with torch.no_grad():
        for parameter in adapter_of(model).values():
            parameter.copy_(0.1 * torch.randn(parameter.shape, generator=generator))
    losses = write(model, batches(generator), TRAINING, directory, all_learn=True)
    print(f"{name:24} losses {losses[0]:.4f} .. {losses[-1]:.4f}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("directory", nargs="?", type=pathlib.Path, default=ROOT / "crates/engine/tests/fixtures/variants")
    parser.add_argument("--only", nargs="+", choices=VARIANTS, default=list(VARIANTS))
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    torch.use_deterministic_algorithms(True)
    for name in arguments.only:
        make(name, arguments.directory / name)


if __name__ == "__main__":
    main()
