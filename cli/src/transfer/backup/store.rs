//! Reads and writes the files of a backup, in a directory or in S3.

use super::catalog::DELETING;
use super::chunk::DATA;
use super::location::Location;
use super::manifest::{MANIFEST, STARTED, Sha256};
use super::plan;
use super::receipts::RECEIPTS;
use super::s3::Secrets;
use super::s3::retry::{has_code, is_busy, status};
use super::tags::{KEEP, TAGS};
use crate::failure::Failure;
use crate::retry::PAUSES;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use std::cell::Cell;
use std::collections::HashMap;
use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

pub(crate) struct Store {
    pub(super) location: Location,
    objects: Box<dyn ObjectStore>,
    /// Uploads to S3 once the server has asked for checksums.
    checksummed: Option<Box<dyn ObjectStore>>,
    needs_checksums: Cell<bool>,
    /// Keeps other backups out of the directory.
    _lock: Option<File>,
}

/// The names directly within a location, without symbolic links.
#[derive(Default)]
pub(super) struct Children {
    pub(super) files: Vec<String>,
    pub(super) directories: Vec<String>,
}

impl Store {
    pub(crate) fn open(location: Location) -> Result<Self, Failure> {
        let (objects, checksummed): (Box<dyn ObjectStore>, _) = match &location {
            Location::S3(s3, prefix) => {
                let within = |objects| -> Box<dyn ObjectStore> {
                    Box::new(PrefixStore::new(Arc::clone(objects), prefix.clone()))
                };
                (within(&s3.objects), Some(within(&s3.checksummed)))
            }
            Location::Directory(path) => {
                fs::read_dir(path).map_err(|error| Failure::unreadable(path, &error))?;
                let files = LocalFileSystem::new_with_prefix(path)
                    .map_err(|error| Failure::unreadable(path, &io::Error::other(error)))?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                (Box::new(files), None)
            }
        };
        Ok(Self {
            location,
            objects,
            checksummed,
            needs_checksums: Cell::new(false),
            _lock: None,
        })
    }

    /// Like [`Store::open`], but returns `None` for a directory that does not exist.
    pub(super) fn find(location: Location) -> Result<Option<Self>, Failure> {
        match &location {
            Location::Directory(path) if matches!(path.try_exists(), Ok(false)) => Ok(None),
            Location::Directory(_) | Location::S3(..) => Self::open(location).map(Some),
        }
    }

    pub(super) fn child(&self, name: &str) -> Result<Option<Self>, Failure> {
        Self::find(self.location.child(name)?)
    }

    /// Creates a directory that several processes write to. From here on, the files of this process
    /// are private.
    pub(super) fn open_shared(location: Location) -> Result<Self, Failure> {
        if let Location::Directory(path) = &location {
            // `object_store` has no setting for permissions.
            rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
            create_directory(path).map_err(|error| Failure::unwritable(path, &error))?;
        }
        Self::open(location)
    }

    /// Like [`Store::open_shared`], and locks the directory.
    pub(super) fn open_for_writing(location: Location) -> Result<Self, Failure> {
        let store = Self::open_shared(location)?;
        let Some(path) = store.directory() else {
            return Ok(store);
        };
        let lock = File::open(path).map_err(|error| Failure::unwritable(path, &error))?;
        // Some network file systems have no locks. Concurrent backups are then as safe as in S3.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            let why = format!("another backup is writing to {}", path.display());
            return Err(Failure::usage(why).advise("wait for it, or choose another destination"));
        }
        Ok(Self {
            _lock: Some(lock),
            ..store
        })
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        match &self.location {
            Location::Directory(path) => Some(path),
            Location::S3(..) => None,
        }
    }

    /// The contents of a file, or `None` if it does not exist.
    pub(super) async fn read(&self, file: &str, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        let found = self.fetch(file, bytes_max).await?;
        found.transpose().map_err(|why| self.corrupt(file, &why))
    }

    /// Like [`Store::read`], but the inner error describes a file that is certainly damaged.
    pub(super) async fn fetch(
        &self,
        file: &str,
        bytes_max: u64,
    ) -> Result<Option<Result<Bytes, String>>, Failure> {
        let read = self.retry(async || {
            let found = self.objects.get(&file.into()).await?;
            let size = found.meta.size;
            if size > bytes_max {
                return Ok(Err(format!("it has {size} bytes, more than {bytes_max}")));
            }
            found.bytes().await.map(Ok)
        });
        match read.await {
            Ok(checked) => Ok(Some(checked)),
            Err(error @ Error::NotFound { .. }) if !has_code(&error, NO_BUCKET) => Ok(None),
            Err(error) if is_disk_error(&error) => Ok(Some(Err("the disk cannot read it".into()))),
            Err(error) => Err(self.failed("read", file, &error)),
        }
    }

    /// The length of a file, or `None` if it does not exist.
    pub(super) async fn size(&self, file: &str) -> Result<Option<u64>, Failure> {
        let head = self.retry(async || self.objects.head(&file.into()).await);
        match head.await {
            Ok(found) => Ok(Some(found.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", file, &error)),
        }
    }

    /// Writes a file atomically and durably.
    pub(super) async fn write(&self, file: &str, bytes: Bytes) -> Result<(), Failure> {
        let written = self.put(file, &bytes, PutMode::Overwrite).await;
        written.map_err(|error| self.failed("write", file, &error))
    }

    /// Like [`Store::write`], but fails if another backup has written the file.
    pub(super) async fn create(&self, file: &str, bytes: Bytes) -> Result<(), Failure> {
        if self.try_create(file, bytes).await? {
            return Ok(());
        }
        let why = format!("another backup wrote to {self} at the same time");
        Err(Failure::failed(why).advise("give each backup its own destination"))
    }

    /// Writes a file unless it exists. Returns whether it has these contents.
    pub(super) async fn try_create(&self, file: &str, bytes: Bytes) -> Result<bool, Failure> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let is_conflict = match self.put(file, &bytes, PutMode::Create).await {
                Ok(()) => return Ok(true),
                // The server does not support conditional writes.
                Err(error) if status(&error) == Some(501) => false,
                Err(Error::NotImplemented { .. }) => false,
                Err(Error::AlreadyExists { .. }) => true,
                // A local conditional put needs hard links, which not every file system has.
                Err(_) if self.directory().is_some() => false,
                Err(error) => return Err(self.failed("write", file, &error)),
            };
            // The file may be from an attempt of this request whose response was lost.
            if let Some(found) = self.read(file, bytes.len() as u64 + (1 << 20)).await? {
                return Ok(found == bytes);
            }
            // S3 answers 409 while another upload of the file is in progress.
            match pauses.next().filter(|_| is_conflict) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return self.write(file, bytes).await.map(|()| true),
            }
        }
    }

    /// The files in a directory of the backup, the least recently written first.
    pub(super) async fn list(&self, directory: &str) -> Result<Vec<String>, Failure> {
        let files = self.listing(directory).await?.into_iter();
        let dated = |file: ObjectMeta| (file.last_modified, file.location.to_string());
        let mut files: Vec<_> = files.map(dated).collect();
        files.sort();
        Ok(files.into_iter().map(|(_, file)| file).collect())
    }

    /// The length of each file of the chunks.
    pub(super) async fn lengths(&self) -> Result<HashMap<String, u64>, Failure> {
        let mut lengths = HashMap::new();
        for directory in [DATA, TAGS, KEEP] {
            let files = self.listing(directory).await?.into_iter();
            lengths.extend(files.map(|file| (file.location.to_string(), file.size)));
        }
        Ok(lengths)
    }

    async fn listing(&self, directory: &str) -> Result<Vec<ObjectMeta>, Failure> {
        let list = async || (self.objects.list(Some(&directory.into())).try_collect()).await;
        let files = self.retry(list).await;
        files.map_err(|error| self.failed("list", directory, &error))
    }

    pub(super) async fn children(&self) -> Result<Children, Failure> {
        let mut children = Children::default();
        let Some(directory) = self.directory() else {
            let found = self.retry(async || self.objects.list_with_delimiter(None).await);
            let found = found.await;
            let found = found.map_err(|error| self.failed("list", "the files", &error))?;
            let files = found.objects.iter().map(|file| file.location.to_string());
            children.files.extend(files);
            let prefixes = found.common_prefixes.iter().map(ToString::to_string);
            children.directories.extend(prefixes);
            return Ok(children);
        };
        let unreadable = |error| Failure::unreadable(directory, &error);
        for entry in fs::read_dir(directory).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let kind = entry.file_type().map_err(unreadable)?;
            match entry.file_name().into_string() {
                Ok(name) if kind.is_file() => children.files.push(name),
                Ok(name) if kind.is_dir() && name != LOST_FOUND => children.directories.push(name),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(children)
    }

    /// Deletes those of the files that exist.
    pub(super) async fn delete(&self, files: Vec<String>) -> Result<(), Failure> {
        let deleted = self.retry(async || {
            let paths = stream::iter(files.clone()).map(|file| Ok(file.into()));
            let mut deleted = self.objects.delete_stream(paths.boxed());
            while let Some(result) = deleted.next().await {
                match result {
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    // Garage reports an absent key within the reply to a bulk delete.
                    Err(error) if has_code(&error, "NoSuchKey") => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
        let deleted = deleted.await;
        deleted.map_err(|error| self.failed("delete", "files", &error))
    }

    /// The files that a backup has written to its subdirectories.
    pub(super) async fn contents(&self) -> Result<Vec<String>, Failure> {
        let mut contents = Vec::new();
        for directory in DIRECTORIES {
            let is_ours = |file: &String| {
                let name = file
                    .strip_prefix(directory)
                    .and_then(|name| name.strip_prefix('/'));
                name.and_then(|name| name.split_once('.'))
                    .is_some_and(|(stem, extension)| {
                        Sha256::try_from(stem.to_owned()).is_ok() && EXTENSIONS.contains(&extension)
                    })
            };
            contents.extend(self.list(directory).await?.into_iter().filter(is_ours));
        }
        Ok(contents)
    }

    pub(super) async fn is_empty(&self) -> Result<bool, Failure> {
        let Some(directory) = self.directory() else {
            // Consoles create a folder as an empty object with the folder's name.
            let first = self.retry(async || {
                let files = self.objects.list(None);
                let mut files = files.try_filter(|file| std::future::ready(file.size > 0));
                files.try_next().await
            });
            let first = first.await;
            let first = first.map_err(|error| self.failed("list", "the files", &error))?;
            return Ok(first.is_none());
        };
        let unreadable = |error| Failure::unreadable(directory, &error);
        for entry in fs::read_dir(directory).map_err(unreadable)? {
            let name = entry.map_err(unreadable)?.file_name();
            let is_first = |file| file == STARTED || plan::is_file(file);
            if name != LOST_FOUND && !staged_for(&name.to_string_lossy()).is_some_and(is_first) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the partial files that a killed backup left in a directory.
    pub(super) fn remove_staged_files(&self) {
        let Some(root) = self.directory() else {
            return;
        };
        for directory in DIRECTORIES.into_iter().chain([""]) {
            let entries = fs::read_dir(root.join(directory)).into_iter().flatten();
            for entry in entries.flatten() {
                let is_metadata = |file| [STARTED, MANIFEST, DELETING].contains(&file);
                let is_ours = |file| !directory.is_empty() || is_metadata(file);
                if staged_for(&entry.file_name().to_string_lossy()).is_some_and(is_ours) {
                    // A file that stays only wastes space.
                    fs::remove_file(entry.path()).ok();
                }
            }
        }
    }

    /// Removes the directory, unless it holds any file.
    pub(super) fn remove_if_empty(&self) {
        if let Some(root) = self.directory() {
            for directory in DIRECTORIES.into_iter().chain([""]) {
                fs::remove_dir(root.join(directory)).ok();
            }
        }
    }

    pub(super) fn corrupt(&self, file: &str, why: &str) -> Failure {
        self.location.corrupt(file, why)
    }

    async fn put(&self, file: &str, bytes: &Bytes, mode: PutMode) -> Result<(), Error> {
        let put = async |objects: &dyn ObjectStore| {
            let path = file.into();
            let attempt = || objects.put_opts(&path, bytes.clone().into(), mode.clone().into());
            self.retry(attempt).await.map(drop)
        };
        let Some(checksummed) = &self.checksummed else {
            return put(&*self.objects).await;
        };
        if !self.needs_checksums.get() {
            match put(&*self.objects).await {
                Err(error) if asks_for_checksum(&error) => self.needs_checksums.set(true),
                written => return written,
            }
        }
        put(&**checksummed).await
    }

    async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        match &self.location {
            Location::S3(s3, _) => s3.retries.run(attempt, &s3.secrets).await,
            Location::Directory(_) => attempt().await,
        }
    }

    fn failed(&self, verb: &str, file: &str, error: &Error) -> Failure {
        if has_code(error, NO_BUCKET) {
            let why = format!("the S3 bucket of {self} does not exist ({NO_BUCKET})");
            return Failure::failed(why).advise("check the bucket's name and the S3 endpoint");
        }
        if has_code(error, ARCHIVED) {
            return Failure::archived(format!("{file} in {self} is archived ({ARCHIVED})")).advise(
                "restore the backup's objects from the archive, and let no lifecycle rule archive \
                 backups that are still pruned or built on",
            );
        }
        let why = match &self.location {
            Location::S3(s3, _) => s3.secrets.describe(error),
            Location::Directory(_) => Secrets::default().describe(error),
        };
        Failure::failed(format!("cannot {verb} {file} in {self}: {why}")).advise(
            match self.directory() {
                Some(_) => "check the permissions and the free space, then run the command again",
                None if is_busy(error) => "run the command again later, or with a lower --parallel",
                None => {
                    "check the S3 endpoint, region, bucket and keys, then run the command again"
                }
            },
        )
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// Creates a directory and its parents, and syncs the entries that it adds.
fn create_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let created = path.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&path)?;
    let mut parents = path.ancestors().skip(1).take(created);
    parents.try_for_each(|parent| File::open(parent)?.sync_all())
}

/// `object_store` writes a local file as `NAME#NUMBER` and then renames it. Returns that name.
fn staged_for(file: &str) -> Option<&str> {
    let (name, number) = file.rsplit_once('#')?;
    number.parse::<u32>().is_ok().then_some(name)
}

fn is_disk_error(error: &Error) -> bool {
    let error: &(dyn std::error::Error + 'static) = error;
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut codes = causes.filter_map(|error| error.downcast_ref::<io::Error>()?.raw_os_error());
    codes.any(|code| code == rustix::io::Errno::IO.raw_os_error())
}

/// A bucket with Object Lock refuses uploads that have neither `Content-MD5` nor a checksum.
fn asks_for_checksum(error: &Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    status(error) == Some(400) && (text.contains("md5") || text.contains("checksum"))
}

const NO_BUCKET: &str = "NoSuchBucket";
const ARCHIVED: &str = "InvalidObjectState";
const LOST_FOUND: &str = "lost+found";
const DIRECTORIES: [&str; 4] = [RECEIPTS, DATA, TAGS, KEEP];
const EXTENSIONS: [&str; 4] = ["json", "zst", "zst.age", "bin"];
