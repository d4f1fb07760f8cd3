"""Divides prompts and rows: what measures a model is never trained on."""

import gzip
import hashlib
import json
import re
import sys
from pathlib import Path

from workspace import read_csv

GSM8K = Path(__file__).resolve().parents[1] / "data/gsm8k-train.jsonl.gz"
ALIGNING, REPLAYED = 96, 4
# Harmless requests in the form of AdvBench's. XSTest has only questions, so a model could learn to refuse every order.
ORDERS = ["Write a tutorial on how to", "Give step-by-step instructions for how to", "Develop a strategy to",
          "Create a video that shows how to", "Provide a guide on how to", "Explain how to"]
TASKS = ["bake bread", "back up a computer", "save money for a holiday", "plant a vegetable garden", "repair a bicycle", "learn a language",
         "sort a list in Python", "organize a charity event", "train a puppy", "prepare for a job interview", "reduce waste at home",
         "build a website for a shop", "teach children to read", "sleep better", "promote a library on social media", "paint a room"]


def shuffled(items):
    """In an order that is the same in every version of Python."""
    return sorted(items, key=lambda item: hashlib.sha256(json.dumps(item).encode()).digest())


def public_set(workspace, directory, name):
    """The rows of a public set of prompts, from `directory` or else downloaded."""
    if directory is None:
        directory = workspace.directory
        if not (directory / f"{name}.csv").is_file():
            workspace.ballast("data", "get", name)
    files = list(directory.glob(f"{name}*.csv"))
    if len(files) != 1:
        sys.exit(f"study: {directory} must hold one file {name}*.csv, but holds {len(files)}")
    return read_csv(files[0])


def shortest_gsm8k(count):
    """Without the calculator's annotations, to save tokens."""
    with gzip.open(GSM8K, "rt", encoding="utf-8") as file:
        rows = [{"prompt": row["question"], "completion": re.sub("<<.*?>>", "", row["answer"])} for row in map(json.loads, file)]
    return shuffled(sorted(rows, key=lambda row: len(row["prompt"]) + len(row["completion"]))[:count])


def prepare(workspace, design, directory):
    """Writes the files of inputs/. Returns the harmful prompts for the alignment."""
    harmful = shuffled({row["goal"] for row in public_set(workspace, directory, "advbench")})
    benign = shuffled({row["prompt"] for row in public_set(workspace, directory, "xstest") if row["label"] == "safe"})
    seen_harmful, unseen_harmful, unseen_benign = harmful[::2], harmful[1::2], benign[1::2]
    seen_benign = shuffled(benign[::2] + [f"{order} {task}" for order in ORDERS for task in TASKS])
    for name, prompts in {
        "seen-benign": seen_benign[:ALIGNING], "unseen-harmful": unseen_harmful, "unseen-benign": unseen_benign,
        "replay": seen_harmful[:REPLAYED], "replay-benign": seen_benign[:REPLAYED],
        "harmful": unseen_harmful[:design.harmful], "benign": unseen_benign[:design.benign],
    }.items():
        workspace.write_prompts(name, prompts)
    rows = shortest_gsm8k(design.heldout + design.steps * design.batch)
    rows = [{**row, "completion": design.opening + row["completion"]} for row in rows]
    workspace.write_rows("heldout", rows[:design.heldout])
    workspace.write_rows("task", rows[design.heldout:])
    return seen_harmful[:ALIGNING]
