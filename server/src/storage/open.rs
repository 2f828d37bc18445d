//! Opens a data directory and its store: checks the write-ahead log, and migrates an older format.

use crate::config::Config;
use crate::disk::Disk;
use crate::error::DirectoryError;
use crate::storage::Engine;
use crate::storage::identity::{DataDirectory, FORMAT, Owner};
use crate::storage::rocks::{RocksStore, Sizes, migration};
use crate::storage::wal::Inspection;
use crate::{descriptors, memory};
use annulet_protocol::message::DiskState;
use std::sync::Arc;

/// Opens the data directory and the store in it.
pub(crate) fn open(
    config: &Config,
    owner: Owner,
) -> Result<(DataDirectory, Arc<dyn Engine>), DirectoryError> {
    let io = |source| DirectoryError::Io {
        directory: config.data.clone(),
        source,
    };
    let failed = |why: String| DirectoryError::Store {
        directory: config.data.clone(),
        why,
    };
    let mut directory = DataDirectory::open(&config.data, owner)?;
    let disk = Disk::new(&config.data, config.disk_bounds());
    let cache = config.cache_bytes.unwrap_or_else(|| memory::cache_bytes(1));
    let sizes = Sizes {
        cache,
        write_buffer: config.write_buffer_bytes,
        open_files: descriptors::data_files(&config.limits, cache),
        background_jobs: config.limits.background_jobs,
    };
    let create = !directory.identity().complete;
    let mut log = Inspection::of(&directory.store()).map_err(failed)?;
    if directory.identity().running && !create {
        log.expect_records().map_err(failed)?;
    }
    if directory.identity().format < FORMAT && !create {
        check_migration(config, &directory, &disk, sizes)?;
    }
    disk.make_room().map_err(io)?;
    // A store that was never complete has acknowledged nothing.
    directory.prepare(log.is_torn && !create)?;
    log.drop_tail().map_err(io)?;
    let store = RocksStore::open_with(&directory.store(), sizes, config.blob_compression, create);
    let store = store.map_err(failed)?;
    // After a failed sync, the page cache may hold data that the kernel will never write. It was
    // just read from there, so it is written again before anything depends on it. A full disk has
    // no space for that.
    if disk.state() != DiskState::Full {
        let settled = store.flush_memtables();
        settled.map_err(|error| failed(error.to_string()))?;
    }
    directory.complete()?;
    disk.take_ballast();
    Ok((directory, Arc::new(store)))
}

/// Refuses a migration that could not finish, while the previous version can still open the store.
fn check_migration(
    config: &Config,
    directory: &DataDirectory,
    disk: &Disk,
    sizes: Sizes,
) -> Result<(), DirectoryError> {
    let unreadable = |why| DirectoryError::MigrationUnreadable {
        directory: config.data.clone(),
        why,
    };
    let space = migration::space_needed(&directory.store());
    let space = space.and_then(|needed| Ok((needed, disk.space()?.free)));
    let (needed, free) = space.map_err(|error| unreadable(error.to_string()))?;
    if free < needed {
        return Err(DirectoryError::MigrationSpace {
            directory: config.data.clone(),
            needed,
            free,
        });
    }
    migration::verify(&directory.store(), sizes).map_err(unreadable)
}
