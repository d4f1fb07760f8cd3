"""The parts of test-gpu.sh and gpu-day.sh that a GPU's machine could surprise: `python3 -m unittest discover bench/gpu/tests`."""

import contextlib
import os
import pathlib
import sys
import tempfile
import time
import unittest
from unittest import mock

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))

import day
import device_tests
import limited
import machine
import page
import plan
import throughput
from record import Record, Strange
from watch import Watch

BUILD = {"ballast": "1.0", "commit": "abc", "device": "NVIDIA H200", "how": "measured"}


class Scratch(unittest.TestCase):
    """Tests with a folder of their own."""

    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def program(self, name, text):
        """A shell script in the folder."""
        path = self.folder / name
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(0o755)
        return path


class Limits(Scratch):
    def test_nothing_is_left_of_a_command_that_hangs(self):
        # Its child has a group of its own, and would hold a pipe open.
        done = limited.run(["bash", "-mc", "echo begun; sleep 300 & echo $! > child; wait"], 1, directory=self.folder)
        self.assertTrue(done.hung and done.seconds < 5, done)
        self.assertEqual(done.output, "begun\n")
        self.assert_gone(int((self.folder / "child").read_text()))

    def test_nor_of_one_that_leaves_a_child_behind(self):
        done = limited.run(["bash", "-mc", "sleep 300 & echo $! > child; exit 3"], 60, directory=self.folder)
        self.assertEqual((done.code, done.hung), (3, False))
        self.assert_gone(int((self.folder / "child").read_text()))

    def assert_gone(self, process):
        """Dead, though perhaps nobody has asked for it yet."""
        for _ in range(500):
            with contextlib.suppress(FileNotFoundError):
                if " Z " not in pathlib.Path(f"/proc/{process}/stat").read_text():
                    time.sleep(0.01)
                    continue
            return
        self.fail(f"{process} lives")


class Libraries(Scratch):
    def test_those_of_wheels_are_found_under_the_names_that_are_looked_for(self):
        site = self.folder / "site"
        for file in ("cu13/lib/libcublasLt.so.13", "nccl/lib/libnccl.so.2"):
            (site / "nvidia" / file).parent.mkdir(parents=True)
            (site / "nvidia" / file).touch()
        python = self.program("python", f"""echo '["", "{site}"]'""")
        with mock.patch.dict(os.environ, LD_LIBRARY_PATH="/first"):
            path = machine.environment(self.folder, str(python))["LD_LIBRARY_PATH"].split(":")
        self.assertEqual(path[0], "/first")
        for name in ("libcublasLt.so", "libnccl.so"):
            found = next(pathlib.Path(place) / name for place in path if (pathlib.Path(place) / name).exists())
            self.assertTrue(found.resolve().is_relative_to(site), found)


class Tests(Scratch):
    def place(self):
        return machine.Place(self.folder, {"tests": [TEST]}, self.folder, {"LD_LIBRARY_PATH": "", **os.environ}, machine.Device("H200"), "python3")

    def test_an_executable_that_does_not_run_is_a_failure(self):
        self.program("cuda", "echo 'version `GLIBC_2.99` not found' >&2; exit 1")
        self.assertEqual(device_tests.run(self.place(), TEST, 60)["status"], "failed")
        [piece] = plan.test_pieces(self.place(), "bits", "cuda")
        self.assertIn("GLIBC_2.99", piece.run(60)["why"])

    def test_a_panic_is_the_reason(self):
        self.program("cuda", """case "$*" in *--ignored*) ;; *--list*) echo 'adds: test' ;;
            *) echo "thread 'adds' (7) panicked at a.rs:3:\nit was 4"; exit 101 ;; esac""")
        [piece] = plan.test_pieces(self.place(), "bits", "cuda")
        self.assertEqual(piece.run(60)["why"], "it was 4")


TEST = {"name": "cuda", "executable": "cuda", "package": ".", "filter": ""}


class Seen(Scratch):
    def test_memory_and_clock_are_the_highest_and_may_be_unknown(self):
        self.program("nvidia-smi", f"""n=$(cat {self.folder}/n || echo 0); echo $((n + 1)) > {self.folder}/n
            case $n in 0) echo '100, 345' ;; 1) echo '1100, 1980' ;; *) echo '[N/A], 1200' ;; esac""")
        with mock.patch.dict(os.environ, PATH=f"{self.folder}:{os.environ['PATH']}"), Watch() as watch:
            while len(watch.looks) < 3:
                time.sleep(0.01)
        self.assertEqual((watch.bytes, watch.clock), (1000 << 20, 1980))


class Days(Scratch):
    def go_on(self, pieces, seconds):
        """A call that may take so many seconds; whether it did everything, and the record."""
        record = Record(self.folder / "day.jsonl", BUILD)
        return day.go_on(record, pieces, plan.PARTS, time.monotonic() + seconds, lambda _: None), record

    def test_a_later_call_goes_on_behind_what_has_results(self):
        ran = []
        def piece(name, usual):
            return plan.Piece("bits", name, 60, lambda _: ran.append(name) or {"status": "passed"}, usual)
        pieces = [piece("short", 1), piece("long", 50)]
        self.assertFalse(self.go_on(pieces, 20)[0])
        self.assertTrue(self.go_on(pieces, 20)[0], "a call that is shorter than a piece tries it")
        self.assertEqual(ran, ["short", "long"])
        with self.assertRaises(Strange):
            Record(self.folder / "day.jsonl", {**BUILD, "commit": "def"})

    def test_what_breaks_calls_off_is_given_up(self):
        def breaks_off(_):
            raise KeyboardInterrupt
        pieces = [plan.Piece("bits", "hangs", 60, breaks_off), plan.Piece("bits", "adds", 60, lambda _: {"status": "passed"})]
        for _ in range(2):
            with self.assertRaises(KeyboardInterrupt):
                self.go_on(pieces, 60)
        done, record = self.go_on(pieces, 60)
        self.assertTrue(done)
        self.assertEqual([line["status"] for line in record.results()], ["failed", "passed"])

    def test_too_little_memory_is_no_failure(self):
        program = self.program("ballast", "echo '2026-12-22T03:00:00Z error[B6003]: out of memory' >&2; exit 1")
        result = day.attempt(plan.Piece("throughput", "8B", 60, lambda limit: throughput.output([program], limit, None)), 60)
        self.assertEqual(result, {"status": "left out", "why": "error[B6003]: out of memory"})

    def test_the_page_begins_with_what_failed(self):
        failed = {"status": "failed", "why": "it was 4", "output": "first\nlast line"}
        done, record = self.go_on([plan.Piece("bits", "adds", 60, lambda _: failed)], 60)
        text = page.of(record.lines, plan.PARTS, 3)
        self.assertTrue(done)
        self.assertIn("**1 failure; 3 more to do: the same call continues.**", text)
        self.assertIn("| bits | adds | it was 4 |", text)
        self.assertIn("    last line", text)


if __name__ == "__main__":
    unittest.main()
