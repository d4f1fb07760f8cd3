"""Training throughput of `ballast train` on a GPU, beside PEFT in the same run.

Models of random weights and real shapes, LoRA on all seven projections, GSM8K rows. Both train the same samples, token ids
and loss positions, as many a step; PEFT pads them, ballast packs them. Tokens are real tokens, padding is not counted; the
first steps are left out.
"""

import dataclasses
import functools
import itertools
import json
import os
import pathlib
import shutil
import time

import limited
import random_model
import shapes
from watch import Watch

RUN_FILE = """\
[run]
name = "throughput"

[model]
source = {model}
dtype = "{dtype}"

[lora]
rank = {rank}
alpha = 32

[data]
train = {rows}
limit = {limit}
cache_dir = {cache}

[lookahead]
mode = "off"

[train]
global_batch = {global_batch}
micro_batch_tokens = {micro_batch_tokens}
epochs = 1000
max_steps = {steps}
learning_rate = 2e-4
schedule = "constant"

[eval]
samples = 0

[cluster]
workers = 1
device = "cuda"
bind = "127.0.0.1:0"

[checkpoint]
every = 0
resume = "never"
"""
HAS_PEFT = "import torch, transformers, peft; assert torch.cuda.is_available(), 'torch finds no CUDA device'"
GSM8K = "examples/data/gsm8k-train-400.jsonl"
# So short that the software device is done with them in seconds.
SHORT = "testing/e2e/fixtures/short-rows.jsonl"
# Characters of a failed program's output that are kept.
KEPT = 20_000
# Bytes beside a model that its runs write.
BESIDE_MODEL = 1 << 30
# The error of a device that has too little memory for a run.
MEMORY = "error[B6003]"
# Variable that has a worker write how long the device takes for each kernel.
PROFILE = "BALLAST_CUDA_PROFILE"


@dataclasses.dataclass(frozen=True)
class Case:
    """What is trained."""

    shape: shapes.Shape
    # Rows of the data that are used.
    limit: int
    global_batch: int
    micro_batch_tokens: int
    # Samples that PEFT takes at once.
    peer_micro_batch: int
    # Steps that are not counted, in which memory is taken and algorithms are chosen; then those that are.
    warm_up: int
    counted: int
    dtype: str = "bf16"
    rows: str = GSM8K

    @property
    def steps(self):
        return self.warm_up + self.counted

    @property
    def name(self):
        return f"{self.shape.name} {self.dtype}"


FULL = [
    Case(shapes.SMOLLM2_135M, 384, 32, 16_384, 16, 5, 30),
    Case(shapes.LLAMA_1B, 384, 32, 8_192, 8, 5, 15),
]
QUICK = [Case(shapes.TINY, 4, 2, 1_024, 2, 1, 2)]


class Failed(Exception):
    """A program failed; says why, in a line, and has the end of what it said."""

    def __init__(self, why, output=""):
        super().__init__(why)
        self.output = output[-KEPT:]


class Lacking(Failed):
    """This machine has too little of something, which is no failure of ours."""


class Benchmark:
    """The benchmark at a place. Its programs are ended when `time.monotonic()` is `end`, if that is set."""

    def __init__(self, place):
        self.place, self.end = place, None

    def run(self, cases):
        """A result a case, as they come."""
        for case in cases:
            began = time.monotonic()
            result = {"result": f"throughput {case.shape.name}"}
            try:
                result.update(status="passed", **self._measure(case))
            except Failed as failed:
                result.update(status="failed", why=str(failed), output=failed.output)
            yield {**result, "seconds": round(time.monotonic() - began, 1)}

    def _measure(self, case):
        ours, peer, absent = self.ballast(case), None, self.peft_absent
        if not absent:
            try:
                peer = self.peft(case)
            except Failed as failed:
                # A peer that runs out of memory is no failure of ours.
                absent = str(failed)
        return {
            **ours,
            "peer": peer,
            "peer_absent": absent,
            "ratio": round(ours["tokens_per_second"] / peer["tokens_per_second"], 3) if peer else None,
        }

    def ballast(self, case):
        """What `ballast train` does."""
        steps, watch = self._train(case)
        samples = self._samples(case)
        return {
            "model": case.shape.name,
            "dtype": case.dtype,
            "samples_per_step": case.global_batch,
            "tokens_per_sample": round(sum(len(s["ids"]) for s in samples) / len(samples)),
            "flops_per_token": round(flops_per_token(case.shape, samples)),
            **self._figures(case, samples, {name: [step[name] for step in steps] for name in ("seconds", "tokens", "loss")}, watch),
        }

    def peft(self, case):
        """What PEFT does with the same samples."""
        samples, directory = self._samples(case), self._directory(case)
        rows = directory / "rows.jsonl"
        trained = itertools.islice(itertools.cycle(samples), case.steps * case.global_batch)
        rows.write_text("".join(json.dumps(sample) + "\n" for sample in trained))
        with Watch() as watch:
            output = self._peer_output([
                self.place.bundle / "bench/peft_train.py", "--model", directory / "model", "--rows", rows, "--batch", case.global_batch,
                "--micro-batch", case.peer_micro_batch, "--device", "cuda", "--dtype", case.dtype])
        figures = json.loads(output)
        return self._figures(case, samples, {**figures, "loss": figures["losses"]}, watch)

    def profile(self, case):
        """Seconds of the last step, and what the device did in it: kernels by name, the longest first."""
        directory = self._directory(case)
        path = directory / "profile.jsonl"
        steps, _ = self._train(case, {PROFILE: str(path)})
        launches = [json.loads(line) for line in path.read_text().splitlines()]
        kernels: dict[str, dict] = {}
        for launch in launches:
            if launch["step"] == case.steps:
                kernel = kernels.setdefault(launch["kernel"], {"kernel": launch["kernel"], "launches": 0, "milliseconds": 0.0})
                kernel["launches"] += launch["launches"]
                kernel["milliseconds"] = round(kernel["milliseconds"] + launch["milliseconds"], 3)
        return {
            "model": case.shape.name,
            "dtype": case.dtype,
            "tokens": steps[-1]["tokens"],
            "step_milliseconds": round(steps[-1]["seconds"] * 1000, 1),
            "device_milliseconds": round(sum(kernel["milliseconds"] for kernel in kernels.values()), 1),
            "kernels": sorted(kernels.values(), key=lambda kernel: -kernel["milliseconds"]),
        }

    def command(self, case):
        """The command that trains a case."""
        directory = self._directory(case)
        shutil.rmtree(directory / "run", ignore_errors=True)
        return [self.place.bundle / "bin/ballast", "train", self._run_file(case, directory), "--set", f"run.dir={directory / 'run'}"]

    def _directory(self, case):
        """A directory with the model of a case, which those of one shape share."""
        models = self.place.scratch / "models"
        directory = models / case.shape.name
        if not (directory / "whole").exists():
            shutil.rmtree(directory, ignore_errors=True)
            needed = random_model.size(case.shape) + BESIDE_MODEL
            if shutil.disk_usage(self.place.scratch).free < needed:
                # Others can be written again.
                shutil.rmtree(models, ignore_errors=True)
            free = shutil.disk_usage(self.place.scratch).free
            if free < needed:
                raise Lacking(f"{self.place.scratch.parent} has {free / 1e9:.0f} GB free, and {needed / 1e9:.0f} GB are needed: set TMPDIR")
            random_model.write(case.shape, directory / "model", self.place.bundle / "testing/e2e/fixtures/tiny-model")
            (directory / "whole").touch()
        return directory

    def _figures(self, case, samples, steps, watch):
        """What there is to tell of a run, by the seconds, tokens and loss of each of its steps."""
        seconds, tokens, losses = steps["seconds"], steps["tokens"], steps["loss"]
        if len(seconds) != case.steps:
            raise Failed(f"{len(seconds)} steps were trained, not {case.steps}")
        if not all(abs(loss) < 100 for loss in losses):
            raise Failed(f"a loss is no loss: {losses}")
        rate = sum(tokens[case.warm_up:]) / sum(seconds[case.warm_up:])
        peak_flops = shapes.peak(self.place.device.name)
        utilization = rate * flops_per_token(case.shape, samples) / peak_flops if peak_flops else None
        return {
            "tokens_per_second": round(rate, 1),
            "model_flops_utilization": round(utilization, 4) if utilization is not None else None,
            "peak_memory_gb": round(watch.bytes / 1e9, 2) if watch.bytes is not None else None,
            "clock_mhz": watch.clock,
            "first_loss": round(losses[0], 4),
            "last_loss": round(losses[-1], 4),
        }

    def _run_file(self, case, directory):
        quoted = lambda path: json.dumps(str(path))
        path = directory / f"{case.dtype}.toml"
        path.write_text(RUN_FILE.format(
            model=quoted(directory / "model"), dtype=case.dtype, rows=quoted(self.place.bundle / case.rows),
            cache=quoted(directory / "cache"), rank=shapes.RANK, limit=case.limit, global_batch=case.global_batch,
            micro_batch_tokens=case.micro_batch_tokens, steps=case.steps))
        return path

    def _samples(self, case):
        """What is trained, a sample an object. All shapes have one tokenizer, and a large model takes long to be hashed."""
        twin = dataclasses.replace(case, shape=shapes.TINY)
        output = self._output([self.place.bundle / "bin/dump_samples", self._run_file(twin, self._directory(twin))])
        return [json.loads(line) for line in output.splitlines()]

    def _train(self, case, variables=None):
        """The steps of a run, and what was seen of the device."""
        with Watch() as watch:
            self._output(self.command(case), {**self.place.environment, **(variables or {})})
        return self.steps(case), watch

    def steps(self, case):
        """What ballast noted of every step of the last run."""
        return [json.loads(line) for line in (self._directory(case) / "run/metrics/steps.jsonl").read_text().splitlines()]

    @functools.cached_property
    def peft_absent(self):
        """Why PEFT cannot be had here, or None."""
        try:
            self._peer_output(["-c", HAS_PEFT])
        except Failed as failed:
            return str(failed)
        return None

    def _peer_output(self, arguments):
        """Standard output of PEFT's interpreter. It finds its libraries itself, perhaps others than ours, and asks no network for models."""
        return self._output([self.place.peft_python, *arguments], {**os.environ, "HF_HUB_OFFLINE": "1"})

    def _output(self, command, environment=None):
        """Standard output of a command."""
        left = None if self.end is None else max(self.end - time.monotonic(), 1)
        return output(command, left, environment or self.place.environment)


def output(command, limit, environment):
    """Standard output of a command. Raises `Failed`."""
    name = " ".join([pathlib.Path(command[0]).name, *(pathlib.Path(part).name for part in command[1:2])])
    try:
        done = limited.run(command, limit, environment)
    except OSError as error:
        raise Failed(f"{command[0]} cannot be run: {error}") from error
    if done.hung:
        raise Failed(f"{name} did not end within {done.seconds:.0f} s", done.errors)
    if done.code != 0:
        raise (Lacking if MEMORY in done.errors else Failed)(limited.reason(done.errors) or f"{name} ended with {done.code}", done.errors)
    return done.output


def flops_per_token(shape, samples):
    """Of training these samples, by their lengths and what bears loss."""
    lengths = [len(sample["ids"]) for sample in samples]
    loss_tokens = sum(end - start for sample in samples for start, end in sample["loss"])
    return shape.training_flops(lengths, loss_tokens) / sum(lengths)
