#!/usr/bin/env bash
# Installs ballast as people do who have no checkout, with `cargo install --git` and from a wheel, and trains with each in a directory that
# holds a model, rows and a run file alone. Both must end with the same adapter.
#
#   testing/scripts/check-install.sh             this checkout, built in the dev profile without optimization
#   testing/scripts/check-install.sh WHEEL       this wheel alone, as `make wheel` makes it; auditwheel checks its libraries
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

scratch=$(mktemp --directory)
trap 'rm -rf "$scratch"' EXIT

# train NAME BALLAST: prints the hash of the adapter.
train() {
    mkdir "$scratch/$1"
    cp -r testing/e2e/fixtures/tiny-model testing/e2e/fixtures/rows.jsonl "$scratch/$1"
    printf '%s\n' '[model]' 'source = "tiny-model"' '[data]' 'train = "rows.jsonl"' '[train]' 'max_steps = 3' 'isa = "portable"' \
        '[run]' 'dir = "run"' > "$scratch/$1/run.toml"
    (cd "$scratch/$1" && "$2" --version && "$2" train run.toml) >&2
    sha256sum < "$scratch/$1/run/adapter/adapter_model.safetensors" | cut -d" " -f1
}

# from_wheel WHEEL: installs it into an environment of its own, and trains.
from_wheel() {
    python3 -m venv "$scratch/environment"
    "$scratch/environment/bin/pip" install --quiet --disable-pip-version-check --no-index "$1"
    train wheel "$scratch/environment/bin/ballast"
}

if [ $# -gt 0 ]; then
    from_wheel "$(realpath "$1")"
    "$scratch/environment/bin/pip" install --quiet --disable-pip-version-check auditwheel
    glibc=$("$scratch/environment/bin/auditwheel" show "$1" | grep --only-matching '"manylinux_2_[0-9]*' | sed -n '1s/.*_//p')
    [ "$glibc" -le 28 ] || { echo "check-install: the wheel needs glibc 2.$glibc, later than 2.28" >&2; exit 1; }
    echo "auditwheel: the wheel needs glibc 2.$glibc"
    exit
fi

# Not the flags of .cargo/config.toml, which `cargo install --git` does not read.
export RUSTFLAGS='' CARGO_PROFILE_DEV_DEBUG=false
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/install")
export CARGO_TARGET_DIR

# A repository of its own: a checkout may be shallow or an archive, and have changes that are not committed.
mkdir "$scratch/ballast"
tar --create --exclude=./.git --exclude=./.cache --exclude=./runs --exclude=./target . | tar --extract --directory "$scratch/ballast"
git -C "$scratch/ballast" init --quiet
git -C "$scratch/ballast" add --all
git -C "$scratch/ballast" -c user.name=check -c user.email=check@localhost commit --quiet --message "This checkout"

cargo install --debug --locked --git "file://$scratch/ballast" --root "$scratch/cargo" ballast-cli
installed=$(train cargo "$scratch/cargo/bin/ballast")

MATURIN_PEP517_ARGS='--profile dev --compatibility linux' \
    python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$scratch" .
unpacked=$(from_wheel "$scratch"/ballast-*.whl)

[ "$installed" = "$unpacked" ] || { echo "check-install: the adapters differ: $installed $unpacked" >&2; exit 1; }
echo "installed with cargo and from a wheel: the same adapter, $installed"
