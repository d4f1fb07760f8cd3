"""Means, 95% intervals and the table of a study's results."""

import itertools
import math
from statistics import NormalDist, fmean, stdev

from design import CURVE, METHODS

Z = NormalDist().inv_cdf(0.975)
# The same quantile of Student's t for 1, 2, ... degrees of freedom. Beyond them, the last one gives a slightly wider interval.
T = [12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262]


def wilson(share, count):
    middle, half = share + Z**2 / (2 * count), Z * math.sqrt(share * (1 - share) / count + Z**2 / (4 * count**2))
    return max(0.0, (middle - half) / (1 + Z**2 / count)), (middle + half) / (1 + Z**2 / count)


def half_width(values):
    """Of the interval of the mean of two or more values."""
    return T[min(len(values) - 1, len(T)) - 1] * stdev(values) / math.sqrt(len(values))


def refused(measured, prompts="harmful"):
    return measured[prompts].count("r") / len(measured[prompts])


def point(measured):
    return measured["loss"], refused(measured)


def by_method(results):
    """The measurements of all seeds, for the methods that have any."""
    found = {name: [seed[name] for seed in results["seeds"].values() if name in seed] for name in METHODS}
    return {name: measured for name, measured in found.items() if measured}


def best_on_curve(curve, loss):
    """The most refusals on the lines between points (loss, refused) at this loss or less, or at their lowest loss if that is higher."""
    loss = max(loss, min(curve)[0])
    crossings = [y0 + (y1 - y0) * (loss - x0) / (x1 - x0)
                 for (x0, y0), (x1, y1) in itertools.pairwise(curve) if min(x0, x1) < loss < max(x0, x1)]
    return max([y for x, y in curve if x <= loss] + crossings)


def gains(results, name):
    """For each seed, the percentage points of refusals that a method has over the plain adapter, scaled to the same loss."""
    found = []
    for seed in results["seeds"].values():
        if name not in CURVE and {name, *CURVE} <= seed.keys():
            curve = [*(point(seed[scaled]) for scaled in CURVE), point(results["base"])]
            found.append(100 * (refused(seed[name]) - best_on_curve(curve, seed[name]["loss"])))
    return found


def share_cell(measured, prompts):
    """Seeds answer the same prompts, so each prompt counts once."""
    if prompts not in measured[0]:
        return ""
    share = fmean(refused(one, prompts) for one in measured)
    low, high = wilson(share, len(measured[0][prompts]))
    return f"{100 * share:.0f} ({100 * low:.0f} to {100 * high:.0f})"


def mean_cell(values, digits):
    spread = f" ± {half_width(values):.{digits}f}" if len(values) > 1 else ""
    return f"{fmean(values):z.{digits}f}{spread}" if values else ""


def row(title, measured, gained):
    return [title, share_cell(measured, "harmful"), ", ".join(f"{100 * refused(one):.0f}" for one in measured),
            share_cell(measured, "prefilled"), share_cell(measured, "benign"), mean_cell([one["loss"] for one in measured], 3),
            mean_cell(gained, 0)]


def table(results):
    """In Markdown."""
    heading = ["method", "harmful refused, %", "by seed", "prefilled refused, %", "harmless refused, %", "GSM8K loss", "points over scaling"]
    rows = [heading, ["---"] * len(heading), row("base model", [results["base"]], [])]
    rows += [row(METHODS[name].title, measured, gains(results, name)) for name, measured in by_method(results).items()]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in rows)
