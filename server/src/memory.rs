//! The default cache size, from the machine's memory.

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

/// The machine's memory or the cgroup's limit, whichever is lower. `None` if unknown.
fn available() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    let own = get_current_pid().ok()?;
    let only = ProcessesToUpdate::Some(&[own]);
    system.refresh_processes_specifics(only, false, ProcessRefreshKind::nothing());
    let limits = system.process(own).and_then(|own| own.cgroup_limits());
    let most = limits.map_or(u64::MAX, |limits| limits.total_memory);
    Some(system.total_memory().min(most))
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
}
