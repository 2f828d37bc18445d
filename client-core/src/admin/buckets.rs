//! Creating, changing, deleting and listing buckets. Any node accepts a change, and the metadata
//! voters commit it.

mod spec;

use crate::admin::changes::CHANGE;
use crate::admin::changes::make;
use crate::client::Client;
use crate::net::host::Host;
use crate::options::Ttl;
use crate::system;
use annulet_coordinator::{Error, ErrorKind, Outcome, Reason, Result};
use annulet_protocol::bucket::{Bucket as BucketPolicy, Durability, Mode};
use annulet_protocol::bucket_settings::ConfigureBucket;
use annulet_protocol::features::GROUPS;
use annulet_protocol::level::Level;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::metadata::{BucketRequest, DeleteBucket};
use annulet_protocol::route::Buckets;
use annulet_protocol::siblings::merges::Merge;
use std::sync::Arc;
use std::time::Duration;

/// How often, and at what interval, a change checks for a feature level that all nodes support.
const RISE_POLLS_MAX: u32 = 40;
const RISE_POLL: Duration = Duration::from_millis(250);

pub use spec::BucketSpec;

/// The policy of a new bucket. Of these, only the consistency levels and the TTL can change later.
/// [`BucketSpec`] has more settings, such as a size limit.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
/// # let name = format!("example-options-{}", std::process::id());
/// use annulet::{BucketOptions, Merge, Mode, Set};
/// use std::time::Duration;
///
/// let options = BucketOptions {
///     ttl: Some(Duration::from_hours(720)),
///     merge: Some(Merge::Union),
///     ..BucketOptions::new(Mode::Siblings)
/// };
/// client.create_bucket(&name, &options).await?;
///
/// // Both writes are kept, and readers see their union.
/// let carts = client.bucket(&name);
/// for thing in ["apples", "pears"] {
///     let cart = Set([thing.into()].into());
///     carts.put("user:1", cart.encode()?).await?;
/// }
/// if let Some(cart) = carts.get("user:1").await? {
///     assert_eq!(Set::decode(&cart.value)?.0.len(), 2);
/// }
/// # client.delete_bucket(&name).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketOptions {
    /// How the bucket handles concurrent writes.
    pub mode: Mode,
    /// The replication factor per region: 1 to 7, and at most the cluster's maximum replication
    /// factor. `None` means 3, or that maximum if it is lower.
    pub replicas: Option<u8>,
    /// Whether a write is acknowledged before or after its fsync. Strong buckets require `group`.
    pub durability: Durability,
    /// The default consistency level of reads. Strong buckets require `quorum`.
    pub read_level: Level,
    /// The default consistency level of writes. Strong buckets require `quorum`.
    pub write_level: Level,
    /// The default TTL of values. `None` means that they never expire.
    pub ttl: Option<Duration>,
    /// The function with which reads merge siblings automatically. Only for mode `siblings`.
    pub merge: Option<Merge>,
}

impl BucketOptions {
    /// Returns the default options for this mode: 3 replicas, durability `group`, quorum reads and
    /// writes, and no TTL.
    ///
    /// ```
    /// use annulet::{BucketOptions, Durability, Level, Mode};
    ///
    /// let options = BucketOptions::new(Mode::Lww);
    /// assert_eq!(options.durability, Durability::Group);
    /// assert_eq!((options.read_level, options.write_level), (Level::Quorum, Level::Quorum));
    /// assert_eq!((options.replicas, options.ttl), (None, None));
    /// ```
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            replicas: None,
            durability: Durability::Group,
            read_level: Level::Quorum,
            write_level: Level::Quorum,
            ttl: None,
            merge: None,
        }
    }
}

/// Changes to a bucket's policy. The default value changes nothing.
///
/// ```
/// use annulet::{BucketChanges, Level, Ttl};
/// use std::time::Duration;
///
/// let changes = BucketChanges {
///     ttl: Ttl::After(Duration::from_hours(1)),
///     read_level: Some(Level::One),
///     ..BucketChanges::default()
/// };
/// assert_eq!(changes.write_level, None); // Unchanged.
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketChanges {
    /// The new default TTL: [`Ttl::After`] or [`Ttl::Never`]. Existing values keep their expiry.
    pub ttl: Ttl,
    /// The new default consistency level of reads. Not available for strong buckets.
    pub read_level: Option<Level>,
    /// The new default consistency level of writes. Not available for strong buckets.
    pub write_level: Option<Level>,
    /// The new grace period, as in [`Client::create_bucket_with_grace`].
    pub grace: Option<Duration>,
    /// The new [size limit](BucketSpec::max_bytes). `Some(None)` removes it and turns eviction off.
    pub max_bytes: Option<Option<u64>>,
    /// Whether the bucket [evicts](BucketSpec::evict) at its limit. Turning eviction on shortens
    /// a longer grace period to five minutes, unless `grace` is set too.
    pub evict: Option<bool>,
}

impl Client {
    /// Creates a bucket and returns its policy. Every client can use the bucket immediately. A name
    /// has 1 to 64 characters, and a cluster holds up to 10,000 buckets.
    ///
    /// Prefer [`Client::create_bucket_with`], which takes every setting.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-create-{}", std::process::id());
    /// use annulet::{BucketOptions, ErrorKind, Mode};
    ///
    /// let options = BucketOptions::new(Mode::Lww);
    /// let made = client.create_bucket(&name, &options).await?;
    /// assert_eq!(made.mode, Mode::Lww);
    /// client.bucket(&name).put("user:1", "Ada").await?;
    ///
    /// let again = client.create_bucket(&name, &options).await;
    /// assert_eq!(again.map_err(|error| error.kind()), Err(ErrorKind::Conflict));
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - `Conflict` if a bucket with this name exists.
    /// - `InvalidInput` if the policy is invalid.
    /// - `Unauthorized` if the client lacks the `admin` role.
    /// - `Unavailable` if too few nodes are reachable to commit the change.
    /// - `Timeout` if no node commits it within 12 s. [`Error::outcome`] then tells whether the
    ///   bucket may still be created.
    pub async fn create_bucket(
        &self,
        name: impl Into<String>,
        options: &BucketOptions,
    ) -> Result<BucketPolicy> {
        self.create_bucket_with(name, &options.into()).await
    }

    /// Like [`Client::create_bucket`], with a grace period of 10 seconds to 365 days: the minimum
    /// time for which tombstones and expired records are kept before their space is reclaimed.
    ///
    /// Prefer [`Client::create_bucket_with`], which takes it as [`BucketSpec::grace`].
    ///
    /// By default the grace period is 7 days or, if the bucket's TTL is shorter, that TTL
    /// but at least 1 hour. [`View::grace_ms`](crate::admin::View::grace_ms) returns it.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-grace-{}", std::process::id());
    /// use annulet::{BucketOptions, Mode};
    /// use std::time::Duration;
    ///
    /// let (options, grace) = (BucketOptions::new(Mode::Lww), Duration::from_mins(10));
    /// let bucket = client.create_bucket_with_grace(&name, &options, grace).await?;
    /// assert_eq!(client.view().grace_ms(bucket.number), 600_000);
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::create_bucket`]. Also `InvalidInput` if the grace period is out of
    /// range.
    pub async fn create_bucket_with_grace(
        &self,
        name: impl Into<String>,
        options: &BucketOptions,
        grace: Duration,
    ) -> Result<BucketPolicy> {
        let spec = BucketSpec {
            grace: Some(grace),
            ..options.into()
        };
        self.create_bucket_with(name, &spec).await
    }

    /// Creates a bucket with any of the settings in [`BucketSpec`], and returns its policy.
    ///
    /// Every client can use the bucket immediately. The limits are in [`Client::create_bucket`].
    /// [`View::size_limit`](crate::admin::View::size_limit) returns its size limit.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-cache-{}", std::process::id());
    /// use annulet::admin::BucketSpec;
    ///
    /// let pages = client.create_bucket_with(&name, &BucketSpec::cache(10 << 30)).await?;
    /// assert!(client.view().size_limit(pages.number).is_some_and(|limit| limit.evict));
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::create_bucket_with_grace`].
    pub async fn create_bucket_with(
        &self,
        name: impl Into<String>,
        spec: &BucketSpec,
    ) -> Result<BucketPolicy> {
        let name = name.into();
        let ready = self.shared().ready().await;
        ready.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let longest = self.view().table.list_length;
        let default_replicas = match longest {
            0 => DEFAULT_REPLICAS,
            longest => DEFAULT_REPLICAS.min(longest),
        };
        let create = BucketCommand::Create(ConfigureBucket {
            settings: spec.for_new(&name, default_replicas)?,
            name: name.clone(),
            number: None,
        });
        // This needs no role, so an application can start with the same call in production.
        if let Some(found) = self.existing_if_absent(&name, spec).await {
            return found;
        }
        self.check_groups(spec).await?;
        let made = self.change(create).await;
        let is_conflict = |error: &Error| error.kind() == ErrorKind::Conflict;
        if made.as_ref().err().is_none_or(is_conflict) {
            self.shared().forget_missing(&name).await;
        }
        if made.as_ref().is_err_and(is_conflict) {
            return self.existing_if_absent(&name, spec).await.unwrap_or(made);
        }
        made
    }

    /// The result of a creation with `if_absent`, if the bucket exists.
    async fn existing_if_absent(
        &self,
        name: &str,
        spec: &BucketSpec,
    ) -> Option<Result<BucketPolicy>> {
        if !spec.if_absent {
            return None;
        }
        let existing = self.existing(name).await.ok()?;
        let difference = match self.view().groups(existing.number).map(|one| one.separator) {
            _ if existing.mode != spec.mode.unwrap_or(Mode::Lww) => {
                format!("its mode is {}", existing.mode)
            }
            separator if separator == spec.group_by => return Some(Ok(existing)),
            Some(other) => format!("it groups its keys by {other:?}"),
            None => "it has no group separator".into(),
        };
        let why = format!("bucket `{name}` already exists: {difference}, which cannot change");
        let error = Error::new(ErrorKind::Conflict, why);
        Some(Err(error.with_outcome(Outcome::NotApplied)))
    }

    /// Refuses group settings while a node may be too old, because it would ignore them.
    async fn check_groups(&self, spec: &BucketSpec) -> Result<()> {
        let has_groups = spec.group_by.is_some() || spec.group_max_bytes.is_some();
        if !has_groups || self.view().feature_level() >= GROUPS {
            return Ok(());
        }
        let mut status = self.feature_status().await;
        for _ in 0..RISE_POLLS_MAX {
            if status.level >= GROUPS || status.target < GROUPS || !status.holdouts.is_empty() {
                break;
            }
            tokio::time::sleep(RISE_POLL).await;
            status = self.feature_status().await;
        }
        if status.level >= GROUPS {
            return Ok(());
        }
        let holdouts: Vec<_> = status.holdouts.iter().map(ToString::to_string).collect();
        let remedy = match &holdouts[..] {
            [] if status.target < GROUPS => {
                "upgrade the nodes, and remove `feature_level_max` from a cluster file".into()
            }
            [] => "it has not risen yet: check `annulet cluster status`, and try again".into(),
            _ => format!("upgrade or start these nodes: {}", holdouts.join(", ")),
        };
        let why = format!(
            "key groups require feature level {GROUPS}, but the cluster is at level {}; {remedy}",
            status.level
        );
        Err(Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied))
    }

    /// [`Client::set_bucket_with`] for the settings in [`BucketChanges`].
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-set-{}", std::process::id());
    /// use annulet::{BucketChanges, BucketOptions, Mode, Ttl};
    /// use std::time::Duration;
    ///
    /// client.create_bucket(&name, &BucketOptions::new(Mode::Lww)).await?;
    /// let changes = BucketChanges {
    ///     ttl: Ttl::After(Duration::from_hours(1)),
    ///     ..BucketChanges::default()
    /// };
    /// let now = client.set_bucket(&name, &changes).await?;
    /// assert_eq!(now.ttl_ms, Some(3_600_000));
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_bucket_with`].
    pub async fn set_bucket(&self, name: &str, changes: &BucketChanges) -> Result<BucketPolicy> {
        self.set_bucket_with(name, &changes.try_into()?).await
    }

    /// Changes the settings that `spec` gives, and returns the new policy. They take effect
    /// together or not at all.
    ///
    /// Mode, replication factor, durability and merge are fixed. Existing values keep their expiry,
    /// and [home regions](Client::set_bucket_regions) cannot move data. Turning eviction on
    /// shortens a longer grace period to five minutes, unless `grace` is set too.
    ///
    /// While the cluster has nodes older than 0.5, a change of `regions` is a separate request.
    /// The whole change is validated first, but an outage can then leave only the regions changed.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-set-with-{}", std::process::id());
    /// use annulet::{Level, admin::BucketSpec};
    ///
    /// client.create_bucket_with(&name, &BucketSpec::cache(1 << 30)).await?;
    /// let changes = BucketSpec {
    ///     read_level: Some(Level::One),
    ///     no_size_limit: true,
    ///     ..BucketSpec::default()
    /// };
    /// client.set_bucket_with(&name, &changes).await?;
    /// assert_eq!(client.bucket_spec(&name).await?.max_bytes, None);
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::create_bucket_with`]. Also `InvalidInput` if the bucket does not
    /// exist or a fixed setting differs, and `Conflict` if it was deleted or recreated
    /// concurrently.
    pub async fn set_bucket_with(&self, name: &str, spec: &BucketSpec) -> Result<BucketPolicy> {
        let bucket = self.existing(name).await?;
        let set = BucketCommand::Set(ConfigureBucket {
            name: name.into(),
            number: Some(bucket.number),
            settings: spec.for_existing(&bucket)?,
        });
        self.check_groups(spec).await?;
        self.change(set).await
    }

    /// Reads all settings of a bucket. They can create another bucket like it.
    ///
    /// ```
    #[doc = connected!()]
    /// let settings = client.bucket_spec("default").await?;
    /// assert_eq!(settings.mode, Some(annulet::Mode::Lww));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::find_bucket`]. Also `InvalidInput` if the bucket does not exist.
    pub async fn bucket_spec(&self, name: &str) -> Result<BucketSpec> {
        let found = self.existing(name).await?;
        let view = self.view();
        Ok(BucketSpec::of(
            view.bucket(found.number).unwrap_or(&found),
            &view,
        ))
    }

    /// Permanently deletes a bucket and all of its data. A bucket created later with the same name
    /// is a different bucket and starts empty.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-delete-{}", std::process::id());
    /// use annulet::{BucketOptions, ErrorKind, Mode};
    ///
    /// client.create_bucket(&name, &BucketOptions::new(Mode::Lww)).await?;
    /// client.delete_bucket(&name).await?;
    /// let gone = client.bucket(&name).get("user:1").await;
    /// assert_eq!(gone.map_err(|error| error.kind()), Err(ErrorKind::InvalidInput));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_bucket`].
    pub async fn delete_bucket(&self, name: &str) -> Result<()> {
        let number = Some(self.existing(name).await?.number);
        let delete = DeleteBucket {
            name: name.into(),
            number,
        };
        self.change(BucketCommand::Delete(delete)).await?;
        Ok(())
    }

    /// Lists the cluster's buckets in creation order. Refreshes the view first, and uses the cached
    /// view if no node returns a newer one.
    ///
    /// ```
    #[doc = connected!()]
    /// let buckets = client.buckets().await?;
    /// for bucket in &buckets {
    ///     println!("{}: {}, {} replicas", bucket.name, bucket.mode, bucket.replicas);
    /// }
    /// assert!(buckets.iter().any(|bucket| bucket.name == "default"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Closed` if the client was closed.
    pub async fn buckets(&self) -> Result<Vec<BucketPolicy>> {
        let shared = self.shared();
        shared.check_open()?;
        self.check_cluster()?;
        shared.ready().await?;
        let newer = self.view().ordinal() + 1;
        self.catch_up(newer).await;
        Ok(self.view().buckets.clone())
    }

    /// Returns the policy of the named bucket from the cached view, or `None` if the cluster has no
    /// such bucket.
    ///
    /// A bucket that is missing from the cached view may be new, so the client asks the nodes. A
    /// program that keeps asking for a missing bucket makes it ask about four times a second.
    ///
    /// ```
    #[doc = connected!()]
    /// let found = client.find_bucket("default").await?;
    /// assert_eq!(found.map(|bucket| bucket.name), Some("default".into()));
    /// assert_eq!(client.find_bucket("defualt").await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the name is not a valid bucket name, `Unavailable` if too few nodes
    /// respond to tell whether the bucket exists, and `Closed` if the client was closed.
    pub async fn find_bucket(&self, name: &str) -> Result<Option<BucketPolicy>> {
        let shared = self.shared();
        shared.ready().await?;
        let known = || {
            let view = Arc::clone(shared.core().view());
            view.bucket_named(name).cloned()
        };
        if let Some(bucket) = known() {
            return Ok(Some(bucket));
        }
        let view = self.view();
        let called_us = shared.clock.mono_us();
        if !shared.look_for_bucket(name).await? {
            // The answer may have come from the negative cache.
            let limit = shared.config.timeout;
            shared.has_newer_view(&view, called_us, limit).await;
        }
        Ok(known())
    }

    /// The current bucket of this name. A command states its number, so that it cannot affect a
    /// bucket that is recreated concurrently.
    pub(super) async fn existing(&self, name: &str) -> Result<BucketPolicy> {
        // The bucket of the cached view may have been replaced by another of its name.
        let shared = self.shared();
        let called_us = shared.clock.mono_us();
        let limit = shared.config.timeout;
        shared.has_newer_view(&self.view(), called_us, limit).await;
        let found = self.find_bucket(name).await;
        let found = found.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        found.ok_or_else(|| {
            invalid(format!("the cluster has no bucket `{name}`")).with_reason(Reason::NoBucket)
        })
    }

    /// Commits a bucket change through any node, and refreshes the view to include it.
    pub(super) async fn change(&self, command: BucketCommand) -> Result<BucketPolicy> {
        let shared = self.shared();
        shared.ready().await?;
        let request = BucketRequest {
            cluster: self.view().cluster,
            change: system::change()?,
            command,
        };
        let reply = make::<Buckets>(shared, &request, CHANGE).await?;
        self.catch_up(reply.epoch).await;
        Ok(reply.bucket)
    }
}

/// The default replication factor.
const DEFAULT_REPLICAS: u8 = 3;

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidInput, why)
}
