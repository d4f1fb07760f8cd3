//! Compares decoding with a cache, and the results of evaluation, with passes over whole sequences.

use super::support::{decoder, run_spec, sample, shard, trainer, with_olmo2_norms};
use ballast_basemodel::{Architecture, Hyperparameters, QkNorm};
use ballast_engine::collective::SingleRank;
use ballast_engine::generate::{Generator, Settings, generate_each};
use ballast_engine::lora::Adapter;
use ballast_engine::model::{Batch, Decoder, Pass, Rows};
use ballast_engine::progress::Progress;
use ballast_engine::trainer::Trainer;
use ballast_kernels::cpu::CpuBackend;
use ballast_kernels::{Buffers, PackedLayout};
use ballast_proto::v1::next_task_response::Task;
use ballast_proto::v1::task_result::Result as TaskResult;
use ballast_proto::v1::{GenerateTask, ScoreTask};
use std::sync::Arc;

fn architectures() -> [Architecture; 3] {
    let tiny = Hyperparameters::tiny();
    let window = Hyperparameters { sliding_window: Some(4), qk_norm: Some(QkNorm::Head), ..tiny };
    [with_olmo2_norms(tiny), window, tiny].map(|model| model.describe())
}

/// A trainer after a few steps, so that its adapter has an effect.
fn tuned(decoder: &Arc<Decoder<CpuBackend>>) -> Trainer<CpuBackend> {
    let mut run = run_spec();
    if let Some(optimizer) = &mut run.optimizer {
        optimizer.learning_rate = 0.1;
    }
    let mut trainer = trainer(decoder, &run);
    for step in 1..=4 {
        trainer.step(&shard(step, &[vec![sample(step, 20, 2, 61)]]), &mut SingleRank).unwrap();
    }
    trainer
}

/// Logits after every token, without a cache: `[tokens, vocab]`.
fn logits(decoder: &Decoder<CpuBackend>, adapter: Option<&Adapter<'_, CpuBackend>>, ids: &[u32]) -> Vec<Vec<f64>> {
    let backend = &**decoder.backend();
    let layout = PackedLayout::new(&[ids.len() as u32], &[0]);
    let (batch, progress) = (Batch::new(backend, ids, &layout).unwrap(), Progress::new());
    let rows: Vec<u32> = (0..ids.len() as u32).collect();
    let pass = Pass { batch: &batch, adapter, progress: &progress };
    let hidden = decoder.hidden(&pass, &Rows::new(backend, &rows, &layout).unwrap()).unwrap();
    let logits = decoder.logits(&hidden, ids.len()).unwrap();
    logits.chunks(decoder.architecture().vocab_size).map(|row| row.iter().map(|&x| f64::from(x)).collect()).collect()
}

fn greedy(decoder: &Decoder<CpuBackend>, adapter: Option<&Adapter<'_, CpuBackend>>, prompt: &[u32]) -> Vec<u32> {
    let mut ids = prompt.to_vec();
    for _ in 0..12 {
        let rows = logits(decoder, adapter, &ids);
        let last = rows.last().unwrap();
        let best = (0..last.len()).rev().max_by(|&a, &b| last[a].total_cmp(&last[b])).unwrap();
        ids.push(best as u32);
    }
    ids.split_off(prompt.len())
}

#[test]
fn cached_decoding_is_uncached_decoding() {
    for architecture in architectures() {
        let decoder = decoder(&architecture, 1);
        let trainer = tuned(&decoder);
        let prompt_ids = sample(77, 9, 1, 61).token_ids;
        let (base, tuned) = (greedy(&decoder, None, &prompt_ids), {
            let adapter = trainer.adapter();
            greedy(&decoder, Some(&adapter), &prompt_ids)
        });
        assert_ne!(base, tuned, "the adapter changes nothing, so nothing is tested");
        let decode = |stop_ids: Vec<u32>| {
            let task = GenerateTask { prompt_ids: prompt_ids.clone(), max_new_tokens: 12, stop_ids };
            match trainer.model().evaluate(&Task::Generate(task)).unwrap() {
                TaskResult::Generate(result) => (result.base_ids, result.tuned_ids),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(decode(vec![]), (base.clone(), tuned.clone()));
        let first = base.iter().position(|&id| id == base[5]).unwrap();
        assert_eq!(decode(vec![base[5]]).0, base[..=first]);
    }
}

/// Sequences of different lengths, some of which end before others.
#[test]
fn sequences_are_decoded_together_as_separately() {
    for architecture in architectures() {
        let decoder = decoder(&architecture, 1);
        let trainer = tuned(&decoder);
        let prompts = [5, 8, 11, 14, 17].map(|len| sample(70, len, 1, 61).token_ids);
        let prompts: Vec<&[u32]> = prompts.iter().map(Vec::as_slice).collect();
        let adapter = trainer.adapter();
        for adapter in [None, Some(&adapter)] {
            let alone: Vec<Vec<u32>> = prompts.iter().map(|prompt| greedy(&decoder, adapter, prompt)).collect();
            let each = |stop_ids: &[u32]| {
                let settings = Settings { max_new_tokens: 12, stop_ids, sampling: None };
                generate_each(&decoder, adapter, &prompts, settings, &Progress::new()).unwrap()
            };
            assert_eq!(each(&[]), alone);
            let stop = alone[1][3];
            let until = |ids: &Vec<u32>| ids.iter().position(|id| *id == stop).map_or(ids.len(), |at| at + 1);
            let stopped: Vec<Vec<u32>> = alone.iter().map(|ids| ids[..until(ids)].to_vec()).collect();
            assert_eq!(each(&[stop]), stopped);
        }
    }
}

/// Each answer is the one that the model gives alone and without a cache, whoever joins or leaves the batch meanwhile.
#[test]
fn requests_join_and_leave_a_running_batch() {
    for architecture in architectures() {
        let (decoder, progress) = (decoder(&architecture, 1), Progress::new());
        let prompts = [5, 8, 11, 64].map(|len| sample(len as u64, len, 1, 61).token_ids);
        let settings = Settings { max_new_tokens: 12, stop_ids: &[], sampling: None };
        let mut generator = Generator::new(&decoder, None, &progress);
        let (mut answers, mut finished) = (vec![Vec::new(); 4], Vec::new());
        for step in 0.. {
            match step {
                0 | 2 | 4 | 6 => assert_eq!(generator.add(&prompts[step / 2], settings).unwrap(), step / 2),
                7 => generator.cancel(1),
                _ if generator.is_idle() => break,
                _ => {}
            }
            for output in generator.step().unwrap() {
                answers[output.request].extend(output.token);
                finished.extend(output.finished.then_some((output.request, step)));
            }
        }
        let alone: Vec<Vec<u32>> = prompts[..3].iter().map(|prompt| greedy(&decoder, None, prompt)).collect();
        // The last prompt has all the model's positions.
        assert_eq!(answers, [&alone[0][..], &alone[1][..5], &alone[2], &[]]);
        assert_eq!(finished, [(3, 6), (0, 11), (2, 15)]);
    }
}

/// The last state, after the final norm and the output head, gives the logits. Those before it are other ones, and do not depend on the
/// sequences beside theirs.
#[test]
fn hidden_states_lead_to_the_logits() {
    for architecture in architectures() {
        let decoder = decoder(&architecture, 1);
        let (backend, progress) = (&**decoder.backend(), Progress::new());
        let prompts = [5, 9].map(|len| sample(70, len, 1, 61).token_ids);
        let layout = PackedLayout::new(&[5, 9], &[0, 0]);
        let batch = Batch::new(backend, &prompts.concat(), &layout).unwrap();
        let rows = Rows::new(backend, &[4, 13], &layout).unwrap();
        let pass = Pass { batch: &batch, adapter: None, progress: &progress };
        let (hidden, last) = (architecture.hidden_size, architecture.layers.len() - 1);
        let states = decoder.states(&pass, &rows, &(0..=last).collect::<Vec<_>>()).unwrap();
        assert_eq!(states.iter().map(Vec::len).collect::<Vec<_>>(), vec![2 * hidden; last + 1]);
        assert!(states.windows(2).all(|pair| pair[0] != pair[1]));
        assert_eq!(decoder.states(&pass, &rows, &[0]).unwrap(), states[..1]);

        // The final norm divides by the root mean square and multiplies with weights that all rows share.
        let normed = backend.read_activations(&decoder.hidden(&pass, &rows).unwrap()).unwrap();
        let weights = |row: usize| -> Vec<f32> {
            let (state, normed) = (&states[last][row * hidden..][..hidden], &normed[row * hidden..][..hidden]);
            let mean = state.iter().map(|x| x * x).sum::<f32>() / hidden as f32;
            let scale = (mean + architecture.final_norm.epsilon).sqrt();
            state.iter().zip(normed).map(|(x, y)| y * scale / x).collect()
        };
        for (one, other) in weights(0).into_iter().zip(weights(1)) {
            assert!((one - other).abs() < 1e-3 * one.abs().max(1.0), "{one} {other}");
        }
    }
}

#[test]
fn decoding_ends_with_the_models_positions() {
    let trainer = trainer(&decoder(&Architecture::tiny(), 1), &run_spec());
    let task = GenerateTask { prompt_ids: sample(1, 62, 1, 61).token_ids, max_new_tokens: 100, stop_ids: vec![] };
    let TaskResult::Generate(result) = trainer.model().evaluate(&Task::Generate(task)).unwrap() else {
        panic!("a generate task was scored")
    };
    assert_eq!(result.base_ids.len(), 2);
    // B is still zero, so the tuned model equals the base model.
    assert_eq!(result.base_ids, result.tuned_ids);
}

fn log_softmax(row: &[f64]) -> Vec<f64> {
    let norm = row.iter().map(|x| x.exp()).sum::<f64>().ln();
    row.iter().map(|x| x - norm).collect()
}

#[test]
fn scores_are_those_of_the_logits() {
    for architecture in architectures() {
        let decoder = decoder(&architecture, 1);
        let trainer = tuned(&decoder);
        let sequence = sample(5, 15, 6, 61);
        let task = ScoreTask { sequence: Some(sequence.clone()), kl_positions: 4 };
        let TaskResult::Score(scores) = trainer.model().evaluate(&Task::Score(task)).unwrap() else {
            panic!("a score task was decoded")
        };
        let adapter = trainer.adapter();
        let log_p = |adapter| -> Vec<Vec<f64>> {
            logits(&decoder, adapter, &sequence.token_ids).iter().map(|row| log_softmax(row)).collect()
        };
        let (base, tuned) = (log_p(None), log_p(Some(&adapter)));
        assert_eq!((scores.base_nll.len(), scores.tuned_nll.len(), scores.kl.len()), (9, 9, 4));
        for (n, token) in (6..15).enumerate() {
            let target = sequence.token_ids[token] as usize;
            assert!((f64::from(scores.base_nll[n]) + base[token - 1][target]).abs() < 1e-4);
            assert!((f64::from(scores.tuned_nll[n]) + tuned[token - 1][target]).abs() < 1e-4);
        }
        for (n, kl) in scores.kl.iter().enumerate() {
            let (p, q) = (&tuned[5 + n], &base[5 + n]);
            let expected: f64 = p.iter().zip(q).map(|(p, q)| p.exp() * (p - q)).sum();
            assert!(*kl > 1e-4 && (kl / expected - 1.0).abs() < 1e-3, "{kl} {expected}");
        }
    }
}

#[test]
fn malformed_tasks_are_refused() {
    let trainer = trainer(&decoder(&Architecture::tiny(), 1), &run_spec());
    let refused = |task: Task| trainer.model().evaluate(&task).unwrap_err().to_string();
    assert!(refused(Task::Score(ScoreTask::default())).contains("no token bears loss"));
    assert!(refused(Task::Generate(GenerateTask::default())).contains("no tokens"));
    let unknown = GenerateTask { prompt_ids: vec![61], ..GenerateTask::default() };
    assert!(refused(Task::Generate(unknown)).contains("token id 61"));
}
