//! Options and results of reads and writes.

use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::level::Level;
use annulet_protocol::record::Head;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as URL_SAFE_NO_PAD;
use bytes::Bytes;
use std::fmt;
use std::iter;
use std::str::FromStr;
use std::time::Duration;

/// Options of a read. By default, the settings of the bucket and the client apply.
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("default");
/// use annulet::{Level, ReadOptions};
/// use std::time::Duration;
///
/// let options = ReadOptions {
///     level: Some(Level::All),
///     timeout: Some(Duration::from_secs(10)),
///     ..ReadOptions::default()
/// };
/// assert_eq!(profiles.get_with("user:nobody", &options).await?, None);
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// How many replicas must answer; `None`: the client's or the bucket's level.
    pub level: Option<Level>,
    /// How long the call may take, 1 ms to 10 minutes. In a multi-call it covers all keys together.
    /// `None`: the client's timeout, counted for each key from its start.
    pub timeout: Option<Duration>,
    /// In a strong bucket, read from a single replica. This is fast, but may return an old value,
    /// or a write in progress that never takes effect.
    pub stale: bool,
}

/// Options of a write. By default, the settings of the bucket and the client apply.
///
/// ```
#[doc = connected!()]
/// # let sessions = client.bucket("default");
/// use annulet::{Level, Ttl, WriteOptions};
/// use std::time::Duration;
///
/// let options = WriteOptions {
///     level: Some(Level::All),
///     ttl: Ttl::After(Duration::from_mins(30)),
///     ..WriteOptions::default()
/// };
/// sessions.put_with("session:options", "user:1", &options).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// How many replicas must acknowledge it; `None`: the client's or the bucket's level.
    pub level: Option<Level>,
    /// How long the call may take, 1 ms to 10 minutes. In a multi-call it covers all keys together.
    /// `None`: the client's timeout, counted for each key from its start.
    pub timeout: Option<Duration>,
    /// The value's time to live.
    pub ttl: Ttl,
    /// In an update or a conditional put, an existing value keeps its expiry time even if the call
    /// or the bucket has a TTL, which then applies only to a new key. Other puts refuse it.
    pub keep_ttl: bool,
    /// In a `siblings` bucket, the context from an earlier read or write of this key. The write
    /// replaces the values that the context covers; an empty context covers none. Without a
    /// context, a put adds a sibling, and a delete reads the key first.
    pub context: Option<Context>,
}

/// An opaque version vector that records which values of a key were read. Pass it to a write of the
/// same key to replace them. Any client can use it, at any later time. Its text form is URL-safe
/// base64.
///
/// ```
#[doc = connected!()]
/// # let carts = client.bucket("carts");
/// # carts.delete("user:context").await?;
/// use annulet::{Context, WriteOptions};
///
/// let first = carts.put("user:context", "apples").await?;
/// // The text form can be stored, for example in a browser.
/// let text = first.context.unwrap_or_default().to_string();
///
/// let seen = WriteOptions {
///     context: Some(text.parse::<Context>()?),
///     ..WriteOptions::default()
/// };
/// carts.put_with("user:context", "apples and pears", &seen).await?;
/// let cart = carts.get("user:context").await?;
/// assert_eq!(cart.map(|cart| cart.siblings), Some(vec!["apples and pears".into()]));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Context(Bytes);

impl Context {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// Whether the context covers no values.
    ///
    /// ```
    #[doc = connected!()]
    /// # let profiles = client.bucket("default");
    /// assert!(annulet::Context::default().is_empty());
    /// // The context is empty unless the bucket's mode is `siblings`.
    /// profiles.put("user:is_empty", "Ada").await?;
    /// assert!(profiles.get("user:is_empty").await?.is_some_and(|entry| entry.context.is_empty()));
    /// # Ok(()) }
    /// ```
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Serializes the context.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// carts.put("user:to_bytes", "apples").await?;
    /// if let Some(cart) = carts.get("user:to_bytes").await? {
    ///     let kept = cart.context.to_bytes();
    ///     assert_eq!(annulet::Context::from_bytes(kept), cart.context);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Restores a context from [`Context::to_bytes`]. It is only validated when a write uses it.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// use annulet::{Context, WriteOptions};
    ///
    /// carts.put("user:from_bytes", "apples").await?;
    /// if let Some(cart) = carts.get("user:from_bytes").await? {
    ///     let kept = cart.context.to_bytes();
    ///
    ///     let seen = WriteOptions {
    ///         context: Some(Context::from_bytes(kept)),
    ///         ..WriteOptions::default()
    ///     };
    ///     carts.delete_with("user:from_bytes", &seen).await?;
    ///     assert_eq!(carts.get("user:from_bytes").await?, None);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(&self.0))
    }
}

impl FromStr for Context {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|error| {
            let why = format!("invalid context: {error}; pass it exactly as a read returned it");
            Error::new(ErrorKind::InvalidInput, why)
        })?;
        Ok(Self(bytes.into()))
    }
}

/// The time to live of a value.
///
/// ```
#[doc = connected!()]
/// # let sessions = client.bucket("default");
/// use annulet::{Ttl, WriteOptions};
/// use std::time::Duration;
///
/// for (ttl, expires) in [
///     (Ttl::Never, false),
///     (Ttl::After(Duration::from_mins(30)), true),
///     (Ttl::Until(4_102_444_800_000), true), // the year 2100
/// ] {
///     let options = WriteOptions { ttl, ..WriteOptions::default() };
///     sessions.put_with("session:ttl", "user:1", &options).await?;
///     let session = sessions.get("session:ttl").await?;
///     assert_eq!(session.map(|session| session.expires_at_ms.is_some()), Some(expires));
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ttl {
    /// The bucket's default TTL. Without one, an update or a conditional put keeps the key's expiry
    /// time, and any other put makes the key permanent.
    #[default]
    Bucket,
    /// The value never expires.
    Never,
    /// Expires after this duration, which is at least 1 ms.
    After(Duration),
    /// Expires at this time, in milliseconds since the Unix epoch. It may be in the past.
    Until(u64),
}

/// The result of a get: a value and its metadata.
///
/// ```
#[doc = connected!()]
/// # let carts = client.bucket("carts");
/// # carts.delete("user:entry").await?;
/// carts.put("user:entry", "apples").await?;
/// carts.put("user:entry", "pears").await?;
/// if let Some(cart) = carts.get("user:entry").await? {
///     // Neither write had the other's context, so both are kept.
///     assert_eq!(cart.siblings.len(), 2);
///     assert!(!cart.is_merged && !cart.context.is_empty());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The value. If there are unmerged siblings, this is only the one written last, so check
    /// `is_merged`, as [`Entry::text`] does.
    pub value: Bytes,
    /// Whether `value` is complete: the key has one value, or its siblings were merged.
    pub is_merged: bool,
    /// All concurrent values, in the same order for every reader. Without a conflict there is one.
    pub siblings: Vec<Bytes>,
    /// The context to pass to the next write; empty unless the bucket's mode is `siblings`.
    pub context: Context,
    /// An opaque version string. Two reads with the same version return the same value.
    pub version: String,
    /// When it expires, in milliseconds since the Unix epoch; `None`: never. With siblings, this is
    /// the latest of their expiry times.
    pub expires_at_ms: Option<u64>,
    /// The expiry time of each sibling. If empty, all expire with the entry.
    pub(crate) sibling_ends: Vec<Option<u64>>,
}

impl Entry {
    /// Returns each sibling with its own expiry time, in milliseconds since the Unix epoch; `None`:
    /// never. Use it to copy siblings individually, since a merged value has only one expiry time.
    ///
    /// ```
    #[doc = connected!()]
    /// # let carts = client.bucket("carts");
    /// # carts.delete("user:siblings_with_expiry").await?;
    /// use annulet::{Ttl, WriteOptions};
    ///
    /// let brief = WriteOptions {
    ///     ttl: Ttl::Until(4_102_444_800_000), // the year 2100
    ///     ..WriteOptions::default()
    /// };
    /// carts.put_with("user:siblings_with_expiry", "apples", &brief).await?;
    /// carts.put("user:siblings_with_expiry", "pears").await?;
    /// if let Some(cart) = carts.get("user:siblings_with_expiry").await? {
    ///     assert_eq!((cart.siblings.len(), cart.expires_at_ms), (2, None));
    ///     for (value, expires_at_ms) in cart.siblings_with_expiry() {
    ///         assert_eq!(expires_at_ms.is_some(), value == "apples");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn siblings_with_expiry(&self) -> impl Iterator<Item = (&Bytes, Option<u64>)> {
        with_expiry(&self.siblings, &self.sibling_ends, self.expires_at_ms)
    }
}

/// Pairs each sibling with its expiry time, which defaults to that of the entry.
pub(crate) fn with_expiry<'a>(
    siblings: &'a [Bytes],
    ends: &'a [Option<u64>],
    of_entry: Option<u64>,
) -> impl Iterator<Item = (&'a Bytes, Option<u64>)> {
    let ends = ends.iter().copied().chain(iter::repeat(of_entry));
    siblings.iter().zip(ends)
}

/// When a value expires; `None`: never.
pub(crate) fn expires_at_ms(head: &Head) -> Option<u64> {
    head.expiry.map(|e| e.at_ms).filter(|at_ms| *at_ms != 0)
}

/// The result of a successful write.
///
/// ```
#[doc = connected!()]
/// # let profiles = client.bucket("default");
/// let written = profiles.put("user:written", "Ada").await?;
/// let profile = profiles.get("user:written").await?;
/// assert!(profile.is_some_and(|profile| profile.version == written.version));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The version written, an opaque string; empty for a delete in a `siblings` bucket.
    pub version: String,
    /// Whether a newer version already existed, which readers see instead. This happens when two
    /// clients write a key concurrently, or their clocks differ.
    pub superseded: bool,
    /// In a `siblings` bucket, the context to pass to the next write. `None` if the key has other
    /// siblings: read it first.
    pub context: Option<Context>,
    /// In a `siblings` bucket, the number of siblings after the write.
    pub siblings: usize,
}
