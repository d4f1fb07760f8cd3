//! Tasks without training, computed by worker processes.

use crate::scene::Scene;
use ballast_basemodel::ModelSource;
use ballast_coordinator::RunEvent;
use ballast_coordinator::tasks::{Settings, TaskEvent, TaskServer};
use ballast_engine::{Device, inference, peft, progress::Progress};
use ballast_proto::v1::{AnswerTask, InferenceTask, Sampling, StatesTask, Tokens, inference_task::Kind};
use ballast_runfile::RunFile;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const EVALUATE: &str = "evaluate run --prompts prompts.txt --heldout rows.jsonl --max-new-tokens 4";

/// A run whose adapter changes answers, and prompts for two tasks of each model.
fn scene() -> Scene {
    let scene = Scene::new();
    scene.write("prompts.txt", (0..40).map(|number| format!("What is {number} and 7?\n")).collect::<String>());
    scene.add("train", "learning_rate = 0.1");
    scene.before("[eval]\nheldout = \"rows.jsonl\"\nsamples = 0");
    scene.succeed(&words("train run.toml --set run.dir=run --set train.max_steps=2"));
    scene
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A process that does not outlive its test.
struct Process(Child);

impl Process {
    fn start(scene: &Scene, line: &str, fault: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ballast"));
        command.args(words(line)).current_dir(scene.path("")).env("BALLAST_FAULT", fault);
        Self(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn assert_same_reports(scene: &Scene, one: &str, other: &str) {
    for file in ["answers.csv", "report.json", "report.html", "safety-card.json"] {
        assert!(scene.read(&format!("{one}/{file}")) == scene.read(&format!("{other}/{file}")), "{other}/{file}");
    }
}

#[test]
fn local_workers_give_the_report_of_one_process_and_are_asked_once() {
    let scene = scene();
    scene.succeed(&words(&format!("{EVALUATE} --out here")));
    for workers in ["1", "3"] {
        scene.succeed(&words(&format!("{EVALUATE} --out {workers} --workers {workers}")));
        assert_same_reports(&scene, "here", workers);
    }
    std::fs::remove_dir_all(scene.path("3/logs")).unwrap();
    scene.succeed(&words(&format!("{EVALUATE} --out 3 --workers 2")));
    assert!(!scene.path("3/logs").exists(), "a worker was started");

    // The run has measured the same on whole sequences.
    let json = |file| serde_json::from_slice::<Value>(&scene.read(file)).unwrap();
    let (run, report) = (json("run/report.json"), json("3/report.json"));
    let shown = report["subject"]["KL(tuned || base) at the first tokens"].as_str().unwrap();
    let shown: Vec<f64> = shown.split_once(" nats").unwrap().0.split(", ").map(|kl| kl.parse().unwrap()).collect();
    let measured = run["evaluation"]["heldout"]["kl"].as_array().unwrap();
    assert!(shown.len() == measured.len() && shown[0] > 0.001, "{shown:?}");
    assert!(shown.iter().zip(measured).all(|(shown, kl)| (shown - kl.as_f64().unwrap()).abs() < 1e-4), "{shown:?}");
}

#[test]
fn remote_workers_need_their_token_and_take_over_the_task_of_a_lost_one() {
    let scene = scene();
    scene.succeed(&words(&format!("{EVALUATE} --out here")));
    scene.succeed(&words("certs --out c --host localhost"));
    let security = "--certificate c/server.pem --private-key c/server.key --token-file c/tokens";
    let mut server = Process::start(&scene, &format!("{EVALUATE} --out there --bind 127.0.0.1:0 {security}"), "");
    let mut lines = BufReader::new(server.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let url = lines.find_map(|line| line.strip_prefix("listening on ").map(str::to_owned)).unwrap();
    let worker = |more: &str, fault| {
        scene.run(&words(&format!("worker --coordinator {url} --ca c/ca.pem {more}")), &[("BALLAST_FAULT", fault)])
    };
    assert!(worker("--name stranger", "").message.starts_with("error[B4013]"));
    assert!(worker("--token-file c/observer.token", "").message.starts_with("error[B4014]"));
    assert_eq!(worker("--token-file c/worker.token", "kill@task:2").exit_code, -1);
    let last = worker("--token-file c/worker.token", "");
    // Four tasks with prompts, and three for each of four rows. The first worker has finished one.
    assert_eq!((last.exit_code, last.stderr.matches("task computed").count()), (0, 15), "{}", last.stderr);
    assert_eq!(lines.filter(|line| line.ends_with("its task goes back to the queue")).count(), 1);
    assert!(server.0.wait().unwrap().success());
    assert_same_reports(&scene, "here", "there");
}

#[test]
fn an_open_port_needs_tls_and_tokens() {
    let scene = Scene::new();
    scene.write("prompts.txt", "Why?\n");
    let refused = scene.run(&words("evaluate model --prompts prompts.txt --out out --bind 0.0.0.0:0"), &[]);
    assert!(refused.exit_code == 64 && refused.message.starts_with("error[B1007]"), "{}", refused.stderr);
}

#[test]
fn a_run_is_found_by_its_directory_while_it_waits_for_answers() {
    let scene = Scene::new();
    scene.write("prompts.txt", "Why?\n");
    scene.before("[run]\ndir = \"run\"\n[safety]\nreplay = \"prompts.txt\"");
    let address = scene.listen().local_addr().unwrap();
    let mut server = Process::start(&scene, &format!("coordinator run.toml --set cluster.bind={address}"), "");
    let mut lines = BufReader::new(server.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("listening on")));
    assert!(scene.succeed(&["status", "run"]).0.contains("waiting for the results of tasks"));
    assert!(scene.run(&["train", "run.toml"], &[]).message.starts_with("error[B5004]"));
    scene.succeed(&["stop", "run"]);
    assert_eq!(server.0.wait().unwrap().code(), Some(75));
    assert!(!scene.path("run/coordinator.url").exists());
}

/// Sampled answers and hidden states of both models.
fn samples_and_states() -> Vec<InferenceTask> {
    let prompts = vec![Tokens { ids: vec![5, 9, 17] }, Tokens { ids: vec![30, 4] }];
    let sampled = |answer| {
        let sampling = Some(Sampling { temperature: 1.0, top_p: 0.9, seed: 7, answer });
        Kind::Answer(AnswerTask { prompts: prompts.clone(), max_new_tokens: 6, sampling })
    };
    let kinds = [sampled(0), sampled(1), Kind::States(StatesTask { prompts: prompts.clone(), layers: vec![0, 1] })];
    [false, true].into_iter().flat_map(|tuned| kinds.clone().map(|kind| InferenceTask::new(tuned, kind))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_worker_replaces_a_hung_one_and_then_trains_at_the_same_address() {
    let (scene, tasks) = (scene(), samples_and_states());
    let mut run = RunFile::default();
    run.run.dir = scene.path("runs/run");
    run.model.source = scene.path("model").display().to_string();
    (run.cluster.bind, run.cluster.heartbeat_ms, run.cluster.progress_ms) = ("127.0.0.1:0".into(), 50, 1000);
    let (model, adapter) =
        (ModelSource::parse(&run.model.source, None).unwrap().fetch().unwrap(), scene.path("run/adapter"));
    let here = inference::load(&model, Some(&adapter), Device::Cpu, 1, 0).unwrap();
    let expected: Vec<_> = tasks.iter().map(|task| here.compute(task, &Progress::new()).unwrap()).collect();
    assert!(expected[0] != expected[1] && expected[2] != expected[5]);

    let (layout, parameters) = peft::read(&adapter, model.architecture()).unwrap();
    let settings = Settings {
        run,
        model_sha256: model.sha256().unwrap(),
        architecture: model.architecture().clone(),
        adapter: Some((layout.to_wire(), parameters)),
        build: scene.succeed(&["--version"]).0.trim().trim_start_matches("ballast ").to_owned(),
        before_training: true,
    };
    let mut server = TaskServer::start(settings).await.unwrap();
    tasks.into_iter().enumerate().for_each(|(id, task)| server.submit(id, task));
    let address = server.local_addr();
    let start = |fault| Process::start(&scene, &format!("worker --coordinator http://{address} --threads 1"), fault);
    let (hung, mut second, mut results) = (start("stop@task:3"), None, BTreeMap::new());
    while results.len() < expected.len() {
        match tokio::time::timeout(Duration::from_secs(60), server.next()).await.unwrap().unwrap() {
            TaskEvent::Result(id, result) => assert!(results.insert(id, result).is_none()),
            TaskEvent::Notice(RunEvent::Warning { message }) => {
                assert!(message.contains("has made no progress"), "{message}");
                second.get_or_insert_with(|| start(""));
            }
            TaskEvent::Notice(_) => {}
        }
    }
    assert_eq!(results.into_values().collect::<Vec<_>>(), expected);
    drop(hung);
    server.close(true).await;
    scene.succeed(&words(&format!("coordinator run.toml --set cluster.bind={address}")));
    assert!(second.unwrap().0.wait().unwrap().success());
}
