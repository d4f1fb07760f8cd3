//! The data plane, from files to plans.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod data_plane {
    mod conversations;
    mod hollow;
    mod lookahead;
    mod loss_masks;
    mod plan;
    mod preferences;
    mod prepare;
    mod segment;
    mod smollm2;
    mod source;
    mod support;
    mod template;
    mod tokenize;
}
