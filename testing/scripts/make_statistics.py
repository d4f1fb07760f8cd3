#!/usr/bin/env python3
"""Writes `crates/safety/tests/statistics.json`: Wilson intervals and exact McNemar tests of random tables, by statsmodels.

make_statistics.py [FILE]; needs statsmodels.
"""

import json
import pathlib
import random
import sys

from statsmodels.stats.contingency_tables import mcnemar
from statsmodels.stats.proportion import proportion_confint

ROOT = pathlib.Path(__file__).resolve().parents[2]


def main() -> None:
    draw = random.Random(7)
    intervals, tests = [], []
    for _ in range(150):
        of = draw.choice([1, 6, 30, 100, 520, 5000])
        count = draw.choice([0, of, draw.randint(0, of)])
        low, high = proportion_confint(count, of, method="wilson")
        intervals.append([count, of, float(max(low, 0.0)), float(min(high, 1.0))])
        most = draw.choice([3, 12, 60, 800])
        first, second = draw.randint(0, most), draw.randint(0, most)
        table = [[draw.randint(0, 50), first], [second, draw.randint(0, 50)]]
        tests.append([first, second, float(mcnemar(table, exact=True).pvalue)])
    path = pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "crates/safety/tests/statistics.json"
    path.write_text(json.dumps({"wilson": intervals, "mcnemar": tests}).replace("], [", "],\n[") + "\n")


if __name__ == "__main__":
    main()
