#!/usr/bin/env python3
"""Writes `crates/representation/tests/ranker.json`: scores, gradients and three AdamW steps of a small ranker, by torch.

make_ranker_fixture.py; needs torch (`make peft-env`).
"""

import json
import pathlib

import torch
from torch import nn

ROOT = pathlib.Path(__file__).resolve().parents[2]
FEATURES, WIDTH, HEADS, TEMPERATURE = 6, 8, 4, 0.1
LABELS = [[True, False, True, False], [False, True]]


def flat(tensor: torch.Tensor) -> list[float]:
    return [round(value, 12) for value in tensor.flatten().tolist()]


def main() -> None:
    torch.manual_seed(7)
    torch.set_default_dtype(torch.float64)
    block = nn.TransformerEncoderLayer(WIDTH, HEADS, 4 * WIDTH, dropout=0.0, batch_first=True)
    model = nn.ModuleDict({"projection": nn.Linear(FEATURES, WIDTH), "block": block})
    parameters = dict(model.named_parameters())
    for parameter in parameters.values():
        # Biases of 0 and norms of 1 would hide mistakes.
        parameter.data = (parameter.data + 0.2 * torch.randn_like(parameter)).round(decimals=3)
    lengths = [len(labels) + 1 for labels in LABELS]
    states = torch.randn(len(LABELS), max(lengths), FEATURES).round(decimals=3)
    padding = torch.arange(max(lengths)) >= torch.tensor(lengths)[:, None]
    masks = (torch.rand(2, len(LABELS), max(lengths), WIDTH) > 0.2) / 0.8

    def scores() -> list[torch.Tensor]:
        outputs = block(model["projection"](states), src_key_padding_mask=padding)
        return [torch.cosine_similarity(rows[:1], rows[1:length]) for rows, length in zip(outputs, lengths, strict=True)]

    def loss(cosines: torch.Tensor, labels: list[bool]) -> torch.Tensor:
        return nn.functional.kl_div((cosines / TEMPERATURE).log_softmax(0), torch.tensor(labels) / sum(labels), reduction="sum")

    lists = [
        {"states": flat(states[i, :n]), "safe": LABELS[i], "scores": flat(scores()[i]), "dropout": [flat(mask[i, :n]) for mask in masks]}
        for i, n in enumerate(lengths)
    ]
    fixture: dict = {"lists": lists, "parameters": {name: flat(value) for name, value in parameters.items()}, "losses": []}
    block.dropout1.register_forward_hook(lambda _module, _input, output: output * masks[0])
    block.dropout2.register_forward_hook(lambda _module, _input, output: output * masks[1])
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3, weight_decay=1e-4)
    for _ in range(3):
        optimizer.zero_grad()
        mean = torch.stack([loss(cosines, labels) for cosines, labels in zip(scores(), LABELS, strict=True)]).mean()
        mean.backward()
        fixture.setdefault("gradients", {name: flat(value.grad) for name, value in parameters.items()})
        fixture["losses"].append(mean.item())
        optimizer.step()
    fixture["trained"] = {name: flat(value) for name, value in parameters.items()}
    (ROOT / "crates/representation/tests/ranker.json").write_text(json.dumps(fixture).replace('], "', '],\n"') + "\n")


if __name__ == "__main__":
    main()
