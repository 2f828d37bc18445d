//! Divides the process's file descriptors between connections and data files.

use crate::config::Limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Reserved for the log, the listener, identity files, heartbeats and libraries.
const SPARE: usize = 64;

/// The lower bound of the default number of open data files.
const DATA_FILES_LEAST: u32 = 512;
/// Its upper bound.
const DATA_FILES_MOST: u32 = 1 << 20;
/// The cache bytes per open data file. Each pins about 16 KiB of index and filter, so open files
/// take at most an eighth of the cache.
const CACHE_BYTES_EACH: usize = 128 << 10;

/// The most concurrent requests when all members are asked.
pub(crate) const QUESTIONS_MAX: usize = 1_024;

/// The idle connections to peers that a node may always keep.
pub(crate) const IDLE_LINKS_MIN: usize = 128;
/// The most idle connections to peers.
const IDLE_LINKS_MAX: usize = 2_048;

/// The real limit on macOS, which reports no hard limit.
const MACOS_FILES_MAX: u64 = 10_240;

/// Raises this process's open file limit to the hard limit. The usual default of about 1,000 is too
/// low, because each connection takes a descriptor. Call it once at startup. A failure is logged,
/// and leaves the limit unchanged.
pub fn raise_open_files() {
    if let Some(raised) = raised(getrlimit(Resource::Nofile))
        && let Err(error) = setrlimit(Resource::Nofile, raised)
    {
        tracing::warn!(%error, to = raised.current, "failed to raise the open file limit");
    }
}

/// The raised limit, or `None` if it is already at its maximum.
fn raised(limit: Rlimit) -> Option<Rlimit> {
    let most = limit.maximum.unwrap_or(MACOS_FILES_MAX);
    let is_lower = limit.current.is_some_and(|now| now < most);
    is_lower.then_some(Rlimit {
        current: Some(most),
        ..limit
    })
}

/// The number of data files that the store keeps open: as configured, or else the default.
pub(crate) fn data_files(limits: &Limits, cache_bytes: usize) -> u32 {
    let usual = || usual_data_files(open_files(), limits.connections, cache_bytes);
    limits.open_files.unwrap_or_else(usual)
}

/// Half of the descriptors that connections leave, bounded by the cache size.
fn usual_data_files(most: usize, connections: usize, cache_bytes: usize) -> u32 {
    let others = connections.saturating_add(idle_links_of(most) + SPARE);
    let room = most.saturating_sub(others) / 2;
    let files = room
        .min(cache_bytes / CACHE_BYTES_EACH)
        .min(DATA_FILES_MOST as usize);
    DATA_FILES_LEAST.max(files as u32)
}

/// The process's open file limit.
fn open_files() -> usize {
    let most = getrlimit(Resource::Nofile).current;
    most.map_or(usize::MAX, |most| {
        usize::try_from(most).unwrap_or(usize::MAX)
    })
}

/// How many members may be asked at a time, with one connection each. It is a sixteenth of the open
/// file limit, which [`connections`] leaves free.
pub(crate) fn questions() -> usize {
    (open_files() / 16).clamp(1, QUESTIONS_MAX)
}

/// How many idle connections to peers may be kept.
pub(crate) fn idle_links() -> usize {
    idle_links_of(open_files())
}

fn idle_links_of(open_files: usize) -> usize {
    (open_files / 32).clamp(IDLE_LINKS_MIN, IDLE_LINKS_MAX)
}

/// The connection limit: as configured, or lower if descriptors are short. More connections would
/// starve the store, which fails if it cannot open a file.
pub(crate) fn connections(limits: &Limits) -> usize {
    let room = connection_slots(limits);
    if room < limits.connections {
        tracing::warn!(
            connections = room,
            open_files = open_files(),
            "the open file limit is too low for the configured connections; raise it (ulimit -n), \
             or lower limits.open_files"
        );
    }
    room
}

/// The same number, without the warning.
pub(crate) fn connection_slots(limits: &Limits) -> usize {
    // The default exceeds this minimum only with descriptors that connections do not need.
    let data_files = limits.open_files.unwrap_or(DATA_FILES_LEAST) as usize;
    let reserved = data_files + idle_links() + SPARE + questions();
    let room = open_files().saturating_sub(reserved).max(1);
    room.min(limits.connections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_stays_below_the_open_file_limit() {
        raise_open_files();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(raised(limit), None);
        let of = |configured| {
            let limits = Limits {
                connections: configured,
                ..Limits::default()
            };
            connections(&limits)
        };
        assert_eq!(of(1), 1);
        if let Some(most) = limit.current {
            assert!(((of(usize::MAX) + questions()) as u64) < most);
        }
    }

    #[test]
    fn open_data_files_are_bounded_by_spare_descriptors_and_cache_size() {
        const GIB: usize = 1 << 30;
        assert_eq!(usual_data_files(usize::MAX, 16_384, 2 * GIB), 16_384);
        assert_eq!(usual_data_files(usize::MAX, 16_384, GIB / 16), 512);
        assert_eq!(usual_data_files(1_024, 16_384, 2 * GIB), 512);
        assert_eq!(usual_data_files(usize::MAX, usize::MAX, 2 * GIB), 512);
        let beside = usual_data_files(20_000, 16_384, 2 * GIB);
        assert!((513..20_000 - 16_384).contains(&beside), "{beside}");
        let configured = Limits {
            open_files: Some(64),
            ..Limits::default()
        };
        assert_eq!(data_files(&configured, 2 * GIB), 64);
    }

    #[test]
    fn soft_limit_is_raised_even_without_a_hard_limit() {
        let limit = |current, maximum| Rlimit { current, maximum };
        let of_macos = limit(Some(256), None);
        assert_eq!(raised(of_macos), Some(limit(Some(MACOS_FILES_MAX), None)));
        let of_linux = limit(Some(1_024), Some(1 << 20));
        assert_eq!(raised(of_linux), Some(limit(Some(1 << 20), Some(1 << 20))));
        assert_eq!(raised(limit(None, None)), None);
    }
}
