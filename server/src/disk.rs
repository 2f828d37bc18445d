//! Free disk space: when a node refuses writes, and how it starts on a full disk.
//!
//! Below the reserve of free space, a node refuses new values, while deletes, repairs and outbound
//! streaming continue. The store needs the reserve to flush and compact. Repairs may use only half
//! of it, because each refused write returns as a hint or a read repair. If another program fills
//! the disk completely, the node deletes a ballast file at startup, so that the store can open and
//! serve reads and deletes.
//!
//! Near the reserve, free space is measured before each batch of writes. Far from it, a measurement
//! is reused briefly.

use crate::clock;
use annulet_protocol::disk::DiskSpace;
use annulet_protocol::message::DiskState;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The name of the ballast file.
const BALLAST: &str = "ballast";
/// With this much free space above the reserve, a measurement is valid for [`AMPLE_MS`]. No disk
/// writes that much in that time.
const AMPLE_BYTES: u64 = 1 << 30;
const AMPLE_MS: u64 = 10;

/// The disk usage thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The free space below which new values are refused.
    pub(crate) reserve_bytes: u64,
    /// The usage from which the disk counts as filling.
    pub(crate) soft_percent: u32,
    /// The size of the ballast file if there is enough space, or 0 for none.
    pub(crate) ballast_bytes: u64,
}

/// The filesystem of a data directory.
#[derive(Debug)]
pub(crate) struct Disk {
    directory: PathBuf,
    bounds: Bounds,
    /// The monotonic time until which the free space is known to exceed the reserve.
    ample_until_ms: AtomicU64,
}

/// A filesystem's free and total space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// The bytes available to this process.
    pub(crate) free: u64,
    /// Used plus available bytes, without reserved blocks.
    pub(crate) total: u64,
}

impl Space {
    /// Converts block counts. `available` is the part of `free` that this process may use.
    fn of(block_bytes: u64, blocks: u64, free: u64, available: u64) -> Self {
        let written = blocks.saturating_sub(free);
        let bytes = |blocks: u64| blocks.saturating_mul(block_bytes);
        Self {
            free: bytes(available),
            total: bytes(written.saturating_add(available)),
        }
    }
}

impl Disk {
    pub(crate) fn new(directory: &Path, bounds: Bounds) -> Self {
        Self {
            directory: directory.to_owned(),
            bounds,
            ample_until_ms: AtomicU64::new(0),
        }
    }

    /// Deletes the ballast if the disk is nearly full. Call it before opening the store.
    ///
    /// # Errors
    /// If the free space cannot be measured, or the ballast cannot be deleted.
    pub(crate) fn make_room(&self) -> io::Result<()> {
        let ballast = self.directory.join(BALLAST);
        if self.space()?.free < self.bounds.ballast_bytes && ballast.exists() {
            tracing::error!(
                "the disk is nearly full; deleting the ballast file so that the store can open"
            );
            fs::remove_file(ballast)?;
        }
        Ok(())
    }

    /// Creates or enlarges the ballast, as far as there is space. Call it after opening the store.
    pub(crate) fn take_ballast(&self) {
        let ballast = self.directory.join(BALLAST);
        let had = fs::metadata(&ballast).map_or(0, |file| file.len());
        let bytes = self.ballast_bytes(had, self.space().map_or(0, |space| space.free));
        if bytes == had {
            return;
        }
        let opened = File::options().create(true).append(true).open(&ballast);
        let laid = opened.and_then(|file| {
            fallocate(&file, FallocateFlags::empty(), 0, bytes).or_else(|error| {
                // A failed call may have taken all the free space.
                file.set_len(had)?;
                Err(error.into())
            })
        });
        if let Err(error) = laid {
            tracing::warn!(%error, "failed to create the ballast file; the store may not open if \
                                    the disk fills up");
        }
    }

    /// The size for a ballast that has `had` bytes. It leaves half of the space above the reserve
    /// for data. Its own bytes count as such space, or every call would take another half.
    fn ballast_bytes(&self, had: u64, free: u64) -> u64 {
        let spare = free
            .saturating_add(had)
            .saturating_sub(self.bounds.reserve_bytes);
        self.bounds.ballast_bytes.min(spare / 2).max(had)
    }

    /// Measures the space.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub(crate) fn space(&self) -> io::Result<Space> {
        let found = statvfs(&self.directory)?;
        Ok(Space::of(
            found.f_frsize,
            found.f_blocks,
            found.f_bfree,
            found.f_bavail,
        ))
    }

    /// Classifies the free space. If it cannot be measured, the disk counts as `Ok`, and a full
    /// disk shows as failed writes.
    pub(crate) fn state(&self) -> DiskState {
        self.space()
            .map_or(DiskState::Ok, |space| self.evaluate(space))
    }

    /// Whether [`Self::state`] is `Full`, usually without a system call.
    pub(crate) fn is_full(&self) -> bool {
        self.is_below(self.bounds.reserve_bytes, clock::mono_ms(), || self.space())
    }

    /// Whether there is space for repair writes. True if it cannot be measured.
    pub(crate) fn takes_repairs(&self) -> bool {
        let least = self.bounds.reserve_bytes / 2;
        !self.is_below(least, clock::mono_ms(), || self.space())
    }

    /// The space with its thresholds, but without the size of the store. `None` if it cannot be
    /// measured.
    pub(crate) fn measure(&self) -> Option<DiskSpace> {
        let Space { free, total } = self.space().ok()?;
        let Bounds {
            reserve_bytes,
            soft_percent,
            ..
        } = self.bounds;
        Some(DiskSpace::new(total, free, reserve_bytes, soft_percent))
    }

    /// Whether the free space is below `least`, which must not exceed the reserve.
    fn is_below(
        &self,
        least: u64,
        now_ms: u64,
        measure: impl FnOnce() -> io::Result<Space>,
    ) -> bool {
        if now_ms < self.ample_until_ms.load(Ordering::Relaxed) {
            return false;
        }
        let Ok(Space { free, .. }) = measure() else {
            return false;
        };
        if free.saturating_sub(self.bounds.reserve_bytes) >= AMPLE_BYTES {
            self.ample_until_ms
                .store(now_ms + AMPLE_MS, Ordering::Relaxed);
        }
        free < least
    }

    fn evaluate(&self, space: Space) -> DiskState {
        let Bounds {
            reserve_bytes,
            soft_percent,
            ..
        } = self.bounds;
        let used = space.total.saturating_sub(space.free);
        let soft = u128::from(used) * 100 >= u128::from(space.total) * u128::from(soft_percent);
        match () {
            () if space.free < reserve_bytes => DiskState::Full,
            () if soft => DiskState::Filling,
            () => DiskState::Ok,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(directory: &Path) -> Disk {
        let bounds = Bounds {
            reserve_bytes: 100,
            soft_percent: 80,
            ballast_bytes: 1 << 20,
        };
        Disk::new(directory, bounds)
    }

    #[test]
    fn disk_state_follows_the_free_space_thresholds() {
        let disk = disk(Path::new("/"));
        for (free, expected) in [
            (1_000, DiskState::Ok),
            (201, DiskState::Ok),
            (200, DiskState::Filling),
            (100, DiskState::Filling),
            (99, DiskState::Full),
            (0, DiskState::Full),
        ] {
            let space = Space { free, total: 1_000 };
            assert_eq!(disk.evaluate(space), expected, "{free}");
        }
    }

    #[test]
    fn a_measurement_is_reused_only_briefly_and_far_from_the_reserve() {
        let disk = disk(Path::new("/"));
        let is_full = |now_ms, free| disk.is_below(100, now_ms, || Ok(Space { free, total: 0 }));
        assert!(!is_full(0, AMPLE_BYTES + 99));
        assert!(is_full(0, 99));
        assert!(!is_full(0, AMPLE_BYTES + 100));
        assert!(!is_full(AMPLE_MS - 1, 99));
        assert!(is_full(AMPLE_MS, 99));
        assert!(!is_full(AMPLE_MS, 100));
    }

    #[test]
    fn reserved_file_system_blocks_do_not_count_as_used() {
        let space = Space::of(10, 1_000, 900, 100);
        assert_eq!((space.free, space.total), (1_000, 2_000));
        assert_eq!(disk(Path::new("/")).evaluate(space), DiskState::Ok);
    }

    #[test]
    fn ballast_is_allocated_and_kept_while_there_is_free_space() {
        let directory = tempfile::tempdir().unwrap();
        let disk = disk(directory.path());
        let ballast = directory.path().join(BALLAST);
        disk.take_ballast();
        assert_eq!(fs::metadata(&ballast).unwrap().len(), 1 << 20);
        let blocks = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(&ballast).unwrap());
        assert!(blocks * 512 >= 1 << 20, "the ballast file is sparse");
        disk.take_ballast();
        disk.make_room().unwrap();
        assert!(ballast.exists());
    }

    #[test]
    fn partial_ballast_file_is_completed() {
        let directory = tempfile::tempdir().unwrap();
        let ballast = directory.path().join(BALLAST);
        File::create(&ballast).unwrap();
        disk(directory.path()).take_ballast();
        assert_eq!(fs::metadata(&ballast).unwrap().len(), 1 << 20);
    }

    #[test]
    fn ballast_is_deleted_when_the_disk_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = disk(directory.path());
        disk.take_ballast();
        disk.bounds.ballast_bytes = u64::MAX;
        disk.make_room().unwrap();
        assert!(!directory.path().join(BALLAST).exists());
        disk.bounds.reserve_bytes = u64::MAX;
        disk.take_ballast();
        assert!(
            !directory.path().join(BALLAST).exists(),
            "the ballast was recreated without enough free space"
        );
    }

    #[test]
    fn ballast_takes_at_most_half_of_the_space_above_the_reserve_and_never_shrinks() {
        let disk = disk(Path::new("/"));
        for (had, free, expected) in [
            (0, 1 << 30, 1 << 20),
            (0, 1_100, 500),
            (500, 600, 500),
            (500, 1_600, 1_000),
            (500, 0, 500),
            (0, 100, 0),
            (2 << 20, 1 << 30, 2 << 20),
        ] {
            assert_eq!(disk.ballast_bytes(had, free), expected, "{had} {free}");
        }
    }
}
