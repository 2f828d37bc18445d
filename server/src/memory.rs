//! The default cache size, from the machine's memory.

use std::path::Path;
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, get_current_pid};

/// The cache takes this fraction of the memory. A node usually has its machine to itself, and the
/// page cache uses the rest.
const PARTS: u64 = 8;
/// The smallest default cache.
const LEAST: u64 = 64 << 20;

/// The default cache size in bytes for each of `servers` nodes on this machine. They share an
/// eighth of the machine's or container's memory, and each gets at least 64 MiB.
pub fn cache_bytes(servers: usize) -> usize {
    let share = available().unwrap_or(0) / PARTS / servers.max(1) as u64;
    usize::try_from(share.max(LEAST)).unwrap_or(usize::MAX)
}

/// The machine's memory or the cgroup's limits, whichever is lowest. `None` if unknown.
fn available() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    let own = get_current_pid().ok()?;
    let only = ProcessesToUpdate::Some(&[own]);
    system.refresh_processes_specifics(only, false, ProcessRefreshKind::nothing());
    let limits = system.process(own).and_then(|own| own.cgroup_limits());
    let most = limits.map_or(u64::MAX, |limits| limits.total_memory);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let high = throttled_above(&groups, Path::new("/sys/fs/cgroup")).unwrap_or(u64::MAX);
    Some(system.total_memory().min(most).min(high))
}

/// The lowest `memory.high` of a process's cgroup and its ancestors, which systemd sets from
/// `MemoryHigh=`. `groups` is the process's list of cgroups, and `root` the mount of cgroup v2.
fn throttled_above(groups: &str, root: &Path) -> Option<u64> {
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let limit = |group: &Path| {
        let text = std::fs::read_to_string(root.join(group).join("memory.high")).ok()?;
        // A cgroup without a limit has `max`.
        text.trim().parse().ok()
    };
    Path::new(own).ancestors().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_on_one_machine_share_an_eighth_of_its_memory() {
        let all = available().expect("the system did not report its memory");
        assert!(all > LEAST);
        let alone = cache_bytes(1) as u64;
        assert_eq!(alone, (all / PARTS).max(LEAST));
        assert_eq!(cache_bytes(3) as u64, (alone / 3).max(LEAST));
        assert_eq!(cache_bytes(usize::MAX) as u64, LEAST);
    }

    #[test]
    fn the_lowest_throttling_limit_above_a_service_applies() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("system.slice/annulet.service")).unwrap();
        let check = |group: &str, high: &str, expected| {
            std::fs::write(root.path().join(group).join("memory.high"), high).unwrap();
            let groups = "1:name=systemd:/other\n0::/system.slice/annulet.service\n";
            assert_eq!(throttled_above(groups, root.path()), expected, "{group}");
        };
        check("system.slice/annulet.service", "max\n", None);
        check("system.slice/annulet.service", "3000\n", Some(3_000));
        check("system.slice", "4000\n", Some(3_000));
        check("system.slice", "2000\n", Some(2_000));
        check("", "1000\n", Some(1_000));
        // A container sees its own cgroup as the root.
        assert_eq!(throttled_above("0::/\n", root.path()), Some(1_000));
        assert_eq!(throttled_above("4:memory:/\n", root.path()), None);
    }
}
