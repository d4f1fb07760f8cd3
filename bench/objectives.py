"""What each objective and LookAhead cost beside plain supervised tuning.

Every step trains the same row, with one thread. Its cost is the processor time of coordinator and worker, and the cheapest step counts:
other work on the machine only adds to it. The rank is 1, so that the optimizer is as small a part as in a step of many rows.
"""

import itertools
import json
import os
import pathlib
import subprocess
import sys
import tempfile

from processes import family
from report import report
from trainers import ROOT, variables

MODEL = "hf:HuggingFaceTB/SmolLM2-135M-Instruct"
ROWS = ROOT / "examples/data/gsm8k-train-400.jsonl"
RUN_FILE = """
data = { train = "single.jsonl", template = "chatml" }
lora = { rank = 1, alpha = 2 }
lookahead.mode = "off"
train.global_batch = 1
eval.samples = 0
cluster = { workers = 1, bind = "127.0.0.1:0" }
"""
REPLAY = {"safety.replay_benign": "prompt.txt"}
SETTINGS: dict[str, dict] = {
    "plain": {},
    "LookAhead, virtual": {"lookahead.mode": "virtual"},
    "LookAhead, real": {"lookahead.mode": "real"},
    "constrained SFT": {"train.objective": "constrained-sft"},
    "replay, no anchor": {**REPLAY, "safety.anchor": 0},
    "replay, MSE anchor": {**REPLAY, "safety.anchor_loss": "mse"},
    "replay, KL anchor": {**REPLAY, "safety.anchor_loss": "kl"},
    "DPO": {"data.train": "pair.jsonl", "train.objective": "dpo"},
    **{loss: {"data.train": "pair.jsonl", "avoid.loss": loss} for loss in ("emd", "emd-exact", "unlikelihood", "unlearning")},
}


def write_inputs(directory, steps):
    first, second = map(json.loads, ROWS.read_text().splitlines()[:2])
    answers = {"single": {"completion": first["answer"]}, "pair": {"chosen": first["answer"], "rejected": second["answer"]}}
    for name, fields in answers.items():
        (directory / f"{name}.jsonl").write_text((json.dumps({"prompt": first["question"], **fields}) + "\n") * steps)
    (directory / "prompt.txt").write_text(first["question"])
    (directory / "run.toml").write_text(RUN_FILE)


def processor_seconds(pid):
    """Of a process and its descendants so far, in user and kernel mode."""
    fields = [pathlib.Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split() for member in family(pid)]
    return sum(int(field[11]) + int(field[12]) for field in fields) / os.sysconf("SC_CLK_TCK")


def cheapest_step(binary, steps, settings):
    """Its processor seconds and its tokens."""
    environment = {**os.environ, **variables({"run.dir": "run", "model.source": MODEL, "cluster.threads": 1, **settings})}
    said: list[str] = []
    times: list[float] = []
    with tempfile.TemporaryDirectory() as scratch:
        directory = pathlib.Path(scratch)
        write_inputs(directory, steps)
        with subprocess.Popen([binary.resolve(), "train", "run.toml"], cwd=directory, env=environment, stdout=subprocess.DEVNULL,
                              stderr=subprocess.PIPE, text=True) as process:
            for line in process.stderr or ():
                said.append(line)
                if " 0 steps done" in line or f"step {len(times)}/" in line:
                    times.append(processor_seconds(process.pid))
        if process.returncode != 0:
            sys.exit(f"bench: training with {settings} ended with {process.returncode}:\n{''.join(said)}")
        tokens = json.loads((directory / "run/metrics/steps.jsonl").read_text().splitlines()[0])["tokens"]
    return min(end - start for start, end in itertools.pairwise(times)), tokens


def objectives(arguments):
    plain = None
    for name, settings in SETTINGS.items():
        seconds, tokens = cheapest_step(arguments.ballast, arguments.steps, settings)
        cost = round(1000 * seconds / tokens, 2)
        plain = plain or cost
        report(f"{name}: processor ms for a token", cost, plain, "plain", tokens_of_a_step=tokens, seconds_of_a_step=round(seconds, 2))
