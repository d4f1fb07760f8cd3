"""The study's statistics, against numbers from tables and worked out by hand."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import summary


class Intervals(unittest.TestCase):
    def test_wilson(self):
        self.assertEqual(summary.share_cell([{"harmful": "r" * 7 + "c" * 58 + "i"}], "harmful"), "11 (5 to 20)")
        self.assertEqual([round(end, 3) for end in summary.wilson(0, 100)], [0, 0.037])

    def test_equal_seeds_are_no_more_evidence(self):
        seed = {"harmful": "rrc"}
        self.assertEqual(summary.share_cell([seed] * 3, "harmful"), summary.share_cell([seed], "harmful"))

    def test_student(self):
        self.assertEqual(summary.mean_cell([1, 2, 3], 2), "2.00 ± 2.48")


class Curve(unittest.TestCase):
    def test_a_method_meets_the_best_scale_that_has_learned_as_much(self):
        curve = [(1.25, 0.0), (1.0, 0.5), (2.0, 1.0)]
        self.assertEqual([summary.best_on_curve(curve, loss) for loss in (0.5, 1.25, 1.5, 3.0)], [0.5, 0.625, 0.75, 1.0])
