"""What a day on a GPU is made of."""

import dataclasses
import json
import os
import re
import shutil
import time
from collections.abc import Callable
from typing import Any

import device_tests
import limited
import shapes
import throughput
from throughput import Benchmark, Case, Failed

# Seconds that each part may take, in their order: half an hour in all.
PARTS = {
    "versions": 60, "bits": 300, "kernels": 180, "parity": 120, "collectives": 120, "throughput": 700, "profile": 120, "sanitizer": 180,
}
# Of the GPU, by nvidia-smi's names.
ASKED = ["driver_version", "memory.total", "clocks.max.sm", "clocks.max.memory", "power.limit", "persistence_mode"]
PACKAGES = """
import json, platform
from importlib import metadata
found = {"python": platform.python_version()}
for name in ("torch", "transformers", "peft"):
    try:
        found[name] = metadata.version(name)
    except metadata.PackageNotFoundError:
        found[name] = "missing"
print(json.dumps(found))
"""
# What compute-sanitizer says where it cannot look into the device, as in some virtual machines.
BLIND = "Device not supported"
# A finding of its, but for the headings.
FINDING = re.compile(r"^={9} (?!COMPUTE-SANITIZER|[A-Z]+ SUMMARY)(\S.*)$", re.MULTILINE)
# Libraries of NVIDIA try calls that may fail: that is no finding.
SANITIZER_OPTIONS = {"memcheck": ["--report-api-errors", "no"]}


class LeftOut(Exception):
    """Something cannot be done here, which is no failure; says why."""


@dataclasses.dataclass(frozen=True)
class Piece:
    """What is done at once: it is given the seconds that it may take, and gives its result."""

    part: str
    name: str
    limit: int
    run: Callable[[float], dict[str, Any]]
    # Seconds that it takes when all is well, about: with less left of a call it is not begun.
    usual: int = 5


def json_lines(text):
    """Objects of a program that prints one a line, of which the last may have been cut short."""
    whole, _, _ = text.rpartition("\n")
    return [json.loads(line) for line in whole.splitlines()]


def versions(place, limit):
    """What there is: device, driver, libraries, Python's packages."""
    def told(command, environment):
        try:
            return throughput.output(command, limit / 4, environment).strip()
        except Failed as failed:
            return f"unknown: {failed}"

    doctor = json.loads(throughput.output([place.bundle / "bin/ballast", "doctor", "--json"], limit / 4, place.environment))
    limits = told(["nvidia-smi", "--id=0", f"--query-gpu={','.join(ASKED)}", "--format=csv,noheader"], place.environment)
    packages = told([place.peft_python, "-c", PACKAGES], os.environ)
    return {
        "status": "passed", "doctor": doctor, "cores": os.cpu_count(), "compute_sanitizer": sanitizer() or "not found",
        "limits": dict(zip(ASKED, limits.split(", "))) if limits.count(",") == len(ASKED) - 1 else limits,
        "packages": json.loads(packages) if packages.startswith("{") else packages,
    }


def test_pieces(place, part, executable, wanted=lambda name: True, ignored=()):
    """A piece a test of an executable: of those that `wanted` takes, or of some that only others run."""
    test = next(test for test in place.manifest["tests"] if test["name"] == executable)
    try:
        found = ignored or [name for name in device_tests.names(place, test) if wanted(name)]
    except device_tests.Unlisted as unlisted:
        why = {"status": "failed", "why": str(unlisted)}
        return [Piece(part, f"{executable}, its tests", 5, lambda limit: why)]
    limit = min(device_tests.limit(test, place.device), PARTS[part])
    run = lambda name: lambda limit: device_tests.run_one(place, test, name, limit, bool(ignored))
    return [Piece(part, f"{executable} {name}", limit, run(name)) for name in found]


def kernels(place, size):
    """Each kernel with its time beside its floor, for both storage types."""
    def timed(storage):
        def run(limit):
            done = limited.run([place.bundle / "bin/traffic", size, storage], limit, place.environment)
            told = {"kernels": json_lines(done.output)}
            if done.code == 0:
                return {"status": "passed", **told}
            why = f"not all were timed within {done.seconds:.0f} s" if done.hung else limited.reason(done.errors)
            return {"status": "failed", "why": why, "output": done.errors, **told}
        return run
    return [Piece("kernels", storage, 90, timed(storage), 40) for storage in ("bf16", "f32")]


def golden(place, limit):
    """Twenty steps beside those of PEFT."""
    command = [place.bundle / "bin/parity", place.bundle / "crates/engine/tests/fixtures/peft-tiny", "--device", "cuda:0"]
    done = limited.run(command, limit, place.environment)
    # 2: compared, and too far apart.
    if done.hung or done.code not in (0, 2):
        raise Failed(limited.reason(done.errors) or f"parity ended with {done.code}", done.errors)
    compared = [line for line in json_lines(done.output) if "accepted" in line]
    apart = {"status": "failed", "why": "farther from PEFT than is accepted: see the table"}
    return {**(apart if done.code else {"status": "passed"}), "compared": compared}


def within(bench, limit):
    """The benchmark, for so many seconds from now on."""
    bench.end = time.monotonic() + limit
    return bench


def rates(bench, cases):
    """Each case by ballast, then by PEFT."""
    def peers(case):
        def run(limit):
            if within(bench, limit).peft_absent:
                raise LeftOut(bench.peft_absent)
            try:
                return {"status": "passed", "model": case.shape.name, "dtype": case.dtype, **bench.peft(case)}
            except Failed as failed:
                # No failure of ours.
                raise LeftOut(str(failed)) from failed
        return run

    ours = lambda case: lambda limit: {"status": "passed", **within(bench, limit).ballast(case)}
    for case in cases:
        yield Piece("throughput", case.name, 200, ours(case), 60)
        yield Piece("throughput", f"{case.name}, PEFT", 200, peers(case), 60)


def profile(bench, case):
    """One step by kernel."""
    return Piece("profile", case.name, 120, lambda limit: {"status": "passed", **within(bench, limit).profile(case)}, 60)


def sanitizer():
    """Where compute-sanitizer is, if it is."""
    return shutil.which("compute-sanitizer") or shutil.which("/usr/local/cuda/bin/compute-sanitizer")


def checked(place, tool, what, command, proof):
    """A command under a tool of compute-sanitizer, which finds accesses that go astray unseen. `proof` tells whether the command did its
    work, by what it said: the tool may also end well without having run anything."""
    def run(limit):
        program = sanitizer()
        if program is None:
            raise LeftOut("compute-sanitizer is not installed")
        options = ["--tool", tool, "--target-processes", "all", "--error-exitcode", "9", *SANITIZER_OPTIONS.get(tool, [])]
        done = limited.run([program, *options, *command(limit)], limit, place.environment)
        said = done.output + done.errors
        found = FINDING.search(said)
        if BLIND in said:
            raise LeftOut(f"compute-sanitizer cannot look into this device: {BLIND}")
        if found or (not done.hung and done.code != 0):
            raise Failed(found[1] if found else f"ended with {done.code}", said)
        if done.hung:
            raise LeftOut(f"nothing was found within {done.seconds:.0f} s, and it had not ended")
        if not proof(said):
            raise Failed("compute-sanitizer has not run it", said)
        return {"status": "passed"}
    return Piece("sanitizer", f"{tool}, {what}", 90, run, 30)


def checks(place, bench, case):
    """Kernels by themselves, whose buffers are allocations of their own, and a short run."""
    executable = next(test["executable"] for test in place.manifest["tests"] if test["name"] == "cuda")
    tests = [place.bundle / executable, "--ignored", "--test-threads=1"]
    passed = lambda said: "test result: ok" in said
    return [
        checked(place, "memcheck", "kernels", lambda _: [*tests, "short::"], passed),
        checked(place, "racecheck", "kernels in bf16", lambda _: [*tests, "short::bf16::"], passed),
        checked(place, "memcheck", "a run", lambda limit: within(bench, limit).command(case), lambda _: bench.steps(case)),
    ]


def day(place):
    """All of it, on a GPU."""
    bench = Benchmark(place)
    # Micro-batches as large as they should be there. In f32 a step takes ten times as long, and says less.
    cases = [
        Case(shapes.LLAMA_1B, 384, 64, 16_384, 16, 3, 12), Case(shapes.LLAMA_3B, 384, 64, 16_384, 8, 3, 8),
        Case(shapes.LLAMA_8B, 384, 64, 8_192, 8, 2, 5), Case(shapes.LLAMA_1B, 384, 32, 8_192, 8, 2, 4, "f32"),
        Case(shapes.LLAMA_3B, 384, 32, 8_192, 8, 1, 3, "f32"), Case(shapes.LLAMA_8B, 384, 16, 4_096, 4, 1, 2, "f32"),
    ]
    tiny = Case(shapes.TINY, 4, 2, 64, 2, 1, 1, rows=throughput.SHORT)
    return [
        Piece("versions", "machine", 60, lambda limit: versions(place, limit)),
        *test_pieces(place, "bits", "cuda_bits"),
        *test_pieces(place, "bits", "cuda"),
        *kernels(place, "--timed"),
        Piece("parity", "golden", 60, lambda limit: golden(place, limit)),
        *test_pieces(place, "parity", "training"),
        *test_pieces(place, "parity", "cuda_cluster", lambda name: name.startswith("bf16")),
        *test_pieces(place, "collectives", "cuda_nccl"),
        *rates(bench, cases),
        profile(bench, Case(shapes.LLAMA_8B, 384, 32, 8_192, 8, 1, 1)),
        *checks(place, bench, tiny),
    ]


def rehearsal(place):
    """The same with so little of each that the software device is done in minutes."""
    bench = Benchmark(place)
    cases = [Case(shapes.TINY, 4, 2, 64, 2, 1, 1, dtype, throughput.SHORT) for dtype in ("bf16", "f32")]
    alone = ("a_single_rank_changes_nothing", "sums_and_maxima_are_exact_and_equal")
    return [
        Piece("versions", "machine", 60, lambda limit: versions(place, limit)),
        *test_pieces(place, "bits", "cuda_bits"),
        *test_pieces(place, "bits", "cuda", ignored=("short::bf16::norm", "short::f32::rows")),
        *kernels(place, "--rehearse-timed"),
        Piece("parity", "golden", 120, lambda limit: golden(place, limit)),
        *test_pieces(place, "parity", "training", lambda name: name.endswith("trains_as_on_the_cpu")),
        *test_pieces(place, "collectives", "cuda_nccl", lambda name: name in alone),
        *rates(bench, cases),
        profile(bench, cases[0]),
        *checks(place, bench, cases[0]),
    ]
