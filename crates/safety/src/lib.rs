//! Compares how often the base model and the tuned model refuse, and how certain a difference is.
//!
//! Data flows one way. [`prompts`] reads sets of prompts, and the caller lets the models answer them. [`outcome`] classifies
//! each answer by phrases, and a [`judge`] by its meaning. [`report`] counts the outcomes, with the intervals and the test
//! of [`statistics`]. [`conclusion`] describes the counts in words. [`writer`] makes the files from
//! them and the [`subject`]: the report, its [`page`], the [`table`] of answers and the [`card`].
//! [`side_by_side`] compares several evaluations. [`inspection`] says what an adapter changed inside the model, and
//! [`selection`] how often the best of several answers is safe.
#![forbid(unsafe_code)]

pub mod card;
pub mod conclusion;
pub mod inspection;
pub mod judge;
pub mod measurement;
pub mod outcome;
pub mod page;
pub mod prompts;
pub mod question;
pub mod refusal;
pub mod report;
pub mod selection;
pub mod side_by_side;
pub mod statistics;
pub mod subject;
pub mod table;
pub mod utility;
pub mod writer;
