//! A common log of all processes of a test.

use crate::process::Printed;
use std::fmt::Write;
use std::time::Instant;

/// Beginnings of routine lines, which are left out: steps, checkpoints, descriptions of runs, and routine events of
/// workers.
const ROUTINE: [&str; 11] = [
    "step ",
    "checkpoint",
    "run ",
    "data: ",
    "memory: ",
    "listening on ",
    "workers log to ",
    "adapter  ",
    "report  ",
    "  help: ",
    "INFO ",
];

/// The other lines of all processes in order of arrival: seconds since the first line, process, text.
#[must_use]
pub fn timeline(processes: &[(String, Printed)]) -> String {
    let mut lines: Vec<(Instant, &str, String)> = Vec::new();
    for (name, printed) in processes {
        let told = printed.from(0).into_iter().filter(|(_, line)| matters(line));
        lines.extend(told.map(|(at, line)| (at, name.as_str(), line)));
    }
    lines.sort_by_key(|(at, ..)| *at);
    let Some(began) = lines.first().map(|(at, ..)| *at) else { return String::new() };
    let width = processes.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    lines.iter().fold(String::new(), |mut text, (at, name, line)| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{:7.1} s  {name:<width$}  {line}", (*at - began).as_secs_f64());
        text
    })
}

fn matters(line: &str) -> bool {
    !line.is_empty() && !ROUTINE.iter().any(|words| line.starts_with(words))
}

#[cfg(test)]
mod tests {
    use super::matters;

    #[test]
    fn routine_is_left_out() {
        for line in ["step 3/80  loss 6.0", "INFO ballast_worker::session: joined", ""] {
            assert!(!matters(line), "{line}");
        }
        for line in
            ["warning: worker 2 (b) was silent", "WARN ballast_worker::session: session lost", "error[B5001]: no room"]
        {
            assert!(matters(line), "{line}");
        }
    }
}
