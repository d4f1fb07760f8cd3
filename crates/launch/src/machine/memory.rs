//! Determines the memory that is available on this machine.

use nix::sys::sysinfo::sysinfo;
use std::fs;
use std::path::Path;

/// Root directory of control groups (cgroup v2).
const GROUPS: &str = "/sys/fs/cgroup";

/// Memory of the machine in bytes, or the limit of the container or service that this process belongs to.
pub fn available_memory() -> usize {
    let machine = sysinfo().map_or(usize::MAX, |machine| machine.ram_total() as usize);
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit(&group, |file| fs::read_to_string(file).ok()).map_or(machine, |limit| limit.min(machine))
}

/// The lowest limit of a process's control groups, which are listed in `/proc/self/cgroup`.
fn limit(own: &str, read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let own = own.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let groups = Path::new(GROUPS).join(own);
    let groups = groups.ancestors().take_while(|group| group.starts_with(GROUPS));
    // Without a limit, the file contains `max`.
    groups.filter_map(|group| read(&group.join("memory.max"))?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::limit;
    use std::path::Path;

    #[test]
    fn the_tightest_limit_around_a_process_counts() {
        let files = |file: &Path| match file.to_str()? {
            "/sys/fs/cgroup/pods/worker/memory.max" => Some("max\n".to_owned()),
            "/sys/fs/cgroup/pods/memory.max" => Some("8589934592\n".to_owned()),
            "/sys/fs/cgroup/memory.max" => Some("17179869184\n".to_owned()),
            _ => None,
        };
        assert_eq!(limit("0::/pods/worker\n", files), Some(8 << 30));
        assert_eq!(limit("0::/\n", files), Some(16 << 30), "a container sees its own group as the outermost");
        assert_eq!(limit("0::/pods/worker\n", |_| None), None);
        assert_eq!(limit("4:memory:/docker/1\n", files), None);
    }
}
