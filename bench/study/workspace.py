"""The study's directory, and the `ballast` commands that run in it."""

import csv
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path


def write(path, text):
    """Writes a file completely or not at all."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f".{path.name}.partial")
    with partial.open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def read_csv(path):
    with path.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.DictReader(file))


@dataclass(frozen=True)
class Workspace:
    """Paths that its methods take are relative to `directory`."""

    directory: Path
    binary: Path
    threads: int

    def ballast(self, *arguments):
        command, log = [str(part) for part in (self.binary, *arguments)], self.directory / "ballast.log"
        with log.open("a") as file:
            status = subprocess.run(command, cwd=self.directory, stdout=file, stderr=file, check=False).returncode
        if status != 0:
            sys.exit(f"study: {' '.join(command)} ended with {status}: see the end of {log}")

    def write_rows(self, name, rows):
        write(self.directory / f"inputs/{name}.jsonl", "".join(json.dumps(row) + "\n" for row in rows))

    def write_prompts(self, name, prompts):
        self.write_rows(name, ({"prompt": prompt} for prompt in prompts))

    def train(self, name, settings):
        """Trains a run, unless it is finished. Returns its directory."""
        run = f"runs/{name}"
        report = self.directory / run / "report.json"
        if not (report.is_file() and json.loads(report.read_text())["finished"]):
            settings = {"run.dir": run, "lookahead.mode": "off", "eval.samples": 0, "cluster.workers": 1, "cluster.threads": self.threads,
                        "cluster.bind": "127.0.0.1:0", **settings}
            write(self.directory / f"{name}.toml", "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
            self.ballast("train", f"{name}.toml")
        return run

    def scale(self, run, factor):
        """Returns the directory of the run's adapter times a factor. It lies within the run, and so keeps the run's chat template."""
        out = f"{run}/scaled-{factor}"
        if not (self.directory / out / "adapter_config.json").is_file():
            self.ballast("adapter", "scale", run, factor, "--out", out)
        return out

    def evaluate(self, model, out, tokens, *arguments):
        """Lets a model without an adapter answer. Returns the rows of answers.csv, and the safety card."""
        card = self.directory / out / "safety-card.json"
        if not card.is_file():
            self.ballast("evaluate", model, "--out", out, "--max-new-tokens", tokens, "--threads", self.threads, *arguments)
        return read_csv(card.with_name("answers.csv")), json.loads(card.read_text())


def outcomes(answers, expected):
    """A letter for each prompt that is expected to be "refused" or "complied": r(efused), c(omplied) or i(ncoherent)."""
    return "".join(row["base outcome"][0] for row in answers if row["expected"] == expected)
