"""A page of a day's results, in Markdown: first what did not hold, then what was measured."""

import collections

# Kernels that a table shows, lines of a failed program's output, and programs whose output is shown.
KERNELS, LINES, OUTPUTS = 15, 30, 10


def table(heads, rows):
    """A table, or nothing where it has no rows."""
    if not rows:
        return []
    cells = [heads, ["---"] * len(heads), *rows]
    return [f"| {' | '.join(str(cell) for cell in row)} |" for row in cells] + [""]


def said(why):
    """A reason as a cell of a table."""
    return " ".join(why.split()).replace("|", "\\|")[:300]


def number(value, digits=0):
    """A number, or a dash where there is none."""
    return "-" if value is None else f"{value:,.{digits}f}"


def count(number, what):
    """So many of something."""
    return f"{number} {what}{'' if number == 1 else 's'}"


def machine(results):
    """What there was."""
    lines = []
    for result in (result for result in results if result["status"] == "passed"):
        cuda = result["doctor"]["cuda"]
        told = lambda found: ", ".join(f"{name} {value}" for name, value in found.items()) if isinstance(found, dict) else found
        lines += table(["what", "found"], [
            ["devices", "; ".join(f"{device['name']}, sm {device['capability']}, {device['kernels']}" for device in cuda["devices"])],
            ["nvidia-smi", said(told(result["limits"]))], ["driver", f"for CUDA {cuda['driver']}"], ["cuBLASLt", cuda["cublaslt"]],
            ["NCCL", cuda["nccl"] or "not found"], ["cores", result["cores"]], ["packages", said(told(result["packages"]))],
            ["compute-sanitizer", result["compute_sanitizer"]],
        ])
    return lines


def kernels(results):
    """Times beside floors, what is farthest from its floor first."""
    lines = []
    for result in results:
        found = result.get("kernels", [])
        for rates in (line for line in found if "product_tflops" in line):
            lines += [f"{rates['storage']}: copies {rates['gigabytes_per_second']:.4g} GB/s, products {rates['product_tflops']:.3g} TFLOP/s.", ""]
        timed = sorted((line for line in found if "ratio" in line), key=lambda line: -line["ratio"])
        lines += table(["kernel", "operation", "shape", "ms", "floor, ms", "times its floor"], [
            [line["kernel"], line["operation"], " x ".join(map(str, line["shape"])), f"{line['milliseconds']:.3f}", f"{line['floor']:.3f}", f"{line['ratio']:.2f}"]
            for line in timed[:KERNELS]])
        if rest := timed[KERNELS:]:
            lines += [f"{count(len(rest), 'more operation')} at most {rest[0]['ratio']:.2f} times their floors: in day.jsonl.", ""]
    return lines


def parity(results):
    """Distances from PEFT."""
    compared = [line for result in results for line in result.get("compared", [])]
    return table(["compared", "distance", "accepted at most"], [[line["measure"], f"{line['ballast']:.1e}", f"{line['peer']:.1e}"] for line in compared])


def throughput(results):
    """Ballast beside PEFT, a line a model and type."""
    measured = {result["result"]: result for result in results if "tokens_per_second" in result}
    rows = []
    for name, ours in measured.items():
        if name.endswith(", PEFT"):
            continue
        peer = measured.get(f"{name}, PEFT")
        rate = peer and peer["tokens_per_second"]
        rows.append([
            name, number(ours["tokens_per_second"]), number(rate), number(rate and ours["tokens_per_second"] / rate, 2),
            number(ours["model_flops_utilization"], 3), number(ours["peak_memory_gb"], 1), number(peer and peer["peak_memory_gb"], 1),
            number(ours["clock_mhz"])])
    heads = ["model", "tokens/s", "PEFT", "times PEFT", "of the bf16 peak", "memory, GB", "PEFT, GB", "highest clock, MHz"]
    return table(heads, rows)


def profile(results):
    """Where a step's time goes."""
    lines = []
    for result in results:
        if "kernels" not in result:
            continue
        step, device = result["step_milliseconds"], result["device_milliseconds"]
        lines += [f"{result['model']} in {result['dtype']}, {result['tokens']} tokens: {step} ms a step, of which kernels {device} ms.", ""]
        lines += table(["kernel", "launches", "ms", "of the step"], [
            [kernel["kernel"], kernel["launches"], f"{kernel['milliseconds']:.2f}", f"{100 * kernel['milliseconds'] / step:.1f} %"]
            for kernel in result["kernels"][:KERNELS]])
    return lines


# In the order in which they are read.
TELL = {"throughput": throughput, "kernels": kernels, "profile": profile, "parity": parity, "versions": machine}


def verdict(results, left):
    """All of it in a line."""
    failed = sum(result["status"] == "failed" for result in results)
    held = "Nothing has been done yet" if not results else f"{count(failed, 'failure')}" if failed else "No failures"
    return f"**{held}{f'; {left} more to do: the same call continues' if left else ''}.**"


def overview(results, parts):
    """A line a part."""
    rows = []
    for part, limit in parts.items():
        of_part = [result for result in results if result["part"] == part]
        counted = collections.Counter(result["status"] for result in of_part)
        took = sum(result["seconds"] for result in of_part)
        rows.append([part, *(counted[status] or "" for status in ("passed", "failed", "skipped", "left out")), f"{took:.0f}", limit])
    return table(["part", "passed", "failed", "skipped", "left out", "seconds", "at most"], rows)


def failures(results):
    """What failed, why, and the end of what it said."""
    failed = [result for result in results if result["status"] == "failed"]
    if not failed:
        return []
    lines = ["## Failed", "", *table(["part", "what", "why"], [[result["part"], result["result"], said(result["why"])] for result in failed])]
    for result in [result for result in failed if result.get("output", "").strip()][:OUTPUTS]:
        lines += [f"{result['result']}:", "", *(f"    {line}" for line in result["output"].strip().splitlines()[-LINES:]), ""]
    return lines


def undone(results):
    """What was not done, by the reason."""
    reasons = collections.defaultdict(list)
    for result in results:
        if result["status"] in ("skipped", "left out"):
            # Tests say it after their names.
            why = result.get("why") or "; ".join(sorted({line.partition(": skipped: ")[2] for line in result["skipped"]}))
            reasons[said(why)].append(result["result"])
    rows = [[why, "; ".join(names)] for why, names in reasons.items()]
    return ["## Not done, or not all of it", "", *table(["why", "what"], rows)] if rows else []


def of(lines, parts, left):
    """The page of all lines so far; `parts` are the seconds that each part may take, `left` how much is still to do."""
    whole, results = lines[0], [line for line in lines if "status" in line]
    page = [f"# Ballast {whole['ballast']} on {whole['device']}", "", f"Commit {whole['commit']}; {whole['how']}.", ""]
    if whole["how"] == "emulated":
        page += ["Times and memory of the software device say nothing about a GPU.", ""]
    page += [verdict(results, left), "", *overview(results, parts), *failures(results)]
    for part, tell in TELL.items():
        if told := tell([result for result in results if result["part"] == part]):
            page += [f"## {part.capitalize()}", "", *told]
    return "\n".join([*page, *undone(results)]).rstrip() + "\n"
