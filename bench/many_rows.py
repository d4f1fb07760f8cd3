"""Whether a row costs more to prepare when there are ten times as many."""

import gzip
import itertools
import json
import pathlib
import resource
import tempfile

import processes
from report import attempt, report
from trainers import ALL_ROWS, THREADS, base_model

USUAL, MANY = 100_000, 1_000_000


def many_rows(arguments):
    """Processor time and peak memory of `ballast prepare` for each row."""
    costs: list[dict] = []
    for count in (USUAL, MANY):
        attempt(costs, f"preparing {count} rows", cost, arguments.ballast, count)
    for usual, many in itertools.pairwise(costs):
        for what in usual:
            report(f"preparing {MANY:,} rows, {what} for each", many[what], usual[what], f"{USUAL:,} rows")


def cost(binary, count):
    """Prepares rows of GSM8K. Each gets a number, so that no two are the same."""
    with gzip.open(ALL_ROWS, "rt", encoding="utf-8") as file:
        rows = [json.loads(line) for line in file]
    with tempfile.TemporaryDirectory() as scratch:
        folder = pathlib.Path(scratch)
        with open(folder / "rows.jsonl", "w", encoding="utf-8") as file:
            for number, row in zip(range(count), itertools.cycle(rows)):
                print(json.dumps({**row, "question": f"{number}. {row['question']}"}), file=file)
        source = json.dumps(str(base_model()))
        (folder / "run.toml").write_text(f'[model]\nsource = {source}\n[data]\ntrain = "rows.jsonl"\ncache_dir = "cache"\n')
        before = seconds_of_children()
        _, _, peak = processes.run([binary, "prepare", folder / "run.toml"], {"RAYON_NUM_THREADS": str(THREADS)})
        return {"CPU microseconds": round(1e6 * (seconds_of_children() - before) / count), "bytes of memory": round(peak / count)}


def seconds_of_children():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
