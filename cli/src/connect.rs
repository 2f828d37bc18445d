//! Connects to a cluster and opens a bucket, as the flags and the profile specify.

use crate::args::{Common, InSession, Target};
use crate::failure::Failure;
use crate::files::{self, Access};
use annulet::admin::View;
use annulet::{Bucket, Client, ConnectOptions, Level, ReadOptions, Ttl, WriteOptions};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A connected client, and the flags that apply to its operations.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) bucket: Bucket,
    pub(crate) bucket_name: String,
    /// Whether the profile names a region.
    pub(crate) has_region: bool,
    target: Target,
    profile_level: Option<Level>,
    /// The read-your-writes session of `--session`, and its file.
    causal: Option<(annulet::Session, PathBuf)>,
}

/// Connects with the profile from the flags, or the default one.
pub(crate) async fn client(common: &Common) -> Result<Client, Failure> {
    // A status command may connect to hundreds of nodes at once.
    annulet_server::raise_open_files();
    Ok(options(common).resolve()?.connect_eagerly().await?)
}

/// The settings of `--profile`, which the client completes from the environment.
pub(crate) fn options(common: &Common) -> ConnectOptions {
    ConnectOptions {
        profile: common.profile.clone(),
        ..ConnectOptions::default()
    }
}

/// Connects and selects the target bucket.
pub(crate) async fn session(common: &Common, target: &Target) -> Result<Session, Failure> {
    let options = options(common).resolve()?;
    let profile_level = options.level;
    let has_region = options.region.as_ref().is_some_and(|name| !name.is_empty());
    let client = options.connect_eagerly().await?;
    let named = target.bucket.as_deref();
    let bucket_name = named.unwrap_or(client.default_bucket()).to_owned();
    Ok(Session {
        bucket: client.bucket(&bucket_name),
        client,
        bucket_name,
        has_region,
        target: target.clone(),
        profile_level,
        causal: None,
    })
}

/// Like [`session`], but also resumes the session in the `--session` file, if one is given.
pub(crate) async fn session_in(common: &Common, flags: &InSession) -> Result<Session, Failure> {
    // Read before connecting, so that a wrong path fails at once.
    let token = match &flags.session {
        Some(path) => match std::fs::read(path) {
            Ok(token) => Some((path.clone(), Some(token))),
            Err(error) if error.kind() == ErrorKind::NotFound => Some((path.clone(), None)),
            Err(error) => return Err(Failure::unreadable(path, &error)),
        },
        None => None,
    };
    let mut session = session(common, &flags.target).await?;
    if let Some((path, token)) = token {
        let causal = match token {
            Some(token) => session.client.session_from(&token).map_err(|error| {
                let why = error.message();
                Failure::usage(format!(
                    "cannot resume the session in {}: {why}",
                    path.display()
                ))
                .advise("to start a new session, name a file that does not exist yet")
            })?,
            None => session.client.session(),
        };
        session.bucket = causal.bucket(&session.bucket_name);
        session.causal = Some((causal, path));
    }
    Ok(session)
}

impl Session {
    /// Saves the session, if any, and closes the client. Report the operation's result or error
    /// before this error, because the outcome of a write matters more.
    pub(crate) async fn close(&self) -> Result<(), Failure> {
        let saved = match &self.causal {
            Some((causal, path)) => match causal.to_bytes().await {
                Ok(token) => save_session(path, &token),
                Err(error) => Err(error.into()),
            },
            None => Ok(()),
        };
        self.client.close().await;
        saved
    }

    /// Fails if the bucket does not exist.
    pub(crate) async fn check_bucket(&self) -> Result<(), Failure> {
        match self.client.find_bucket(&self.bucket_name).await? {
            Some(_) => Ok(()),
            None => Err(
                Failure::usage(format!("bucket {} does not exist", self.bucket_name))
                    .advise("run `annulet bucket list` to see the existing buckets"),
            ),
        }
    }

    pub(crate) fn reading(&self) -> ReadOptions {
        ReadOptions {
            level: self.target.level,
            timeout: self.target.timeout,
            ..ReadOptions::default()
        }
    }

    pub(crate) fn writing(&self, ttl: Option<Ttl>) -> WriteOptions {
        WriteOptions {
            level: self.target.level,
            timeout: self.target.timeout,
            ttl: ttl.unwrap_or_default(),
            keep_ttl: false,
            context: None,
        }
    }

    /// The effective consistency level, for reports.
    pub(crate) fn level_in_effect(&self, writes: bool) -> Option<Level> {
        let view: Arc<View> = self.client.view();
        let bucket = view.bucket_named(&self.bucket_name)?;
        let of_bucket = if writes {
            bucket.write_level
        } else {
            bucket.read_level
        };
        Some(
            self.target
                .level
                .or(self.profile_level)
                .unwrap_or(of_bucket),
        )
    }
}

/// Saves a session token for the next command.
fn save_session(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    files::replace(path, bytes, Access::Public).map_err(|error| {
        let why = format!("cannot save the session to {}: {error}", path.display());
        Failure::usage(why)
    })
}
