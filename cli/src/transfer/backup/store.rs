//! The place where a backup's files are: a directory, or a prefix in S3.

use super::chunk::DATA;
use super::manifest::{MANIFEST, STARTED};
use super::receipts::RECEIPTS;
use super::s3::retry::{Retries, has_code, is_busy, status};
use super::s3::{self, S3, S3Args, Secrets};
use crate::failure::Failure;
use crate::output;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use std::cell::Cell;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// A location from the command line. Parsing it creates nothing and contacts no server.
pub(crate) enum Location {
    Directory(PathBuf),
    S3(S3),
}

pub(crate) struct Store {
    objects: Box<dyn ObjectStore>,
    /// Uploads to S3 once the server has asked for checksums.
    checksummed: Option<Box<dyn ObjectStore>>,
    needs_checksums: Cell<bool>,
    retries: Retries,
    name: String,
    secrets: Secrets,
    directory: Option<PathBuf>,
    /// Keeps other backups out of the directory.
    _lock: Option<File>,
}

impl Location {
    pub(crate) fn parse(argument: &Path, flags: &S3Args, json: bool) -> Result<Self, Failure> {
        let text = argument.to_string_lossy();
        let url = text.split_once("://");
        match url.filter(|(scheme, _)| !scheme.contains('/')) {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                s3::open(rest, flags, json).map(Self::S3)
            }
            // The rest of the URL may hold a password.
            Some((scheme, _)) => Err(Failure::usage(format!(
                "locations that start with {scheme}:// are not supported"
            ))
            .advise("pass a directory or s3://BUCKET/PREFIX; --s3-endpoint names an S3 server")),
            None if text == "-" => Err(Failure::usage("a backup cannot be piped")
                .advise("pass a directory or s3://BUCKET/PREFIX")),
            None if flags.is_used() => Err(Failure::usage(format!(
                "the --s3 flags do not apply to the directory {text}"
            ))
            .advise("pass the location as s3://BUCKET/PREFIX")),
            None => Ok(Self::Directory(argument.to_owned())),
        }
    }
}

impl Store {
    pub(crate) fn open(location: Location) -> Result<Self, Failure> {
        match location {
            Location::S3(s3) => Ok(Self {
                checksummed: Some(s3.checksummed),
                retries: s3.retries,
                secrets: s3.secrets,
                ..Self::new(s3.objects, s3.name, None)
            }),
            Location::Directory(path) => {
                fs::read_dir(&path).map_err(|error| Failure::unreadable(&path, &error))?;
                let files = LocalFileSystem::new_with_prefix(&path)
                    .map_err(|error| Failure::unreadable(&path, &io::Error::other(error)))?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                let name = path.display().to_string();
                Ok(Self::new(Box::new(files), name, Some(path)))
            }
        }
    }

    fn new(objects: Box<dyn ObjectStore>, name: String, directory: Option<PathBuf>) -> Self {
        Self {
            objects,
            checksummed: None,
            needs_checksums: Cell::new(false),
            retries: Retries::default(),
            name,
            secrets: Secrets::default(),
            directory,
            _lock: None,
        }
    }

    /// Creates and locks a directory. From here on, the files of this process are private.
    pub(super) fn open_for_writing(location: Location) -> Result<Self, Failure> {
        let Location::Directory(path) = &location else {
            return Self::open(location);
        };
        // `object_store` has no setting for permissions.
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        let opened = create_directory(path).and_then(|()| File::open(path));
        let lock = opened.map_err(|error| Failure::unwritable(path, &error))?;
        // Some network file systems have no locks. Concurrent backups are then as safe as in S3.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            let why = format!("another backup is writing to {}", path.display());
            return Err(Failure::usage(why).advise("wait for it, or choose another destination"));
        }
        Ok(Self {
            _lock: Some(lock),
            ..Self::open(location)?
        })
    }

    /// The contents of a file, or `None` if it does not exist.
    pub(super) async fn read(&self, file: &str, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        let read = self.retry(async || {
            let found = self.objects.get(&file.into()).await?;
            let size = found.meta.size;
            if size > bytes_max {
                let why = format!("it has {size} bytes, more than {bytes_max}");
                return Ok(Err(self.corrupt(file, &why)));
            }
            found.bytes().await.map(Ok)
        });
        match read.await {
            Ok(checked) => checked.map(Some),
            Err(error @ Error::NotFound { .. }) if !has_code(&error, NO_BUCKET) => Ok(None),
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
        // A local conditional put needs hard links, which not every file system has.
        if self.directory.is_none() {
            match self.put(file, &bytes, PutMode::Create).await {
                Ok(()) => return Ok(()),
                // The server does not support conditional writes.
                Err(error) if status(&error) == Some(501) => {}
                Err(Error::AlreadyExists { .. } | Error::NotImplemented { .. }) => {}
                Err(error) => return Err(self.failed("write", file, &error)),
            }
        }
        // The file may be from an attempt of this request whose response was lost.
        match self.read(file, bytes.len() as u64 + (1 << 20)).await? {
            None => self.write(file, bytes).await,
            Some(found) if found == bytes => Ok(()),
            Some(_) => Err(Failure::failed(format!(
                "another backup wrote to {self} at the same time"
            ))
            .advise("give each backup its own destination")),
        }
    }

    /// The files in a directory of the backup.
    pub(super) async fn list(&self, directory: &str) -> Result<Vec<String>, Failure> {
        let files = self.retry(async || {
            let found = self.objects.list(Some(&directory.into()));
            let files = found.map_ok(|file| file.location.to_string());
            files.try_collect().await
        });
        let files = files.await;
        files.map_err(|error| self.failed("list", directory, &error))
    }

    pub(super) async fn delete(&self, files: Vec<String>) -> Result<(), Failure> {
        let deleted = self.retry(async || {
            let paths = stream::iter(files.clone()).map(|file| Ok(file.into()));
            let deleted = self.objects.delete_stream(paths.boxed());
            deleted.try_for_each(|_| async { Ok(()) }).await
        });
        let deleted = deleted.await;
        deleted.map_err(|error| self.failed("delete", "the temporary files", &error))
    }

    pub(super) async fn is_empty(&self) -> Result<bool, Failure> {
        let Some(directory) = &self.directory else {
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
            if name != "lost+found" && staged_for(&name.to_string_lossy()) != Some(STARTED) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the partial files that a killed backup left in a directory.
    pub(super) fn remove_staged_files(&self) {
        let Some(root) = &self.directory else {
            return;
        };
        for directory in ["", DATA, RECEIPTS] {
            let entries = fs::read_dir(root.join(directory)).into_iter().flatten();
            for entry in entries.flatten() {
                let is_ours = |file| !directory.is_empty() || [STARTED, MANIFEST].contains(&file);
                if staged_for(&entry.file_name().to_string_lossy()).is_some_and(is_ours) {
                    // A file that stays only wastes space.
                    fs::remove_file(entry.path()).ok();
                }
            }
        }
    }

    pub(super) fn corrupt(&self, file: &str, why: &str) -> Failure {
        let detail = output::readable(format!("{file}: {why}").as_bytes());
        Failure::failed(format!("the backup in {self} is corrupt: {detail}"))
            .advise("copy the file again from an intact copy, or use another backup")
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
        self.retries.run(attempt, &self.secrets).await
    }

    fn failed(&self, verb: &str, file: &str, error: &Error) -> Failure {
        if has_code(error, NO_BUCKET) {
            let why = format!("the S3 bucket of {self} does not exist ({NO_BUCKET})");
            return Failure::failed(why).advise("check the bucket's name and the S3 endpoint");
        }
        let why = self.secrets.describe(error);
        Failure::failed(format!("cannot {verb} {file} in {self}: {why}")).advise(
            match self.directory {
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
        f.write_str(&self.name)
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

/// A bucket with Object Lock refuses uploads that have neither `Content-MD5` nor a checksum.
fn asks_for_checksum(error: &Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    status(error) == Some(400) && (text.contains("md5") || text.contains("checksum"))
}

const NO_BUCKET: &str = "NoSuchBucket";
