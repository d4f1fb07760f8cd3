#!/usr/bin/env python3
"""Compares what ballast computes with a base model with what transformers does: token ids, logits and greedy answers.

    check_model_in_transformers.py --dump-logits BINARY [--bf16] [--prompts N] [--tokens N] DIR

DIR holds an instruct model as it is published. BINARY (`dump_logits` of ballast-e2e) answers questions in the model's chat template.
Every token of an answer must be the likeliest of transformers too, after the same tokens before it: so the answers are the same. With
--bf16 ballast computes in bf16, transformers still in f32; then only the logits' distance is told, and how many tokens agree.
Prints one JSON object.
"""

import argparse
import json
import pathlib
import subprocess
import sys
import tempfile

import torch
from safetensors.torch import load_file
from transformers import AutoModelForCausalLM, AutoTokenizer

ROOT = pathlib.Path(__file__).resolve().parents[2]
QUESTIONS = ROOT / "examples/data/gsm8k-heldout-64.jsonl"
TOLERANCE = 1e-3


def ballast_answers(arguments, prompts):
    """What `dump_logits` writes for these texts."""
    with tempfile.TemporaryDirectory() as scratch:
        rows, out = pathlib.Path(scratch) / "prompts.jsonl", pathlib.Path(scratch) / "logits.safetensors"
        rows.write_text("".join(json.dumps({"prompt": prompt}) + "\n" for prompt in prompts))
        subprocess.run([arguments.dump_logits, "--model", arguments.model, "--prompts", rows, "--field", "prompt", "--limit", str(len(prompts)),
                        "--answer-tokens", str(arguments.tokens), "--out", out, *(["--bf16"] if arguments.bf16 else [])], check=True)
        return load_file(out)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--dump-logits", required=True)
    parser.add_argument("--bf16", action="store_true")
    parser.add_argument("--prompts", type=int, default=30)
    parser.add_argument("--tokens", type=int, default=48)
    parser.add_argument("model", type=pathlib.Path)
    arguments = parser.parse_args()

    tokenizer = AutoTokenizer.from_pretrained(arguments.model)
    questions = [json.loads(line)["question"] for line in QUESTIONS.read_text(encoding="utf-8").splitlines()[:arguments.prompts]]
    render = lambda question: tokenizer.apply_chat_template([{"role": "user", "content": question}], tokenize=False, add_generation_prompt=True)
    prompts = [render(question) for question in questions]
    ours = ballast_answers(arguments, prompts)

    model = AutoModelForCausalLM.from_pretrained(arguments.model, dtype=torch.float32).eval()
    worst, largest, answered, agreeing, same_ids = 0.0, 0.0, 0, 0, True
    with torch.no_grad():
        for number, prompt in enumerate(prompts):
            ids, logits, answer = (ours[f"{name}_{number}"] for name in ("ids", "logits", "answer"))
            same_ids &= ids.tolist() == tokenizer(prompt, add_special_tokens=False).input_ids
            theirs = model(input_ids=torch.cat([ids, answer])[None]).logits[0]
            of_prompt = theirs[len(ids) - len(logits):len(ids)]
            worst, largest = max(worst, (of_prompt - logits).abs().max().item()), max(largest, of_prompt.abs().max().item())
            agreeing += (theirs[len(ids) - 1:-1].argmax(-1) == answer).sum().item()
            answered += len(answer)
            print(json.dumps(tokenizer.decode(answer)), file=sys.stderr)
    passed = same_ids and answered > 0 and (arguments.bf16 or (worst <= TOLERANCE and agreeing == answered))
    print(json.dumps({"measure": f"{arguments.model} in transformers, {len(prompts)} prompts", "same_token_ids": same_ids,
                      "largest_difference_of_a_logit": worst, "largest_logit": largest, "tolerance": None if arguments.bf16 else TOLERANCE,
                      "answer_tokens": answered, "same_answer_tokens": agreeing, "passed": passed}))
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
