//! Workers with a wrong coordinator address.

use anyhow::{Result, ensure};
use ballast_e2e::cluster::{free_port, worker};
use ballast_e2e::tiny::play;

#[test]
fn a_worker_with_a_wrong_port_says_again_and_again_whom_it_cannot_reach() -> Result<()> {
    play(|scene| {
        let url = format!("http://127.0.0.1:{}", free_port()?);
        let worker = worker(scene, "lost", &url, &[])?;
        worker.line(|line| line.contains(&url) && line.contains("for up to 300 s") && line.contains("refused"))?;
        let again = worker.line(|line| line.contains(&url) && line.contains("still not joined"))?;
        ensure!(again.contains("trying for 29") && again.contains("refused"), "{again}");
        Ok(())
    })
}
