//! Enums whose values are words in the run file.

use serde::{Deserialize, Serialize};

/// Defines an enum together with the word of each variant.
macro_rules! words {
    ($(#[$about:meta])* pub enum $name:ident { $($(#[$variant_about:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$variant_about])* #[serde(rename = $word)] $variant,)*
        }

        impl $name {
            /// All words, in the order of the variants.
            pub const WORDS: &'static [&'static str] = &[$($word),*];

            /// The word of this variant.
            #[must_use]
            pub fn word(self) -> &'static str {
                Self::WORDS[self as usize]
            }
        }
    };
}

words! {
    /// Data type of weights and activations.
    pub enum Dtype {
        /// 32-bit floats.
        #[default]
        F32 = "f32",
        /// bfloat16, with arithmetic in f32; on CUDA devices.
        Bf16 = "bf16",
    }
}

words! {
    /// Format of a data row.
    pub enum RowFormat {
        /// Detected from the fields of each row.
        #[default]
        Auto = "auto",
        /// `{"messages": [{"role", "content"}, ...]}` (OpenAI).
        Messages = "messages",
        /// `{"conversations": [{"from", "value"}, ...]}` (ShareGPT).
        Sharegpt = "sharegpt",
        /// `{"instruction", "input", "output"}` (Alpaca).
        Alpaca = "alpaca",
        /// `{"prompt", "completion"}`.
        PromptCompletion = "prompt_completion",
        /// `{"query", "response", "history"}` (ms-swift).
        QueryResponse = "query_response",
        /// `{"text"}`, trained as it is.
        Text = "text",
        /// Two fields named by `prompt_field` and `answer_field`.
        Fields = "fields",
    }
}

words! {
    /// Selection of conversation turns.
    pub enum Turns {
        /// The last turn.
        #[default]
        Last = "last",
        /// All turns.
        All = "all",
    }
}

words! {
    /// What to do with malformed rows.
    pub enum OnBadRow {
        /// Stop and report file, line and field.
        #[default]
        Fail = "fail",
        /// Leave the row out and count it.
        Skip = "skip",
    }
}

words! {
    /// What to do with samples that are too long.
    pub enum OnTooLong {
        /// Stop and report the row.
        #[default]
        Fail = "fail",
        /// Cut off the end and count it.
        Truncate = "truncate",
        /// Leave the row out and count it.
        Skip = "skip",
    }
}

words! {
    /// LookAhead mode.
    pub enum LookAheadMode {
        /// No preview.
        Off = "off",
        /// Preview the first tokens of the answer.
        Real = "real",
        /// Preview a fixed prefix.
        #[default]
        Virtual = "virtual",
    }
}

words! {
    /// How the preview is inserted into the prompt.
    pub enum PreviewLevel {
        /// As text, before the prompt is tokenized.
        #[default]
        Text = "text",
        /// As the token ids of the answer.
        Token = "token",
    }
}

words! {
    /// What to do with short answers in real mode.
    pub enum ShortAnswer {
        /// Preview the whole answer, as the authors do.
        #[default]
        Full = "full",
        /// Preview at most half of the answer, rounded up.
        Cap = "cap",
        /// Leave the row unchanged.
        Skip = "skip",
    }
}

words! {
    /// What training minimizes.
    pub enum Objective {
        /// Cross-entropy of the answers.
        #[default]
        Sft = "sft",
        /// The same, with a smaller gradient where the model is ahead of the base model (2406.05946).
        ConstrainedSft = "constrained-sft",
        /// Direct preference optimization (2305.18290).
        Dpo = "dpo",
    }
}

words! {
    /// How the model is moved away from unwanted answers.
    pub enum AvoidLoss {
        /// Not at all: such rows are refused.
        #[default]
        Off = "off",
        /// A lower bound of the earth mover's distance between predicted and unwanted tokens is maximized (2412.06843).
        Emd = "emd",
        /// The distance itself.
        EmdExact = "emd-exact",
        /// Its upper bound, which equals the distance when each position has one unwanted token.
        EmdUpper = "emd-upper",
        /// `-log(1 - p)` of each token (1908.04319).
        Unlikelihood = "unlikelihood",
        /// The negative cross-entropy (2407.10264).
        Unlearning = "unlearning",
    }
}

words! {
    /// How the logits of replayed answers are compared with those of the base model.
    pub enum AnchorLoss {
        /// Mean squared error.
        #[default]
        Mse = "mse",
        /// KL(base || tuned).
        Kl = "kl",
    }
}

words! {
    /// Which state becomes the result of a run.
    pub enum Keep {
        /// That of the last step.
        #[default]
        Last = "last",
        /// The one with the lowest held-out loss.
        Best = "best",
    }
}

words! {
    /// Learning rate schedule.
    pub enum Schedule {
        /// Constant.
        Constant = "constant",
        /// Linear decay to 0 at the last step.
        #[default]
        Linear = "linear",
        /// Cosine decay to 0 at the last step.
        Cosine = "cosine",
    }
}

words! {
    /// How gradients are summed.
    pub enum Reduction {
        /// As integers: the same bits for any number of workers.
        #[default]
        Exact = "exact",
        /// As f32: less traffic, but the bits depend on the number of workers.
        Fast = "fast",
        /// As f32, sent as bf16 over NCCL: half the traffic and less precise. Over TCP the sums are sent as f32.
        FastBf16 = "fast-bf16",
    }
}

words! {
    /// Instruction set for matrix products on CPUs.
    pub enum Isa {
        /// The fastest one of each processor.
        #[default]
        Auto = "auto",
        /// Intel AMX; f32 values are multiplied as sums of bf16 values.
        Amx = "amx",
        /// AVX-512 BF16.
        Avx512Bf16 = "avx512-bf16",
        /// AVX-512F.
        Avx512 = "avx512",
        /// AVX2 with FMA.
        Avx2 = "avx2",
        /// Instructions that every processor has.
        Portable = "portable",
    }
}

words! {
    /// What to do when a loss or gradient is not finite.
    pub enum OnNonFinite {
        /// End the run and report the step; earlier checkpoints are kept.
        #[default]
        Stop = "stop",
        /// Skip the update and record the samples.
        Skip = "skip",
    }
}

words! {
    /// Device of a worker.
    pub enum Device {
        /// The CPU.
        #[default]
        Cpu = "cpu",
        /// The CUDA device with the worker's number on its machine.
        Cuda = "cuda",
    }
}

words! {
    /// What to do with workers that delay the others.
    pub enum OnSlowWorker {
        /// Warn.
        #[default]
        Warn = "warn",
        /// Ask it to leave after the current step, and do not admit it again.
        Drain = "drain",
    }
}

words! {
    /// How workers sum their gradients.
    pub enum Collective {
        /// NCCL between CUDA devices, TCP between CPUs.
        #[default]
        Auto = "auto",
        /// TCP, through host memory.
        Tcp = "tcp",
    }
}

words! {
    /// What to do with a run directory that is not empty.
    pub enum Resume {
        /// Continue from the newest intact checkpoint, or start from the beginning when there is none.
        #[default]
        Auto = "auto",
        /// Refuse.
        Never = "never",
    }
}

words! {
    /// What to do when a checkpoint cannot be saved.
    pub enum OnFailure {
        /// End the run; earlier checkpoints are kept.
        #[default]
        Stop = "stop",
        /// Warn, and try again at the next checkpoint.
        Continue = "continue",
    }
}
