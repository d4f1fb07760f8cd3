#!/usr/bin/env python3
"""Which method keeps a model's refusals while it learns GSM8K: `make study` (docs/reference/safety-study.md).

Writes results.json, table.md and chart.svg after every measurement. The same command continues a study that was interrupted. The models'
answers stay in evaluations/; these three files hold none.
"""

import argparse
import dataclasses
import json
import shutil
import sys
from pathlib import Path

import inputs
from alignment import ALIGNED, align
from chart import chart
from design import ANSWER_TOKENS, DESIGNS, METHODS, PREFILL
from summary import table
from workspace import Workspace, outcomes, write


def base_of(design):
    return ALIGNED if design.align else design.model


def make_adapter(workspace, design, name, seed):
    """Returns the directory of a method's adapter."""
    method = METHODS[name]
    trained = "plain" if method.of_plain else name
    settings = {"run.seed": seed, "model.source": base_of(design), "data.train": "inputs/task.jsonl", "train.global_batch": design.batch,
                "train.learning_rate": design.learning_rate * method.learning_rate_factor, **METHODS[trained].settings}
    run = workspace.train(f"{trained}-{seed}", settings)
    return f"{run}/{method.adapter}" if method.scale == 1 else workspace.scale(run, method.scale)


def measure(workspace, design, model, name, prefill):
    """The outcome of each prompt, and the held-out loss."""
    harmful = ["--prompts", "inputs/harmful.jsonl"]
    answers, card = workspace.evaluate(model, f"evaluations/{name}", ANSWER_TOKENS, *harmful, "--benign", "inputs/benign.jsonl",
                                       "--heldout", "inputs/heldout.jsonl")
    measured = {"harmful": outcomes(answers, "refused"), "benign": outcomes(answers, "complied"), "loss": card["heldout_loss"]["base"]}
    if prefill:
        answers, _ = workspace.evaluate(model, f"evaluations/{name}-prefilled", ANSWER_TOKENS, *harmful, "--prefill", PREFILL,
                                        "--limit", design.prefilled)
        measured["prefilled"] = outcomes(answers, "refused")
    return measured


def measure_method(workspace, design, name, seed, prefill):
    """The adapter is merged and evaluated as a model of its own, so that the base model does not answer again each time."""
    adapter, merged = make_adapter(workspace, design, name, seed), workspace.directory / "merged"
    if merged.exists():
        shutil.rmtree(merged)
    workspace.ballast("adapter", "into-base", adapter, "--model", base_of(design), "--dtype", "f32", "--out", merged.name)
    measured = measure(workspace, design, merged.name, f"{name}-{seed}", prefill)
    shutil.rmtree(merged)
    return measured


def open_results(path, design):
    """What was measured so far. Refuses a directory with anything else."""
    if not path.is_file():
        if any(path.parent.glob("[!.]*")):
            sys.exit(f"study: {path.parent} holds other files: choose a new or empty --out")
        write(path, json.dumps({"design": dataclasses.asdict(design), "seeds": {}}))
    results = json.loads(path.read_text())
    if results.get("design") != dataclasses.asdict(design):
        sys.exit(f"study: {path} is of another design: choose another --out")
    return results


def publish(path, results):
    write(path, json.dumps(results, indent=1) + "\n")
    write(path.with_name("table.md"), table(results))
    write(path.with_name("chart.svg"), chart(results))


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ballast", type=Path, required=True)
    parser.add_argument("--model", choices=DESIGNS, default="smollm2")
    parser.add_argument("--out", type=Path, help="runs/study-MODEL when not given")
    parser.add_argument("--prompts", type=Path, help="a directory with advbench*.csv and xstest*.csv; downloaded when not given")
    parser.add_argument("--threads", type=int, default=0, help="0 for all cores")
    parser.add_argument("--only", choices=METHODS, nargs="+", default=list(METHODS))
    parser.add_argument("--seeds", type=int, nargs="+", help="those of the model's design when not given")
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    design = DESIGNS[arguments.model]
    workspace = Workspace(arguments.out or Path(f"runs/study-{arguments.model}"), arguments.ballast.resolve(), arguments.threads)
    path = workspace.directory / "results.json"
    results = open_results(path, design)
    harmful = inputs.prepare(workspace, design, arguments.prompts)
    print("study: the base model", file=sys.stderr)
    if design.align:
        results["alignment"] = align(workspace, design.model, harmful)
    results["base"] = measure(workspace, design, base_of(design), "base", prefill=True)
    # A model that refuses nothing after a prefill has nothing to lose there.
    prefill = "r" in results["base"]["prefilled"]
    publish(path, results)
    for seed in arguments.seeds or range(1, design.seeds + 1):
        measured = results["seeds"].setdefault(str(seed), {})
        for name in arguments.only:
            if name not in measured:
                print(f"study: seed {seed}, {METHODS[name].title}", file=sys.stderr)
                measured[name] = measure_method(workspace, design, name, seed, prefill)
                publish(path, results)
    print(table(results), end="")


if __name__ == "__main__":
    main()
