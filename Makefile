# What a person runs. Each target prints the commands it runs, but for those whose output is JSON lines for programs.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

CARGO ?= cargo
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
TOOLS := $(TARGET_DIR)/release
BALLAST := $(TOOLS)/ballast
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/ballast
# The interpreter of bench/make-peft-env.sh's environment.
PEFT ?= $(CACHE)/peft-env/python
# A directory of golden files (losses, gradients, adapters of a PEFT run), for `make parity`.
GOLDEN ?= crates/engine/tests/fixtures/peft-tiny
# A run directory whose adapter `make adapter-check` loads in peft.
RUN ?= runs/smollm2-gsm8k
# Another directory of libcuda, libcublasLt and libnccl for `make test-cuda`; ours is the software device.
SOFTGPU_LIB ?=
CUDA_LIB := $(abspath $(or $(SOFTGPU_LIB),$(TARGET_DIR)/softgpu/lib))

# A bundle of `make gpu-bundle` for `make test-gpu`, which else makes its own, and what test-gpu.sh is told (`--quick`, ...).
BUNDLE ?=
TEST_GPU ?=
OWN_BUNDLE := $(TARGET_DIR)/ballast-gpu.tar.xz
# Further options of `make gpu-day`; RESULTS=DIR names the directory of its results.
GPU_DAY ?=

.PHONY: help demo cuda softgpu test test-slow test-all test-cuda gpu-bundle test-gpu gpu-day mutants traffic parity bench study test-study growth lint fmt adapter-check gguf-check model-check peft-env deploy-check advisories chaos night network recovery scale simulate crash-points s3-server gemm test-kubernetes wheel install-check

define HELP
Everyday
  demo             build, download SmolLM2-135M-Instruct and fine-tune it with two workers
  test             the tests that catch nearly every mistake, with CUDA emulated
  test-slow        the other tests; test-all runs both
  lint, fmt        check, or format, the code

Release (CONTRIBUTING.md)
  wheel            a wheel with the binary, for pip
  install-check    install with cargo and pip, and train
  advisories       known vulnerabilities of dependencies
  deploy-check     lint the container file and the Kubernetes manifests

CUDA (docs/reference/tests.md, docs/guides/gpu-day.md)
  cuda             compile the kernels; needs no GPU
  test-cuda        test them on the software device
  mutants          check that these tests catch seeded faults
  traffic          count each kernel's memory traffic
  gpu-bundle       pack tests and benchmarks for a machine with a GPU
  test-gpu         run its tests on a GPU
  gpu-day          check and measure a GPU in half an hour

Faults (docs/reference/faults.md)
  chaos            kill, stop and drain processes at random
  network          cut, delay and drop packets; needs root
  night            full disks, expired certificates, evictions
  simulate         thousands of failing clusters, simulated
  crash-points     crash a simulated disk after every operation
  recovery         time until training resumes, compared with torchrun
  test-kubernetes  a run on a local Kubernetes cluster; needs root
  s3-server        a local server for the tests of remote stores

Measure (docs/reference/benchmarks.md)
  peft-env         install torch and PEFT for the comparisons (3 GB)
  bench            speed and memory compared with PEFT; QUICK=1 takes 5 minutes
  growth, gemm     larger samples, ranks and models; matrix products
  scale            the coordinator with thousands of workers
  parity           losses and gradients compared with PEFT
  adapter-check    load a run's adapter in PEFT
  gguf-check       load converted adapters in llama.cpp
  model-check      compare a base model with transformers
  study            which method keeps refusals (docs/reference/safety-study.md)
endef

help:
	@: $(info $(HELP))

demo:
	$(CARGO) build --release --locked -p ballast-cli
	$(TARGET_DIR)/release/ballast train examples/smollm2-gsm8k.toml

# `make test` runs what catches nearly every mistake, `make test-slow` the rest: test targets with `test = false` in their Cargo.toml that need no
# device, some of the CUDA tests, and the binary without CUDA. `make test-all` is both.
#
# The tests that start real processes take `ballast` from the same target directory: a separate `cargo build` would resolve other features and
# compile every dependency twice. For the same reason everything is built with CUDA, once, where it can be.
#
# The CUDA path is executed in every test run, on the software device. Where its compiler cannot be had, the tests fail unless
# BALLAST_TEST_CUDA=skip says that this is known.
SLOW_TESTS := --test chaos --test network --test night --test scale --test slow
DEVICE_TESTS := --test cuda --test cuda_bits --test cuda_device --test cuda_nccl --test cuda_nccl_faults
# Operations at large shapes (cuda_device checks all of them at small ones), most model families, and most whole runs.
SLOW_CUDA := $(foreach family,linear attention decoding head distances,f32::$(family) bf16::$(family)) \
	a_second_chunk_of_logits distances_of_a_later_chunk \
	as_in_f64::llama as_in_f64::mistral as_in_f64::qwen as_in_f64::gemma \
	a_rank_that_dies every_objective_gives a_slow_rank ranks_divide tcp_and_activation_checkpointing bf16_is_no_further
.PHONY: test-host test-docs test-faults test-cuda-slow test-without-cuda test-pointers
test-all: test test-slow
# .ci/run lists the same parts.
test-slow: test-docs test-faults test-pointers
ifeq ($(BALLAST_TEST_CUDA),skip)
HOST_TEST = $(CARGO) test --locked --workspace --features ballast-cli/fault-points
test: test-study
	$(HOST_TEST) --tests
	@echo 'skipped: the CUDA backend (BALLAST_TEST_CUDA=skip)'
else
HOST_TEST = $(CUDA_TEST) $(NO_DEVICE)
test: test-study cuda softgpu
	$(CUDA_TEST) --no-run --tests
	$(CUDA_TEST) --no-run $(DEVICE_TESTS) --test cuda_libraries --test cuda_cluster
	@# Both at once, because many tests wait for processes or use one core.
	@echo 'testing with and without a device: the output of each command appears when it ends, after some minutes'
	@$(MAKE) --no-print-directory --jobs=2 --output-sync=line --assume-old=cuda --assume-old=softgpu test-host test-cuda \
		LEFT_OUT='$(SLOW_CUDA:%=--skip %)'

# Two modules of the engine's tests need a device.
test-host: softgpu
	$(HOST_TEST) --tests -- --skip whole_model:: --skip cuda_memory::

test-docs test-faults: softgpu
test-slow: test-cuda-slow test-without-cuda
endif

test-docs:
	$(HOST_TEST) --doc

test-faults:
	@# Builds `ballast` too, which the others start.
	$(HOST_TEST) --no-run --test cli
	$(HOST_TEST) $(SLOW_TESTS)

test-cuda-slow: softgpu
	$(CUDA_TEST) $(ON_DEVICE) $(DEVICE_TESTS) --test cuda_cluster --test training -- $(SLOW_CUDA)
	$(CARGO) build --locked $(CUDA_FEATURES) --example traffic
	$(TRAFFIC) --small > $(TARGET_DIR)/traffic-small.jsonl

test-without-cuda:
	$(CARGO) test --locked --workspace --no-run --test cli
	$(CARGO) test --locked --workspace --test cli --test exactness --test losses

# The CPU kernels with Rust's checks of raw pointers: null, alignment, overlap.
test-pointers:
	$(CARGO) test --locked -p ballast-kernels --lib --config profile.dev.package.ballast-kernels.debug-assertions=true

# Exits with 69 where the compiler cannot be had. Its table (registers, shared memory) is for who asks for the kernels themselves.
cuda:
	kernels/cuda/build.py --out $(TARGET_DIR)/cuda $(if $(filter cuda,$(MAKECMDGOALS)),,> /dev/null)

# The stand-ins for libcuda, libcublasLt and libnccl: tests only, never shipped. Examples, like tests, use dev-dependencies: without them cargo
# would resolve other features here, and compile most dependencies once more for the tests.
softgpu: cuda
	SOFTGPU_BUILD='$(CUDA_FEATURES) --lib --bins --examples' testing/softgpu/install.sh $(TARGET_DIR)/softgpu/lib

# What passes here is emulated. The first two have no device, and so libraries to miss. Cargo puts its own directories in
# front of LD_LIBRARY_PATH, which may hold another libcuda.so: the runner has the last word. It also tells the tests where
# the processes that they start find the libraries, and whether those are ours: what needs our faults, counters or
# perturbations is skipped elsewhere.
# The whole workspace, though few of its tests run: for a part of it cargo would resolve other features of the dependencies
# and compile them once more.
CUDA_FEATURES := --workspace --features ballast-cli/cuda,ballast-cli/fault-points,ballast-e2e/cuda,ballast-kernels/reference
# Cargo must not share the jobs of make.
CUDA_TEST := MAKEFLAGS= $(CARGO) test --locked $(CUDA_FEATURES)
ON_DEVICE := --config 'target."cfg(all())".runner = ["env", "LD_LIBRARY_PATH=$(CUDA_LIB)", \
	"SOFTGPU_LIB=$(CUDA_LIB)", "BALLAST_TEST_DEVICE=$(if $(SOFTGPU_LIB),foreign,ours)"]'
# Chooses their perturbation: another for every commit.
export BALLAST_TEST_SEED ?= $(shell printf %d 0x$$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1))
TRAFFIC := LD_LIBRARY_PATH=$(CUDA_LIB) $(TARGET_DIR)/debug/examples/traffic
NO_DEVICE := --config 'target."cfg(all())".runner = ["env", "LD_LIBRARY_PATH="]'
test-cuda: cuda $(if $(SOFTGPU_LIB),,softgpu)
	python3 -m unittest discover --quiet bench/gpu/tests
	$(if $(LEFT_OUT),,$(CUDA_TEST) $(NO_DEVICE) --lib cuda::)
	$(CUDA_TEST) $(NO_DEVICE) --test cuda_libraries
	$(CUDA_TEST) $(ON_DEVICE) $(DEVICE_TESTS) -- $(LEFT_OUT)
	$(CUDA_TEST) $(ON_DEVICE) --test training -- whole_model:: cuda_memory:: $(LEFT_OUT)
	@# Builds `ballast` too, which cuda_cluster starts.
	$(CUDA_TEST) --no-run --test cli
	$(CUDA_TEST) $(ON_DEVICE) --test cuda_cluster -- $(LEFT_OUT)

# Always with `ballast`: for the tools alone cargo would resolve other features and compile everything twice.
TOOLS_BUILD := $(CARGO) build --release --locked -p ballast-cli -p ballast-e2e

# Real processes, built with the points at which they can be struck.
CHAOS_BUILD := $(CARGO) build --locked --workspace --features ballast-cli/fault-points
CHAOS_ENV := BALLAST_E2E_BINARY=$(abspath $(TARGET_DIR))/debug/ballast
SEED ?= 1
FAULTS ?= 200
PEER_KILLS ?= 20
chaos:
	$(CHAOS_BUILD) --bin ballast --bin chaos
	$(CHAOS_ENV) $(TARGET_DIR)/debug/chaos --seed $(SEED) --faults $(FAULTS)

# With `cli`, whose tests have `ballast` built.
NETWORK_TEST := $(CARGO) test --locked --workspace --features ballast-cli/fault-points --test network
network:
	$(NETWORK_TEST) --test cli --no-run
	$(NETWORK_TEST)

# With the software device, where the manual wants a GPU. Each test says what its processes told an operator, and when.
night: softgpu
	$(CUDA_TEST) --no-run --test cli --test night
	BALLAST_TEST_TIMELINE=1 $(CUDA_TEST) --quiet $(ON_DEVICE) --test night -- --nocapture --test-threads=1

# With MODEL=smollm2 a step takes seconds, and there is no peer. `exec`: what is started here ends with its parent, which must be make itself.
ifeq ($(MODEL),smollm2)
recovery:
	@$(TOOLS_BUILD) --bin ballast --bin recovery
	@bench/fetch-model.sh >&2
	@exec env BALLAST_E2E_BINARY=$(abspath $(BALLAST)) $(TOOLS)/recovery --model smollm2 --kills $(or $(KILLS),10) --stops 2
else
recovery:
	@$(CHAOS_BUILD) --bin ballast --bin recovery --bin dump_samples
	@exec env $(CHAOS_ENV) bench/recovery/compare.py --recovery $(TARGET_DIR)/debug/recovery --dump-samples $(TARGET_DIR)/debug/dump_samples \
		--peft-python $(PEFT) --kills $(or $(KILLS),200) --peer-kills $(PEER_KILLS)
endif

# Alone WORKERS=N; without it a series, and how the figures grow.
scale:
	@$(TOOLS_BUILD) --bin ballast --bin scale
	@BALLAST_E2E_BINARY=$(abspath $(BALLAST)) $(TOOLS)/scale $(if $(WORKERS),--workers $(WORKERS)) $(if $(INSTRUCTIONS),--instructions)

gpu-bundle: cuda
	bench/gpu/bundle.py --cargo $(CARGO) --out $(TARGET_DIR)

$(OWN_BUNDLE):
	$(MAKE) gpu-bundle

# test-gpu.sh exits with 69 where there is no usable GPU; make says so (`Error 69`) and exits with 2.
test-gpu: $(or $(BUNDLE),$(OWN_BUNDLE))
	@scratch=$$(mktemp -d); trap 'rm -rf "$$scratch"' EXIT; \
	python3 -m tarfile -e $< "$$scratch"; "$$scratch/ballast-gpu/test-gpu.sh" $(TEST_GPU)

# Exit codes are gpu-day.sh's, of which make makes 2 and says the code: with `Error 75` the same call continues.
ifdef REHEARSE
gpu-day: softgpu
	bench/gpu/bundle.py --cargo $(CARGO) --out $(TARGET_DIR)/rehearsal --rehearse='$(CUDA_FEATURES)'
	LD_LIBRARY_PATH=$(CUDA_LIB) $(TARGET_DIR)/rehearsal/ballast-gpu/gpu-day.sh --rehearse \
		--results $(or $(RESULTS),$(TARGET_DIR)/gpu-day-rehearsal) $(GPU_DAY)
else
gpu-day: $(or $(BUNDLE),$(OWN_BUNDLE))
	@scratch=$$(mktemp -d); trap 'rm -rf "$$scratch"' EXIT; \
	python3 -m tarfile -e $< "$$scratch"; "$$scratch/ballast-gpu/gpu-day.sh" --results $(or $(RESULTS),$(TARGET_DIR)/gpu-day) $(GPU_DAY)
endif

# Seeded faults in kernels and host code, which those tests must catch: emulated as they are.
mutants: cuda softgpu
	kernels/cuda/mutants/run.py --cargo $(CARGO) --packages='$(CUDA_FEATURES)' --lib $(CUDA_LIB) --target $(TARGET_DIR)

# Global memory that each kernel moves, compared with the least possible: emulated, but exact. Its output is the JSON lines alone.
# With LLMC_DIR, also operations that llm.c has, side by side.
traffic:
	@$(MAKE) cuda softgpu >&2
	@$(CARGO) build --locked $(CUDA_FEATURES) --example traffic
	@$(TRAFFIC)
ifdef LLMC_DIR
	@kernels/examples/traffic/llmc/compile.py --llmc $(LLMC_DIR) --out $(TARGET_DIR)/llmc.ptx >&2
	@$(TRAFFIC) --llmc $(TARGET_DIR)/llmc.ptx
else
	@echo 'traffic: not compared with llm.c: LLMC_DIR does not name a checkout of it' >&2
endif

# Two JSON lines: the membership alone, and whole clusters; without a violation it ends with 0. The same seed makes the same histories.
SIMULATED := BALLAST_SIMULATION_SEED=$(SEED) $(CARGO) test --locked --quiet --profile simulation
simulate:
	@BALLAST_SIMULATED_RUNS=$(or $(RUNS),20000) $(SIMULATED) -p ballast-coordinator --lib simulation -- --nocapture | grep '^{'
	@BALLAST_SIMULATED_CLUSTERS=$(or $(CLUSTERS),$(RUNS),20000) $(SIMULATED) -p ballast-e2e --test simulation clusters -- --nocapture | grep '^{'

# As above: the same seed makes the same crashes.
crash-points:
	@BALLAST_CRASH_POINTS=$(or $(RUNS),10000) BALLAST_CRASH_SEED=$(SEED) $(CARGO) test --locked --quiet -p ballast-storage --lib \
		crash_points -- --nocapture | grep -v -e '^running ' -e '^test result: ok' -e '^\.*$$'

s3-server:
	@testing/scripts/make-s3-server.sh

parity:
	$(TOOLS_BUILD)
	$(TOOLS)/parity $(GOLDEN) $(if $(DTYPE),--dtype $(DTYPE))

GEMM_BUILD := $(CARGO) build --quiet --release --locked -p ballast-kernels --example gemm
bench:
	@$(TOOLS_BUILD)
	@$(if $(QUICK),,$(GEMM_BUILD))
	@bench/fetch-model.sh >&2
	@bench/run.py --ballast $(BALLAST) --tools $(TOOLS) --peft-python $(PEFT) $(if $(QUICK),--quick) $(if $(DTYPE),--dtype $(DTYPE)) \
		$(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(ONLY),--only $(ONLY))

study:
	@$(CARGO) build --release --locked -p ballast-cli
	@bench/study/study.py --ballast $(TARGET_DIR)/release/ballast $(if $(MODEL),--model $(MODEL)) $(if $(PROMPTS),--prompts $(PROMPTS)) \
		$(if $(RESULTS),--out $(RESULTS)) $(if $(ONLY),--only $(ONLY))

test-study:
	python3 -m unittest discover --quiet bench/study/tests

gemm:
	@$(GEMM_BUILD)
	@$(TOOLS)/examples/gemm $(ISA)

growth:
	@$(TOOLS_BUILD) --bin ballast
	@bench/fetch-model.sh >&2
	@bench/growth.py --ballast $(BALLAST) --peft-python $(PEFT) $(if $(DTYPE),--dtype $(DTYPE)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
		$(if $(PLOT),--plot $(PLOT))

adapter-check:
	$(TOOLS_BUILD)
	$(PEFT) testing/scripts/check_adapter_in_peft.py --dump-logits $(TOOLS)/dump_logits $(RUN)/adapter
	$(PEFT) testing/scripts/check_adapter_commands.py --ballast $(BALLAST) $(RUN)/adapter

gguf-check:
	$(TOOLS_BUILD)
	$(PEFT) testing/scripts/check_gguf_in_llama_cpp.py --ballast $(BALLAST) --llama-debug $(or $(LLAMA_DEBUG),llama-debug)

model-check:
	$(TOOLS_BUILD)
	$(PEFT) testing/scripts/check_model_in_transformers.py --dump-logits $(TOOLS)/dump_logits $(MODEL)

peft-env:
	bench/make-peft-env.sh

# The CUDA backend embeds the compiled kernels, so it can be linted where they are (`make cuda`).
lint:
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
ifneq ($(BALLAST_TEST_CUDA),skip)
	$(MAKE) --no-print-directory cuda
	$(CARGO) clippy --locked $(CUDA_FEATURES) --all-targets -- -D warnings
endif
	$(CARGO) deny --locked --offline check bans licenses sources
	ruff check
	mypy

# maturin refuses to make it where the binary wants more of the system than its name says.
wheel:
	MATURIN_PEP517_ARGS='--zig --compatibility manylinux_2_28' \
		python3 -m pip wheel --verbose --disable-pip-version-check --no-deps --wheel-dir $(TARGET_DIR)/wheels .

install-check:
	testing/scripts/check-install.sh $(WHEEL)

fmt:
	$(CARGO) fmt --all

deploy-check:
	deploy/check.sh

# Two builds, which differ by name alone. The one with no name comes last: it is what other targets look for.
KUBERNETES_BUILDS := $(abspath $(TARGET_DIR))/kubernetes
test-kubernetes:
	@deploy/lab/lab.sh --check
	@mkdir -p $(KUBERNETES_BUILDS)
	BALLAST_REVISION=upgraded $(CHAOS_BUILD) --bin ballast
	@cp $(TARGET_DIR)/debug/ballast $(KUBERNETES_BUILDS)/new
	$(CHAOS_BUILD) --bin ballast
	@cp $(TARGET_DIR)/debug/ballast $(KUBERNETES_BUILDS)/old
	deploy/lab/lab.sh $(KUBERNETES_BUILDS)

advisories:
	$(CARGO) deny --locked check advisories
