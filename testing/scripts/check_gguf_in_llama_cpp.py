#!/usr/bin/env python3
"""Compares what llama.cpp computes from `ballast adapter to-gguf` with peft, for a small random model of each family.

    check_gguf_in_llama_cpp.py --ballast BINARY --llama-debug BINARY

Prints one JSON object for each model: the differences of the last logits, relative to their norm. Fails when one is too large.
"""

import argparse
import json
import pathlib
import shutil
import string
import subprocess
import sys
import tempfile

import torch
from peft import LoraConfig, get_peft_model
from tokenizers import Tokenizer, models, pre_tokenizers
from transformers import AutoModelForCausalLM

VARIANTS = pathlib.Path(__file__).resolve().parents[2] / "crates/engine/tests/fixtures/variants"
# Six tokens: llama.cpp ignores Mistral's window, which has this size.
PROMPT = "Helpful"
TOLERANCES = {"f16": 0.01, "q8_0": 0.1, "adapter": 0.01}


def make_tokenizer(model):
    tokens = [*string.digits, *string.ascii_letters, "el", "\u010a"]
    tokenizer = Tokenizer(models.BPE({token: number for number, token in enumerate(tokens)}, [("e", "l")]))
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.save(str(model / "tokenizer.json"))
    return tokenizer


def compare(arguments, variant, scratch):
    def ballast(out, *command):
        subprocess.run([arguments.ballast.resolve(), "adapter", *command, "--out", scratch / out], check=True, stdout=subprocess.DEVNULL)
        return scratch / out

    def difference(*command):
        subprocess.run([arguments.llama_debug, *command, "-p", PROMPT, "-t", "1", "-fa", "off", "--save-logits",
                        "--logits-output-dir", scratch], check=True, capture_output=True)
        logits = torch.frombuffer(bytearray((scratch / "llamacpp-model.bin").read_bytes()), dtype=torch.float32)
        return round(((logits - expected).norm() / expected.norm()).item(), 5)

    model, adapter = shutil.copytree(variant / "model", scratch / "model"), scratch / "adapter"
    torch.manual_seed(1)
    config = LoraConfig(r=4, lora_alpha=8, target_modules="all-linear", init_lora_weights=False, task_type="CAUSAL_LM")
    tuned = get_peft_model(AutoModelForCausalLM.from_pretrained(model, dtype=torch.float32), config).eval()
    tuned.save_pretrained(adapter)
    expected = tuned(input_ids=torch.tensor([make_tokenizer(model).encode(PROMPT).ids])).logits[0, -1]
    found = {kind: difference("-m", ballast(kind, "to-gguf", adapter, "--merged", kind) / "model.gguf") for kind in ("f16", "q8_0")}
    base = ballast("base", "to-gguf", ballast("zero", "scale", adapter, "0"), "--merged", "f32") / "model.gguf"
    found["adapter"] = difference("-m", base, "--lora", ballast("lora", "to-gguf", adapter) / "adapter.gguf")
    without = difference("-m", base)
    passed = all(found[kind] <= tolerance < without for kind, tolerance in TOLERANCES.items())
    print(json.dumps({"model": variant.name, **found, "without the adapter": without, "passed": passed}), flush=True)
    return passed


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ballast", required=True, type=pathlib.Path)
    parser.add_argument("--llama-debug", required=True)
    arguments, passed = parser.parse_args(), True
    for variant in sorted(VARIANTS.iterdir()):
        with tempfile.TemporaryDirectory(prefix="ballast-gguf-") as scratch:
            passed &= compare(arguments, variant, pathlib.Path(scratch))
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
