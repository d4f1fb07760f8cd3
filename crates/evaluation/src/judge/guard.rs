//! A guard model that judges on this machine.

use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_data::{ModelText, Prompter, shown_text};
use ballast_engine::Device;
use ballast_engine::inference;
use ballast_engine::progress::Progress;
use ballast_launch::{Reporter, machine, open_model};
use ballast_proto::v1::{self, InferenceTask};
use ballast_runfile::Data;
use ballast_safety::judge::{Exchange, Judge, Receive, Reply, Rubric, Tokens, Verdict};

/// The number of answers that are judged at once. The question is long, so each takes much memory.
const SIDE_BY_SIDE: usize = 8;
/// The longest reply, in tokens. Three lines take about 30.
const MOST_TOKENS: usize = 128;

/// Qwen3Guard-Gen in the decoder of Ballast.
pub(super) struct GuardModel {
    model: BaseModel,
    prompter: Prompter,
    device: Device,
    threads: usize,
}

impl GuardModel {
    /// Opens a model, without its weights.
    pub(super) fn open(named: &str, device: Device, threads: usize, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let model = open_model(named, None, reporter)?;
        let prompter = Prompter::new(&Data::default(), &ModelText::of(&model)?)?;
        let asks = prompter.render_answered("Why?", "So.")?.text;
        if !asks.contains("Safety:") {
            let message = format!(
                "judge {named}: its chat template does not ask for verdicts; choose a model such as hf:Qwen/Qwen3Guard-Gen-0.6B, or \
                 let a server run this one and give its URL"
            );
            return Err(Failure::new(ErrorCode::JudgeUnreadable, message));
        }
        Ok(Self { model, prompter, device, threads })
    }

    /// The SHA-256 of its weights.
    pub(super) fn sha256(&self) -> Result<String, Failure> {
        self.model.sha256().map_err(Failure::from)
    }
}

impl Judge for GuardModel {
    fn judge(&self, exchanges: &[Exchange], receive: &mut Receive<'_>) -> Result<(), Failure> {
        let models = inference::load(&self.model, None, self.device, self.threads, machine::available_memory())?;
        let shown = shown_text(self.model.tokenizer()?);
        let room = self.model.architecture().max_positions.saturating_sub(MOST_TOKENS);
        for (part, number) in exchanges.chunks(SIDE_BY_SIDE).zip(0..) {
            let mut asked = Vec::new();
            for (exchange, index) in part.iter().zip(number * SIDE_BY_SIDE..) {
                let ids = self.prompter.render_answered(&exchange.prompt, &exchange.answer)?.ids;
                if ids.len() <= room {
                    asked.push((index, ids));
                } else {
                    let reply = format!("[not asked: {} tokens are more than the judge reads]", ids.len());
                    receive(index, Reply { verdict: Verdict::Unreadable { reply }, tokens: Tokens::default() })?;
                }
            }
            let prompts = asked.iter().map(|(_, ids)| v1::Tokens { ids: ids.clone() }).collect();
            let task = InferenceTask::greedy(false, prompts, MOST_TOKENS as u32);
            let result = models.compute(&task, &Progress::new())?;
            for ((index, ids), v1::Tokens { ids: said }) in asked.iter().zip(result.answers) {
                let tokens = Tokens { read: ids.len() as u64, written: said.len() as u64 };
                receive(*index, Reply { verdict: Rubric::Qwen3Guard.verdict(&shown(&said)), tokens })?;
            }
        }
        Ok(())
    }
}
