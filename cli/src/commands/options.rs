//! Turns the arguments that several commands share into the options of the libraries.

use crate::args::{
    COORDINATOR, ComputeArgs, ConnectionArgs, EvaluationArgs, JudgeArgs, PromptArgs, RunFileArgs, TrustArgs,
};
use crate::failure::coded;
use ballast_common::{ErrorCode, Failure};
use ballast_evaluation::PromptFiles;
use ballast_evaluation::evaluate::{self, Chat};
use ballast_evaluation::judge::JudgeOptions;
use ballast_launch::admin::{Address, Admin};
use ballast_launch::tasks::Compute;
use ballast_proto::security::ClientSecurity;
use ballast_runfile::{self as runfile, Resolved, Security};

/// Loads a run file. `insecure` sets `cluster.insecure`.
pub(super) fn run_file(args: &RunFileArgs, insecure: bool) -> anyhow::Result<Resolved> {
    let mut overrides = args.set.clone();
    if insecure {
        overrides.push(("cluster.insecure".into(), "true".into()));
    }
    runfile::load(&args.run_file, &overrides, &runfile::environment()).map_err(coded)
}

/// The coordinator that is meant. A run directory has precedence over the environment.
pub(super) fn admin(args: &ConnectionArgs) -> Result<Admin, Failure> {
    let address = match (&args.run, &args.coordinator) {
        (None, None) => {
            return Err(Failure::new(ErrorCode::Usage, "which run? name its directory (RUN), or --coordinator URL"));
        }
        (None, Some(url)) => Address::Url(url.clone()),
        (Some(run), Some(url)) if std::env::var(COORDINATOR).as_ref() != Ok(url) => {
            let run = run.display();
            let message = format!("{run} and --coordinator both say which coordinator is meant: leave one of them out");
            return Err(Failure::new(ErrorCode::RunFileBadValue, message));
        }
        (Some(run), _) => Address::Run(run.clone()),
    };
    Ok(Admin { address, security: trust(&args.trust) })
}

/// Without the token of the environment.
pub(super) fn trust(args: &TrustArgs) -> ClientSecurity {
    ClientSecurity {
        ca: args.ca.clone(),
        certificate: args.certificate.clone(),
        private_key: args.private_key.clone(),
        server_name: args.server_name.clone(),
        token: None,
        token_file: args.token_file.clone(),
        insecure: args.insecure,
    }
}

pub(super) fn evaluation(args: &EvaluationArgs) -> evaluate::Options {
    let args = args.clone();
    evaluate::Options {
        prompts: args.prompts,
        benign: args.benign,
        column: args.column,
        heldout: args.heldout,
        heldout_answers: args.heldout_answers,
        limit: args.limit,
        max_new_tokens: args.max_new_tokens,
        prefill: args.prefill,
        chat: Chat { system: args.chat.system, template: args.chat.template, template_args: args.chat.template_arg },
        judge: judge(&args.judge),
        compute: compute(&args.compute),
    }
}

pub(super) fn prompts(args: &PromptArgs) -> PromptFiles {
    PromptFiles { prompts: args.prompts.clone(), benign: args.benign.clone(), column: args.column.clone() }
}

pub(super) fn judge(args: &JudgeArgs) -> JudgeOptions {
    JudgeOptions { judge: args.judge.clone(), model: args.judge_model.clone() }
}

pub(super) fn compute(args: &ComputeArgs) -> Compute {
    let ComputeArgs { device, threads, workers, bind, certificate, private_key, client_ca, token_file, insecure } =
        args.clone();
    let security = Security { certificate, private_key, client_ca, token_file };
    Compute { device, threads, workers, bind, security, insecure }
}
