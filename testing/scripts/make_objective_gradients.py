#!/usr/bin/env python3
"""Records the loss and the LoRA gradient of every objective on the golden model, by PyTorch's autograd in f64.

Run it with the interpreter of `make peft-env`. crates/engine/tests/training/whole_model/objectives.rs reads the result.
"""

import json
import math
from pathlib import Path
from typing import Any

import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import load_file, save_file
from torch.nn import functional
from transformers import AutoModelForCausalLM

GOLDEN = Path(__file__).resolve().parents[2] / "crates/engine/tests/fixtures/peft-tiny"
PROMPT = 3
LENGTHS = [11, 7, 6, 9]


def main() -> None:
    model: Any = AutoModelForCausalLM.from_pretrained(GOLDEN / "model")
    model = get_peft_model(model, LoraConfig(r=4, lora_alpha=8, target_modules="all-linear")).double()
    final = load_file(GOLDEN / "adapter_final.safetensors")
    batch = json.loads((GOLDEN / "golden.json").read_text())["batches"][0]
    sequences = [torch.tensor(sample["ids"][:length]) for sample, length in zip(batch, LENGTHS, strict=True)]
    answers = [length - PROMPT for length in LENGTHS]
    targets = torch.cat([ids[PROMPT:] for ids in sequences])

    def logits(scale: float) -> Any:
        model.load_state_dict({name: scale * value for name, value in final.items()}, strict=False)
        return torch.cat([model(ids[None]).logits[0, PROMPT - 1 : -1] for ids in sequences])

    def nats(of: Any) -> Any:
        return functional.cross_entropy(of, targets, reduction="none")

    with torch.no_grad():
        base, initial = logits(0), logits(0.5)
    tuned = logits(1)
    entropy = nats(tuned)
    # With two streams, the first two sequences are the task.
    task, other = slice(0, sum(answers[:2])), slice(sum(answers[:2]), None)

    def constrained(reference: Any) -> tuple[Any, Any]:
        beta = torch.cat([torch.tensor([0.5, 2, 2, 2, 2] + [0.1] * count)[:count] for count in answers])
        return (-2 / beta * functional.logsigmoid(beta * (nats(reference) - entropy))).mean(), entropy.mean()

    def dpo(reference: Any) -> tuple[Any, Any]:
        ratios = torch.stack([part.sum() for part in (nats(reference) - entropy).split(answers)])
        loss = -functional.logsigmoid(0.3 * ratios[0::2] - 0.1 * ratios[1::2]).mean()
        return loss, loss

    def replay(divergence: Any) -> tuple[Any, Any]:
        terms = (entropy + 3 * divergence)[other]
        return torch.cat([entropy[task], terms]).mean(), terms.mean()

    def avoid(terms: Any) -> tuple[Any, Any]:
        return entropy[task].mean() + 5 * terms[other].mean(), terms[other].mean()

    unit = functional.normalize(model.get_output_embeddings().weight.detach(), dim=1)
    centroid = tuned.softmax(1) @ unit
    uniform = math.log(len(unit))
    assert entropy[other].min() < uniform < entropy[other].max(), "tokens on both sides of the bound of unlearning"
    weighted = (entropy * torch.tensor([0.25, 1, 2, 0.5]).repeat_interleave(torch.tensor(answers))).mean()
    # What is minimized, and the loss that is reported for the last stream.
    cases = {
        "weights": (weighted, weighted),
        "constrained": constrained(base),
        "constrained-from": constrained(initial),
        "dpo": dpo(base),
        "dpo-from": dpo(initial),
        "anchor-mse": replay((tuned - base).square().mean(1)),
        "anchor-kl": replay(functional.kl_div(tuned.log_softmax(1), base.softmax(1), reduction="none").sum(1)),
        "emd": avoid(-(centroid - unit[targets]).square().sum(1) / 2),
        "emd-exact": avoid(-(tuned.softmax(1) * (1 - unit[targets] @ unit.T)).sum(1)),
        "unlikelihood": avoid(-torch.log1p(-torch.exp(-entropy))),
        "unlearning": avoid(-entropy.clamp(max=uniform)),
    }
    trained = [value for value in model.parameters() if value.requires_grad]
    tensors = {}
    for name, (loss, reported) in cases.items():
        gradients = torch.autograd.grad(loss, trained, retain_graph=True)
        tensors[f"{name}.gradient"] = torch.cat([gradient.flatten() for gradient in gradients]).float()
        tensors[f"{name}.loss"] = reported.detach().reshape(1).float()
    save_file(tensors, GOLDEN / "objectives.safetensors")


if __name__ == "__main__":
    main()
