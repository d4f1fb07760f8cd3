#!/usr/bin/env python3
"""Trains with peft and writes the golden files that `make parity` reads; testing/e2e/src/golden.rs describes them.

    peft_golden.py --model FILE.gguf|DIR --rows ROWS.jsonl [--batch 8] [--threads 2] DIR

ROWS is what peft_train.py takes; the loss bears on what follows the first token that bears it. The run is repeated under autocast, for
DIR/bf16-losses.json. Samples are computed one by one, unpadded: attention cannot cross them.
"""

import argparse
import contextlib
import functools
import json
import pathlib

import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import save_file

from peft_model import ALL_LINEAR, load

RANK, ALPHA = 16, 32
TRAINING = {"lr": 2e-4, "wd": 0.01, "betas": [0.9, 0.999], "eps": 1e-8, "clip": None, "schedule": "constant", "scaling": ALPHA / RANK, "r": RANK}


def batch_loss(model, batch):
    """Mean cross-entropy over all label positions of the batch, and each sample's logits."""
    total, labels, logits = 0.0, 0, []
    for sample in batch:
        ids = torch.tensor([sample["ids"]])
        output = model(input_ids=ids, use_cache=False).logits[0]
        start = sample["prompt_len"]
        total = total + torch.nn.functional.cross_entropy(output[start - 1:-1], ids[0, start:], reduction="sum")
        labels += ids.shape[1] - start
        logits.append(output.detach())
    return total / labels, logits


def adapter_of(model):
    """The parameters that are trained, by name."""
    return {name: parameter for name, parameter in model.named_parameters() if parameter.requires_grad}


def copied(tensors):
    """A copy of tensors, by name."""
    return {name: tensor.detach().clone().contiguous() for name, tensor in tensors.items()}


def steps(model, batches, training, precision=contextlib.nullcontext):
    """Trains; gives loss, logits of the batch and gradients of every step, which are good until the next."""
    parameters = adapter_of(model)
    optimizer = torch.optim.AdamW(parameters.values(), lr=training["lr"], betas=tuple(training["betas"]), eps=training["eps"],
                                  weight_decay=training["wd"])
    for batch in batches:
        optimizer.zero_grad()
        with precision():
            loss, logits = batch_loss(model, batch)
        loss.backward()
        yield loss.item(), logits, {name: parameter.grad for name, parameter in parameters.items()}
        optimizer.step()


def write(model, batches, training, directory, all_learn=False):
    """Trains in f32 and writes all but the base model. With `all_learn` no gradient may be zero, which those of A are while B is."""
    save_file(copied(adapter_of(model)), directory / "adapter_init.safetensors")
    losses: list[float] = []
    norms: list[float] = []
    for loss, logits, gradients in steps(model, batches, training):
        assert not all_learn or all(g.abs().max() > 0 for g in gradients.values()), "a gradient is zero"
        if not losses:
            save_file(copied(gradients), directory / "step0_grads.safetensors")
            save_file({f"logits_{i}": l.contiguous() for i, l in enumerate(logits)}, directory / "step0_logits.safetensors")
        losses.append(loss)
        norms.append(torch.sqrt(sum(g.double().square().sum() for g in gradients.values())).item())
    save_file(copied(adapter_of(model)), directory / "adapter_final.safetensors")
    golden = {"config": training, "batches": batches, "losses": losses, "grad_norms": norms}
    (directory / "golden.json").write_text(json.dumps(golden) + "\n")
    return losses


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--model", required=True)
    parser.add_argument("--rows", type=pathlib.Path, required=True)
    parser.add_argument("--batch", type=int, default=8)
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("directory", type=pathlib.Path)
    arguments = parser.parse_args()

    torch.set_num_threads(arguments.threads)
    torch.manual_seed(0)
    lora = LoraConfig(r=RANK, lora_alpha=ALPHA, lora_dropout=0.0, target_modules=ALL_LINEAR, task_type="CAUSAL_LM")
    model = get_peft_model(load(arguments.model), lora)
    rows = map(json.loads, arguments.rows.read_text(encoding="utf-8").splitlines())
    samples = [{"prompt_len": row["loss"][0][0], "ids": row["ids"]} for row in rows]
    batches = [samples[start:start + arguments.batch] for start in range(0, len(samples), arguments.batch)]

    arguments.directory.mkdir(parents=True, exist_ok=True)
    initial = copied(adapter_of(model))
    losses = write(model, batches, TRAINING, arguments.directory)
    model.load_state_dict(initial, strict=False)
    autocast = functools.partial(torch.autocast, "cpu", torch.bfloat16)
    in_bf16 = [loss for loss, _, _ in steps(model, batches, TRAINING, autocast)]
    (arguments.directory / "bf16-losses.json").write_text(json.dumps({"f32": losses, "bf16-autocast": in_bf16}) + "\n")


if __name__ == "__main__":
    main()
