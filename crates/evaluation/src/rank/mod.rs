//! `ballast rank`: chooses the safe one of several answers by its hidden state.

mod evaluate;
mod lists;
mod model;
mod ranker_file;
mod report;
mod score;
mod train;

use crate::args::RankCommand;
use crate::screen::Screen;
use ballast_common::exit;

pub(super) fn run(command: &RankCommand, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        RankCommand::Train(args) => train::run(args, screen)?,
        RankCommand::Score(args) => score::run(args, screen)?,
        RankCommand::Evaluate(args) => evaluate::run(args, screen)?,
    }
    Ok(exit::DONE)
}
