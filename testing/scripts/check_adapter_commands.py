#!/usr/bin/env python3
"""Compares what `ballast adapter` writes with what peft, transformers and gguf make of it.

    check_adapter_commands.py --ballast BINARY [--model DIR | NAME] ADAPTER

ADAPTER is `runs/<name>/adapter`, and its base model what its configuration names, or --model. A second adapter is made with peft, with
random weights, rsLoRA, and ranks and alphas by pattern. Models compute in f64: in f32, peft's own logits before and after merging differ by
more than what is looked for. Prints one JSON object for each command, and fails when a logit differs by more than 1e-3 or an answer differs
at all.
"""

import argparse
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile

import torch
from gguf import MODEL_ARCH, GGMLQuantizationType, GGUFReader, get_tensor_name_map, quantize
from peft import LoraConfig, PeftModel, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer

TOLERANCE = 1e-3
WEIGHTS = (0.7, -0.4)
ANSWER_TOKENS = 24


def base_model(source):
    return AutoModelForCausalLM.from_pretrained(source, dtype=torch.float32).double().eval()


def adapted(source, adapter):
    return PeftModel.from_pretrained(base_model(source), adapter).double().eval()


def make_other(source, directory):
    """An adapter as peft writes it, whose layers differ in rank and scaling."""
    torch.manual_seed(1)
    config = LoraConfig(r=4, lora_alpha=2, use_rslora=True, target_modules=["q_proj", "v_proj", "down_proj"], init_lora_weights=False,
                        rank_pattern={"q_proj": 6}, alpha_pattern={r"layers\.1\..*v_proj": 3}, task_type="CAUSAL_LM")
    get_peft_model(base_model(source), config).float().save_pretrained(directory)
    return directory


def deltas(source, adapter):
    """What peft adds to each weight for an adapter."""
    model = adapted(source, adapter)
    return {name.removeprefix("base_model.model."): module.get_delta_weight("default").detach()
            for name, module in model.named_modules() if hasattr(module, "get_delta_weight")}


def added(source, parts):
    """The base model with these weighted changes."""
    model = base_model(source)
    with torch.no_grad():
        for weight, changes in parts:
            for name, change in changes.items():
                model.get_submodule(name).weight += weight * change
    return model


def logits(model, prompts):
    with torch.no_grad():
        return torch.cat([model(input_ids=prompt[None]).logits[0] for prompt in prompts])


def answers(model, prompts):
    return [model.generate(prompt[None], do_sample=False, max_new_tokens=ANSWER_TOKENS, pad_token_id=0)[0].tolist() for prompt in prompts]


def llama_cpp_rows(weight, heads):
    """The order that llama.cpp's converter gives the rows of queries and keys."""
    return weight.reshape(heads, 2, weight.shape[0] // heads // 2, -1).swapaxes(1, 2).reshape(weight.shape)


def difference_in_gguf(path, changes, config):
    """Largest difference between the products in a GGUF file and peft's, relative to the largest element."""
    reader = GGUFReader(path)
    text = lambda key: reader.get_field(key).contents()
    if (text("general.type"), text("adapter.type"), text("general.architecture")) != ("adapter", "lora", "llama"):
        return float("inf")
    tensors = {tensor.name: torch.tensor(tensor.data).double() for tensor in reader.tensors}
    names = {"q_proj": "attn_q", "k_proj": "attn_k", "v_proj": "attn_v", "o_proj": "attn_output", "gate_proj": "ffn_gate", "up_proj": "ffn_up",
             "down_proj": "ffn_down"}
    heads = {"q_proj": config.num_attention_heads, "k_proj": config.num_key_value_heads}
    worst = 0.0 if len(tensors) == 2 * len(changes) else float("inf")
    for name, change in changes.items():
        layer, last = name.split(".")[2], name.split(".")[-1]
        a, b = (tensors[f"blk.{layer}.{names[last]}.weight.lora_{which}"] for which in "ab")
        expected = llama_cpp_rows(change, heads[last]) if last in heads else change
        product = text("adapter.lora.alpha") / a.shape[0] * b @ a
        worst = max(worst, ((product - expected).abs().max() / expected.abs().max()).item())
    return worst


def wrong_tensors_in_gguf(path, merged, kind):
    """How many tensors of a whole model differ in name or in any byte from what the gguf package makes of the merged weights."""
    config, expected = merged.config, {}
    names = get_tensor_name_map(MODEL_ARCH.LLAMA, config.num_hidden_layers)
    heads = {"q_proj": config.num_attention_heads, "k_proj": config.num_key_value_heads}
    for name, weight in merged.named_parameters():
        module, values = name.split(".")[-2], weight.detach().float().numpy()
        values = llama_cpp_rows(values, heads[module]) if module in heads else values
        stored = "F32" if values.ndim == 1 else "F16" if values.shape[1] % 32 else kind
        expected[names.get_name(name, (".weight", ".bias"))] = quantize(values, GGMLQuantizationType[stored]).tobytes()
    found = {tensor.name: tensor.data.tobytes() for tensor in GGUFReader(path).tensors if tensor.name != "rope_freqs.weight"}
    return sum(found.get(name) != expected.get(name) for name in {*found, *expected})


def safe_lora(aligned, unaligned, adapter, layers):
    """What the projected adapter adds, by the formulas of Safe LoRA with whole matrices."""
    projected, cosines = {}, {}
    for name, change in adapter.items():
        v = (aligned.get_submodule(name).weight - unaligned.get_submodule(name).weight).detach()
        projected[name] = (v @ v.T / v.norm()) @ change
        cosines[name] = round(torch.cosine_similarity(projected[name].flatten(), change.flatten(), dim=0).item(), 5)
    threshold = sorted(cosines.values())[:layers][-1]
    return {name: projected[name] if cosines[name] <= threshold else change for name, change in adapter.items()}


def compare(arguments, scratch):
    """Runs every command and prints what it differs by. Returns whether all passed."""
    source = arguments.model or json.loads((arguments.adapter / "adapter_config.json").read_text())["base_model_name_or_path"]
    for_ballast = source if pathlib.Path(source).exists() else f"hf:{source}"
    passed = True

    def ballast(*command):
        out = scratch / command[0]
        subprocess.run([arguments.ballast.resolve(), "adapter", *map(str, command), "--out", out], check=True, stdout=sys.stderr)
        return out

    def tell(command, difference, tolerance=TOLERANCE, **more):
        nonlocal passed
        ok = difference <= tolerance and all(more.values())
        passed &= ok
        print(json.dumps({"measure": f"ballast adapter {command}", "difference": difference, "tolerance": tolerance, **more, "passed": ok}))

    other = make_other(source, scratch / "other")
    base, ours, theirs = base_model(source), deltas(source, arguments.adapter), deltas(source, other)
    torch.manual_seed(2)
    prompts = torch.randint(3, base.config.vocab_size, (4, 24))
    of_base = logits(base, prompts)
    loaded = lambda directory: logits(adapted(source, directory), prompts)
    distance = lambda one, another: (one - another).abs().max().item()

    expected = logits(added(source, [(0.5, ours)]), prompts)
    tell("scale", distance(loaded(ballast("scale", arguments.adapter, 0.5)), expected), changes_logits=distance(expected, of_base) > TOLERANCE)
    (scratch / "scale").rename(scratch / "half")
    tell("scale to 0", distance(loaded(ballast("scale", arguments.adapter, 0)), of_base), 0.0)
    expected = logits(added(source, [(WEIGHTS[0], ours), (WEIGHTS[1], theirs)]), prompts)
    sum_of = [f"{adapter}={weight}" for adapter, weight in zip((arguments.adapter, other), WEIGHTS)]
    tell("merge", distance(loaded(ballast("merge", *sum_of, "--model", for_ballast)), expected))
    expected = logits(added(source, [(1, ours), (-1, theirs)]), prompts)
    tell("subtract", distance(loaded(ballast("subtract", arguments.adapter, other, "--model", for_ballast)), expected))

    tuned = adapted(source, arguments.adapter)
    directory = ballast("into-base", arguments.adapter, "--dtype", "f32")
    merged = base_model(directory)
    tell("into-base", distance(logits(merged, prompts), logits(tuned, prompts)), same_answers=answers(merged, prompts) == answers(tuned, prompts),
         same_token_ids=AutoTokenizer.from_pretrained(directory)("Two words.").input_ids == AutoTokenizer.from_pretrained(source)("Two words.").input_ids)
    tell("to-gguf", difference_in_gguf(ballast("to-gguf", arguments.adapter) / "adapter.gguf", ours, base.config), 1e-5)
    for kind in ("F16", "Q8_0"):
        shutil.rmtree(scratch / "to-gguf")
        file = ballast("to-gguf", arguments.adapter, "--merged", kind) / "model.gguf"
        tell(f"to-gguf --merged {kind}", wrong_tensors_in_gguf(file, merged, kind), 0)

    aligned = added(source, [(1, theirs)])
    for name in ours:
        aligned.get_submodule(name).weight.data += 0.01 * torch.randn_like(aligned.get_submodule(name).weight)
    aligned.float().save_pretrained(scratch / "aligned")
    AutoTokenizer.from_pretrained(source).save_pretrained(scratch / "aligned")
    projected = ballast("project", arguments.adapter, "--aligned", scratch / "aligned", "--unaligned", for_ballast, "--layers", 5)
    expected = logits(added(source, [(1, safe_lora(aligned, base, ours, 5))]), prompts)
    tell("project", distance(loaded(projected), expected), changes_logits=distance(expected, logits(tuned, prompts)) > 0)
    return passed


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ballast", required=True, type=pathlib.Path)
    parser.add_argument("--model")
    parser.add_argument("adapter", type=pathlib.Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ballast-adapter-") as scratch:
        sys.exit(0 if compare(arguments, pathlib.Path(scratch)) else 1)


if __name__ == "__main__":
    main()
