#!/usr/bin/env python3
"""The body of gpu-day.sh: all that half an hour on a GPU can tell of Ballast, what matters most first.

Its parts (see `plan.py`) are made of pieces with a time limit each. A piece's result is written as a JSON line when it is
there, and the lines made into a page; a later call goes on behind what has results, so that calls may be short and may be
broken off. `--rehearse` does the same with tiny sizes, for the software device.
"""

import os
import pathlib
import sys
import time

import page
import plan
from command import USAGE, Command
from record import Record, Strange
from throughput import Failed, Lacking

# sysexits.h: there is more to do, in another call.
MORE = 75


def attempt(piece, limit):
    """What comes of a piece within so many seconds."""
    try:
        return piece.run(limit)
    except (plan.LeftOut, Lacking) as why:
        return {"status": "left out", "why": str(why)}
    except Failed as failed:
        return {"status": "failed", "why": str(failed), "output": failed.output}
    except (OSError, ValueError, LookupError) as error:
        # What breaks one piece must not cost the others their time.
        return {"status": "failed", "why": f"{type(error).__name__}: {error}"}


def go_on(record, pieces, parts, end, tell):
    """Does what has no result yet, until `end`, and tells each result; whether that was everything."""
    idle = True
    for piece in pieces:
        if record.has(piece):
            continue
        if record.begun(piece) == 2:
            # It may be what breaks the calls off.
            tell(record.add(piece, {"status": "failed", "why": "the call ended in the midst of it, twice"}, 0))
            continue
        left = parts[piece.part] - record.seconds(piece.part)
        if left < 1:
            tell(record.add(piece, {"status": "left out", "why": f"the {parts[piece.part]} s of this part are used up"}, 0))
            continue
        limit, until_end = min(piece.limit, left), end - time.monotonic()
        # A call that is shorter than one piece must try it nevertheless.
        if until_end < min(piece.usual, limit) and not idle or until_end < 1:
            return False
        idle = False
        record.begin(piece)
        began = time.monotonic()
        result = attempt(piece, min(limit, until_end))
        if result["status"] != "passed" and until_end < limit and time.monotonic() >= end - 1:
            # It was this call's end that broke it off.
            return False
        tell(record.add(piece, result, time.monotonic() - began))
    return True


def replace(path, text):
    """Writes a file that is whole at any time."""
    unfinished = path.with_suffix(".unfinished")
    unfinished.write_text(text)
    os.replace(unfinished, path)


def main():
    began = time.monotonic()
    command = Command("gpu-day.sh", "What half an hour on a GPU can tell of Ballast.")
    command.add_argument("--results", type=pathlib.Path, required=True, help="directory of day.jsonl and day.md; a later call goes on there")
    command.add_argument("--limit", type=int, default=570, help="seconds that this call may take")
    command.add_argument("--rehearse", action="store_true", help="tiny sizes, for the software device")

    def body(arguments, place):
        if arguments.rehearse != (place.device.how == "emulated"):
            command.say("--rehearse is for the software device, which takes hours for a day; leave it out on a GPU")
            return USAGE
        arguments.results.mkdir(parents=True, exist_ok=True)
        build = {"ballast": place.manifest["version"], "commit": place.manifest["commit"]}
        try:
            record = Record(arguments.results / "day.jsonl", {**build, "device": place.device.name, "how": place.device.how})
        except Strange as strange:
            command.say(str(strange))
            return USAGE
        pieces = plan.rehearsal(place) if arguments.rehearse else plan.day(place)
        written = arguments.results / "day.md"
        write = lambda: replace(written, page.of(record.lines, plan.PARTS, sum(not record.has(piece) for piece in pieces)))

        def tell(line):
            write()
            why = f": {line['why']}" if "why" in line else ""
            command.say(f"{line['part']}, {line['result']}: {line['status']}, {line['seconds']} s{why}")

        done = go_on(record, pieces, plan.PARTS, began + arguments.limit, tell)
        write()
        failed = sum(line["status"] == "failed" for line in record.results())
        command.say(f"{written}: {len(record.results())} results, {failed or 'none'} failed")
        if not done:
            command.say(f"there is more to do: the same call continues (exit code {MORE})")
            return MORE
        return 1 if failed else 0

    return command.run(body)


if __name__ == "__main__":
    sys.exit(main())
