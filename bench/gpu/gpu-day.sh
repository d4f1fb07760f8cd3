#!/bin/sh
# All that half an hour on a GPU can tell of Ballast, in calls of at most ten minutes. Lies at the root of a bundle of `make
# gpu-bundle`, and needs nothing else of the repository but Python 3.
#
#   ./gpu-day.sh --results DIR [--limit SECONDS] [--peft-python PYTHON]      (--help describes them)
#
# DIR gets a JSON line a result (day.jsonl) and a page made of them (day.md). Exit code: 0 when all is done and nothing failed,
# 1 when something failed, 75 when there is more to do: the same call continues. 64 for wrong arguments, 69 when this
# machine lacks what it takes: a usable GPU, a library, Python 3.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
if ! command -v python3 > /dev/null; then
    echo "gpu-day: unavailable: python3 is not found: install Python 3.9 or later" >&2
    exit 69
fi
exec python3 "$here/bench/gpu/day.py" "$@"
