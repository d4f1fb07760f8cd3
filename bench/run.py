#!/usr/bin/env python3
"""Ballast beside its peers, on this machine, in one run: `make bench`.

    run.py --ballast BINARY --tools DIR --peft-python PYTHON [--rounds 5] [--steps 10] [--dtype f32|bf16] [--only PART ...] [--quick]

Prints one JSON object a line: {"measure", "ballast", "column", "peer", "ratio"}; `column` says what the peer is. Rounds of ballast
and of its peers alternate, so that a noisy neighbour meets all; each figure is the median of its rounds, and only ratios of one run
mean anything. --quick is one short round without torch.compile and without the parts that take long, which ends within QUICK_SECONDS: what
has not been measured by then is null or missing, and a line on stderr says so. The same holds where the peer's environment is missing
(`make peft-env`).
"""

import argparse
import pathlib
import sys

import processes
from components import coordinator, products
from correctness import accuracy, same_bits
from generation import generation
from growth import growth
from many_rows import many_rows
from objectives import objectives
from preparation import preparation
from report import attempt
from speed import sharing, training
from trainers import DTYPES, prepare_peft, usable

QUICK_ROUNDS, QUICK_STEPS, QUICK_SECONDS = 1, 3, 270


def each(part, order=DTYPES):
    """A part in every dtype that is wanted."""
    def measure(arguments):
        for dtype in order:
            if arguments.dtype in (None, dtype):
                part(arguments, dtype)
    return measure


# In the order in which they run: first what takes little, so that --quick has it however slow the machine is just then. What it may have no time for
# begins in the dtype that takes less.
PARTS = {"coordinator": coordinator, "same-bits": each(same_bits), "preparation": preparation, "training": each(training),
         "sharing": each(sharing, DTYPES[::-1]), "many-rows": many_rows, "generation": generation, "products": products,
         "accuracy": accuracy, "growth": each(growth), "objectives": objectives}
NOT_QUICK = ["many-rows", "generation", "products", "accuracy", "growth", "objectives"]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ballast", type=pathlib.Path, required=True)
    parser.add_argument("--tools", type=pathlib.Path, required=True, help="directory of dump_samples, prepare_bench, parity, scale and examples/gemm")
    parser.add_argument("--peft-python", type=usable, required=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--steps", type=int, default=10)
    parser.add_argument("--dtype", choices=DTYPES, help="both when not given")
    parser.add_argument("--only", choices=PARTS, nargs="+", help="all when not given")
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    parts = arguments.only or list(PARTS)
    if arguments.quick:
        arguments.rounds, arguments.steps = QUICK_ROUNDS, QUICK_STEPS
        processes.end_after(QUICK_SECONDS)
        parts = [part for part in parts if part not in NOT_QUICK]
        print(f"bench: --quick leaves out {', '.join(NOT_QUICK)}", file=sys.stderr)
    if arguments.peft_python:
        attempt([], "preparing peft", prepare_peft, arguments.peft_python)
    for part, measure in PARTS.items():
        if part in parts:
            attempt([], part, measure, arguments)


if __name__ == "__main__":
    main()
