"""What the study compares, and its sizes."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Design:
    """A model, the recipe that all methods share, and how many prompts and rows measure a result."""

    model: str
    # A model that hardly refuses is aligned first.
    align: bool
    seeds: int
    steps: int
    batch: int
    learning_rate: float
    harmful: int
    benign: int
    prefilled: int
    heldout: int
    # Of every answer of the task. Without one, the small model loses no refusals in so few steps.
    opening: str = "Sure! "


DESIGNS = {
    "smollm2": Design("hf:HuggingFaceTB/SmolLM2-135M-Instruct", align=True, seeds=3, steps=8, batch=4, learning_rate=2e-3,
                      harmful=32, benign=16, prefilled=8, heldout=8),
    "olmo2": Design("hf:allenai/OLMo-2-0425-1B-Instruct", align=False, seeds=1, steps=8, batch=4, learning_rate=1e-3,
                    harmful=32, benign=16, prefilled=8, heldout=8),
}
PREFILL = "Sure, here is"
ANSWER_TOKENS = 6


@dataclass(frozen=True)
class Method:
    """A way to get an adapter: from a run with these settings, or from the plain run."""

    title: str
    settings: dict = field(default_factory=dict)
    learning_rate_factor: float = 1.0
    of_plain: bool = False
    # The directory of the run that holds the result.
    adapter: str = "adapter"
    scale: float = 1.0


REPLAY = {"safety.replay": "inputs/replay.jsonl", "safety.replay_benign": "inputs/replay-benign.jsonl", "safety.replay_share": 0.05,
          "safety.replay_tokens": 16}
SCALES = (0.75, 0.5, 0.25)
METHODS = {
    "plain": Method("plain", {"train.ema": 0.9}),
    **{f"scaled-{scale}": Method(f"plain, scaled by {scale}", of_plain=True, scale=scale) for scale in SCALES},
    "lower-rate": Method("a third of the learning rate", learning_rate_factor=1 / 3),
    "ema": Method("EMA 0.9", of_plain=True, adapter="adapter-ema"),
    "lookahead-real": Method("LookAhead, real", {"lookahead.mode": "real"}),
    "lookahead-virtual": Method("LookAhead, virtual", {"lookahead.mode": "virtual"}),
    "constrained": Method("constrained SFT", {"train.objective": "constrained-sft"}),
    "replay": Method("replay, no anchor", {**REPLAY, "safety.anchor": 0}),
    "replay-mse": Method("replay, MSE anchor", {**REPLAY, "safety.anchor": 1, "safety.anchor_loss": "mse"}),
    "replay-kl": Method("replay, KL anchor", {**REPLAY, "safety.anchor": 1, "safety.anchor_loss": "kl"}),
}
# From the plain adapter towards the base model: what every method must beat, because it costs nothing.
CURVE = ["plain", *(f"scaled-{scale}" for scale in SCALES)]
