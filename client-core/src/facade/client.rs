//! The client and session handles of the bindings.

use super::bucket::Bucket;
use super::connect::ConnectOptions;
use super::process::{not_ours, process};
use crate::client;
use crate::connect::Prepared;
use crate::driver::bootstrap::CONNECT_MAX;
use crate::session;
use crate::statistics::Statistics;
use annulet_coordinator::{Error, ErrorKind, Result};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// A client of one cluster, see [`crate::Client`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) owned: Arc<Owned<client::Client>>,
    /// A copy, which a forked process may read too.
    default_bucket: Arc<str>,
}

/// A session, see [`crate::Session`].
#[derive(Clone, Debug)]
pub struct Session {
    owned: Arc<Owned<session::Session>>,
}

/// [`Client::connect`] with variables that override those of the process. It is for callers that
/// have their own copy of the environment, as Node's workers do.
///
/// # Errors
/// As the linked method.
pub async fn connect_with(
    options: ConnectOptions,
    variables: Vec<(String, String)>,
) -> Result<Client> {
    let prepared = read(options, variables, CONNECT_MAX).await?;
    // Network I/O happens here, so that cancelling the call stops it.
    let client = prepared.connect().await?;
    Ok(Client {
        default_bucket: client.default_bucket().into(),
        owned: Arc::new(Owned::new(client)),
    })
}

impl Client {
    /// Connects, see [`crate::ConnectOptions::connect`].
    ///
    /// # Errors
    /// `InvalidInput` if an option or the profile cannot be used, `Timeout` if its files cannot be
    /// read within 5 s. Otherwise as the linked method.
    pub async fn connect(options: ConnectOptions) -> Result<Self> {
        connect_with(options, Vec::new()).await
    }

    /// The name of the URL's or profile's bucket, see [`crate::Client::default_bucket`].
    pub fn default_bucket(&self) -> String {
        self.default_bucket.to_string()
    }

    /// A bucket, see [`crate::Client::bucket`].
    ///
    /// # Errors
    /// `Closed` in a process that was forked from the one that connected.
    pub fn bucket(&self, name: &str) -> Result<Bucket> {
        let client = self.owned.get()?;
        Ok(Bucket::new(client.bucket(name)))
    }

    /// A new session, see [`crate::Client::session`].
    ///
    /// # Errors
    /// As [`Client::bucket`].
    pub fn session(&self) -> Result<Session> {
        let session = self.owned.get()?.session();
        Ok(Session {
            owned: Arc::new(Owned::new(session)),
        })
    }

    /// Resumes a session, see [`crate::Client::session_from`].
    ///
    /// # Errors
    /// As the linked method, and as [`Client::bucket`].
    pub fn session_from(&self, token: &[u8]) -> Result<Session> {
        let session = self.owned.get()?.session_from(token)?;
        Ok(Session {
            owned: Arc::new(Owned::new(session)),
        })
    }

    /// The client's counters, see [`crate::Client::statistics`].
    ///
    /// # Errors
    /// As [`Client::bucket`].
    pub fn statistics(&self) -> Result<Statistics> {
        Ok(self.owned.get()?.statistics())
    }

    /// Closes the client, see [`crate::Client::close`]. It does nothing in a forked process.
    ///
    /// # Errors
    /// None today.
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send + 'static {
        let owned = Arc::clone(&self.owned);
        async move {
            if let Ok(client) = owned.get() {
                client.close().await;
            }
            Ok(())
        }
    }
}

impl Session {
    /// A bucket in which this session reads and writes, see [`crate::Session::bucket`].
    ///
    /// # Errors
    /// As [`Client::bucket`].
    pub fn bucket(&self, name: &str) -> Result<Bucket> {
        Ok(Bucket::new(self.owned.get()?.bucket(name)))
    }

    /// Exports the session as a token, see [`crate::Session::to_bytes`].
    ///
    /// # Errors
    /// As the linked method.
    pub fn to_bytes(&self) -> impl Future<Output = Result<Bytes>> + Send + 'static {
        let owned = Arc::clone(&self.owned);
        async move { owned.get()?.to_bytes().await }
    }
}

/// Reads the files needed to connect, within `limit`. It uses a dedicated thread, because an
/// unresponsive disk must not block the threads that all clients of the process share.
async fn read(
    options: ConnectOptions,
    variables: Vec<(String, String)>,
    limit: Duration,
) -> Result<Prepared> {
    let reader = Reader::new(&READERS)?;
    let (done, reading) = oneshot::channel();
    let thread = std::thread::Builder::new().name("annulet-profile".into());
    let begun = thread.spawn(move || {
        let read = options.read(&variables);
        drop(reader);
        _ = done.send(read);
    });
    begun.map_err(|error| {
        let why = format!("cannot start a thread to read the profile: {error}");
        Error::new(ErrorKind::Unavailable, why)
    })?;
    match tokio::time::timeout(limit, reading).await {
        Ok(Ok(read)) => read,
        Ok(Err(_)) => Err(Error::new(ErrorKind::Internal, "the profile reader failed")),
        Err(_) => {
            let why = format!("the profile's files could not be read within {limit:?}");
            Err(Error::new(ErrorKind::Timeout, why))
        }
    }
}

/// The number of threads reading profiles, including those stuck on an unresponsive disk.
static READERS: AtomicUsize = AtomicUsize::new(0);
/// The size of tokio's blocking pool. A process that keeps retrying must not pile up threads.
const READERS_MAX: usize = 512;

/// Counts a reader thread until it is dropped.
struct Reader(&'static AtomicUsize);

impl Reader {
    fn new(readers: &'static AtomicUsize) -> Result<Self> {
        let reader = Self(readers);
        if readers.fetch_add(1, Ordering::Relaxed) < READERS_MAX {
            return Ok(reader);
        }
        let why = format!(
            "{READERS_MAX} other connection attempts are still reading their profile files: check \
             that the disk is responding"
        );
        Err(Error::new(ErrorKind::Timeout, why))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A value that belongs to the process that created it. A forked child neither uses nor drops it,
/// because the child lacks its threads, and its locks may be held forever.
#[derive(Debug)]
pub(super) struct Owned<T> {
    process: u32,
    /// `None` only during drop.
    value: Option<T>,
}

impl<T> Owned<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            process: process(),
            value: Some(value),
        }
    }

    pub(super) fn get(&self) -> Result<&T> {
        let ours = self.process == process();
        self.value.as_ref().filter(|_| ours).ok_or_else(not_ours)
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if self.process != process() {
            std::mem::forget(self.value.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::runtime::{begin, go, wait};
    use super::*;
    use crate::testing::{listen, write_profile};
    use std::sync::mpsc;
    use tokio::io::AsyncReadExt;
    use tokio::time::timeout;

    /// Well below the connect timeout of five seconds.
    const SOON: Duration = Duration::from_secs(3);

    #[test]
    fn cancelled_connect_closes_its_connection_promptly() {
        let listening = wait(async { Ok(listen().await) }, || true);
        let (server, address) = listening.expect("not interrupted").expect("a listener");
        let directory = tempfile::tempdir().expect("a directory");
        let options = ConnectOptions {
            profile: Some(write_profile(directory.path(), &address)),
            ..ConnectOptions::default()
        };
        let (sender, results) = mpsc::channel();
        let callback = move |connected: Result<Client>| {
            let connected = connected.map(|_| ()).map_err(|error| error.kind());
            sender.send(connected).expect("an open channel");
        };
        let call = begin(Client::connect(options), callback).expect("failed to start");
        go();
        let left = async {
            let accepted = timeout(SOON, server.accept()).await;
            let (mut connection, _) = accepted.expect("no timeout").expect("a connection");
            call.cancel();
            // Read the bytes sent so far, up to the end of the stream.
            let mut said = Vec::new();
            let ended = timeout(SOON, connection.read_to_end(&mut said)).await;
            Ok(ended.is_ok())
        };
        assert_eq!(wait(left, || true), Some(Ok(true)));
        assert_eq!(results.recv_timeout(SOON), Ok(Err(ErrorKind::Closed)));
    }

    #[test]
    #[cfg(unix)]
    fn blocked_profile_read_times_out() {
        let directory = tempfile::tempdir().expect("a directory");
        let pipe = directory.path().join("profile.toml");
        let made = std::process::Command::new("mkfifo").arg(&pipe).status();
        assert!(made.expect("failed to run mkfifo").success());
        let options = ConnectOptions {
            profile: Some(pipe),
            ..ConnectOptions::default()
        };
        // The pipe has no writer, so reading it blocks.
        let read = wait(read(options, Vec::new(), Duration::from_millis(1)), || true);
        let error = read.expect("not interrupted").expect_err("a timeout");
        assert_eq!(error.kind(), ErrorKind::Timeout);
        assert!(error.message().contains("the profile's files"), "{error}");
    }

    #[test]
    fn profile_reader_threads_are_limited() {
        static STUCK: AtomicUsize = AtomicUsize::new(0);
        let stuck: Vec<_> = (0..READERS_MAX).map(|_| Reader::new(&STUCK)).collect();
        assert!(stuck.iter().all(Result::is_ok));
        let error = Reader::new(&STUCK).map(|_| ()).expect_err("one too many");
        assert_eq!(error.kind(), ErrorKind::Timeout);
        drop(stuck);
        assert!(
            Reader::new(&STUCK).is_ok(),
            "the reader slots were not released"
        );
    }

    #[test]
    fn value_from_another_process_is_neither_used_nor_dropped() {
        let value = Arc::new(());
        let ours = Owned::new(Arc::clone(&value));
        assert!(ours.get().is_ok());
        drop(ours);
        assert_eq!(Arc::strong_count(&value), 1);
        let mut theirs = Owned::new(Arc::clone(&value));
        theirs.process += 1;
        let error = theirs
            .get()
            .map(|_| ())
            .expect_err("owned by another process");
        assert_eq!(error.kind(), ErrorKind::Closed);
        drop(theirs);
        assert_eq!(Arc::strong_count(&value), 2);
    }
}
