//! The manifest: a backup's buckets, their policies, and the checksums of their chunks.

use super::Selection;
use super::chunk::Chunk;
use super::plan;
use super::span::Shard;
use super::store::Store;
use crate::failure::Failure;
use crate::output;
use annulet::admin::{SizeLimit, View};
use annulet::{BucketPolicy, Durability, Level, Merge, Mode};
use annulet_protocol::features::check_grace_ms;
use annulet_protocol::group::BucketGroups;
use annulet_protocol::limits::BUCKETS_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::HashSet;
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;

pub(crate) struct Manifest {
    /// The checksum of the contents, which covers the chunks through their checksums.
    pub(crate) sha256: Sha256,
    pub(crate) contents: Contents,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Contents {
    #[serde(flatten)]
    pub(super) header: Header,
    /// The release that wrote the backup.
    pub(super) annulet_version: String,
    pub(super) finished_at_ms: u64,
    /// Releases before 0.7.0 omit it.
    #[serde(default, skip_serializing_if = "Selection::is_whole")]
    pub(super) selection: Selection,
    pub(super) buckets: Vec<SavedBucket>,
}

/// What is fixed when a backup starts. The manifest, `started.json` and a plan all have it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    /// The ID of the source cluster.
    pub(super) cluster: String,
    /// Key hashes depend on it. Manifests before release 0.6.0 omit it, and have no tags.
    #[serde(default)]
    pub(super) seed: Option<u64>,
    pub(super) started_at_ms: u64,
    /// The public keys to which the chunks are encrypted, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) recipients: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) base: Option<BaseName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<Shard>,
    /// The checksum of the shard's plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plan: Option<Sha256>,
    /// Equal for plans that differ only in their start. Releases before 0.7.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plan_id: Option<Sha256>,
}

/// The full backup on which a differential one depends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct BaseName {
    /// Its name in the directory that holds both.
    pub(super) name: String,
    pub(super) sha256: Sha256,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedBucket {
    pub(crate) policy: Policy,
    /// Releases before 0.6.0 omit this field and the next.
    #[serde(default)]
    pub(super) number: Option<u32>,
    /// The level at which the bucket was read; `None` for a strong bucket.
    #[serde(default)]
    pub(super) level: Option<Level>,
    pub(crate) chunks: Vec<Chunk>,
}

/// A bucket's policy. It is distinct from the wire type, so that the formats can evolve separately.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) mode: Mode,
    pub(crate) merge: Option<Merge>,
    pub(crate) replicas: u8,
    pub(crate) durability: Durability,
    pub(crate) read_level: Level,
    pub(crate) write_level: Level,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) grace_ms: u64,
    /// Release 0.2.0 omits and ignores this field and the next.
    #[serde(default)]
    pub(crate) max_bytes: Option<u64>,
    #[serde(default)]
    pub(crate) evict: bool,
    /// The home regions. Releases before 0.4.0 omit and ignore them.
    #[serde(default)]
    pub(crate) regions: Vec<String>,
    /// The group separator. This field and the next require [`VERSION_GROUPED`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group_by: Option<char>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group_max_bytes: Option<u64>,
}

/// A checksum as 64 lowercase hexadecimal digits, and therefore safe in a file name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Sha256(String);

impl Manifest {
    pub(super) async fn find(store: &Store) -> Result<Option<Self>, Failure> {
        let Some((sha256, contents)) = load::<Contents>(store, MANIFEST).await? else {
            return Ok(None);
        };
        (contents.validate()).map_err(|why| store.corrupt(MANIFEST, &why))?;
        Ok(Some(Self { sha256, contents }))
    }

    /// Writes the manifest, which completes the backup.
    pub(super) async fn write(store: &Store, contents: Contents) -> Result<Self, Failure> {
        let (sha256, bytes) = seal(contents.version(), &contents)?;
        if bytes.len() as u64 > MANIFEST_BYTES_MAX {
            let why = format!("the manifest would exceed {MANIFEST_BYTES_MAX} bytes");
            return Err(Failure::failed(why).advise("split the backup with --shard"));
        }
        store.create(MANIFEST, bytes.into()).await?;
        Ok(Self { sha256, contents })
    }
}

impl Header {
    /// Readers of version 1 ignore unknown fields, and would restore a part as the whole.
    pub(super) fn version(&self) -> u32 {
        let is_plain = self.recipients.is_empty() && self.base.is_none() && self.shard.is_none();
        if is_plain { 1 } else { VERSION_SPLIT }
    }

    pub(super) fn has_cluster_of(&self, other: &Self) -> bool {
        (&self.cluster, self.seed) == (&other.cluster, other.seed)
    }
}

/// The checksum and the contents of a sealed file, or `None` if it does not exist.
pub(super) async fn load<T: DeserializeOwned>(
    store: &Store,
    file: &str,
) -> Result<Option<(Sha256, T)>, Failure> {
    let bytes = store.read(file, MANIFEST_BYTES_MAX).await?;
    bytes
        .as_deref()
        .map(unseal)
        .transpose()
        .map_err(|error| {
            match error {
        Unreadable::Corrupt(why) => store.corrupt(file, &why),
        Unreadable::Version(version) => Failure::usage(format!(
            "the backup in {store} has format version {version}; this release reads up to version \
             {VERSION_MAX}"
        ))
        .advise("use the release that wrote it, or a later one"),
    }
        })
}

impl Contents {
    /// Readers of version 2 would restore a grouped bucket without its separator. The header does
    /// not decide this, because a resumed backup may have other buckets than its first run.
    fn version(&self) -> u32 {
        if (self.buckets.iter()).any(|bucket| bucket.policy.group_by.is_some()) {
            return VERSION_GROUPED;
        }
        self.header.version()
    }

    fn validate(&self) -> Result<(), String> {
        if self.buckets.len() > BUCKETS_MAX {
            return Err(format!("it has more than {BUCKETS_MAX} buckets"));
        }
        let mut names = HashSet::new();
        for SavedBucket { policy, chunks, .. } in &self.buckets {
            policy.validate()?;
            chunks.iter().try_for_each(Chunk::validate)?;
            if !names.insert(&policy.name) {
                return Err(format!("it lists bucket {} twice", policy.name));
            }
        }
        Ok(())
    }
}

impl SavedBucket {
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&Policy, &Chunk)> {
        self.chunks.iter().map(|chunk| (&self.policy, chunk))
    }

    pub(crate) fn keys(&self) -> u64 {
        self.chunks.iter().map(Chunk::saved_keys).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.iter().map(Chunk::saved_bytes).sum()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        let files = self.chunks.iter().flat_map(Chunk::own_files);
        files.map(|file| file.bytes).sum()
    }
}

impl Policy {
    pub(crate) fn of(bucket: &BucketPolicy, view: &View) -> Self {
        // No `..`: a new field must not be left out of backups by accident.
        let BucketPolicy {
            number,
            name,
            mode,
            replicas,
            durability,
            read_level,
            write_level,
            ttl_ms,
            merge,
        } = bucket.clone();
        let limit = view.size_limit(number);
        let groups = view.groups(number);
        Self {
            name,
            mode,
            merge,
            replicas,
            durability,
            read_level,
            write_level,
            ttl_ms,
            grace_ms: view.grace_ms(number),
            max_bytes: limit.map(|limit| limit.max_bytes),
            evict: limit.is_some_and(|limit| limit.evict),
            regions: view.bucket_regions(number).to_vec(),
            group_by: groups.map(|groups| groups.separator),
            group_max_bytes: groups.map(|groups| groups.max_bytes),
        }
    }

    /// The name, safe to print on a terminal.
    pub(crate) fn shown_name(&self) -> String {
        output::readable(self.name.as_bytes())
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        let bucket = BucketPolicy {
            mode: self.mode,
            merge: self.merge,
            replicas: self.replicas,
            durability: self.durability,
            ttl_ms: self.ttl_ms,
            ..BucketPolicy::new(0, &self.name)
        };
        bucket.validate()?;
        if let Some(max_bytes) = self.max_bytes {
            SizeLimit::new(max_bytes, self.evict).check(&bucket)?;
        } else if self.evict {
            let name = self.shown_name();
            return Err(format!("bucket {name} evicts but has no size limit"));
        }
        if let Some((separator, max_bytes)) = self.group_by.zip(self.group_max_bytes) {
            let groups = BucketGroups {
                number: bucket.number,
                separator,
                max_bytes,
            };
            groups.check()?;
        } else if self.group_by.is_some() || self.group_max_bytes.is_some() {
            let name = self.shown_name();
            return Err(format!("bucket {name} lacks its group separator or limit"));
        }
        check_grace_ms(self.grace_ms)
    }
}

impl Sha256 {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
        Self(hexadecimal(digest.as_ref()))
    }
}

impl TryFrom<String> for Sha256 {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() == 64 && text.bytes().all(is_digit) {
            return Ok(Self(text));
        }
        Err("a checksum is not 64 hexadecimal digits")
    }
}

impl fmt::Display for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a directory holds a backup, complete or not.
pub(crate) fn is_backup(directory: &Path) -> bool {
    let files = [MANIFEST, STARTED, &plan::file(1)].map(|file| directory.join(file));
    files.iter().filter(|file| file.is_file()).any(|file| {
        let mut start = [0; 64];
        let read = File::open(file).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && is_sealed(&start)
    })
}

/// Whether a file that starts like this is ours, intact or not. The format is the first field.
pub(super) fn is_sealed(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(&bytes[..bytes.len().min(64)]).contains(FORMAT)
}

#[derive(Debug, PartialEq)]
pub(super) enum Unreadable {
    Corrupt(String),
    Version(u32),
}

/// Wraps a value in a JSON object with the format version and a checksum.
pub(super) fn seal(version: u32, value: &impl Serialize) -> Result<(Sha256, Vec<u8>), Failure> {
    let contents = serde_json::to_string_pretty(value)
        .map_err(|error| Failure::failed(format!("cannot encode the manifest: {error}")))?;
    let sha256 = Sha256::of(contents.as_bytes());
    let head = format!(r#""format": "{FORMAT}", "version": {version}, "sha256": "{sha256}""#);
    let sealed = format!(r#"{{{head}, "contents": {contents}}}"#);
    Ok((sha256, sealed.into_bytes()))
}

pub(super) fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Result<(Sha256, T), Unreadable> {
    #[derive(Deserialize)]
    struct Head {
        format: String,
        version: u32,
    }
    #[derive(Deserialize)]
    struct Body<'a> {
        sha256: Sha256,
        #[serde(borrow)]
        contents: &'a RawValue,
    }
    let corrupt = |error: serde_json::Error| Unreadable::Corrupt(error.to_string());
    let Head { format, version } = serde_json::from_slice(bytes).map_err(corrupt)?;
    if format != FORMAT {
        return Err(Unreadable::Corrupt(format!("its format is not {FORMAT}")));
    }
    if !(1..=VERSION_MAX).contains(&version) {
        return Err(Unreadable::Version(version));
    }
    let Body { sha256, contents } = serde_json::from_slice(bytes).map_err(corrupt)?;
    if Sha256::of(contents.get().as_bytes()) != sha256 {
        return Err(Unreadable::Corrupt(CHECKSUM_MISMATCH.into()));
    }
    let value = serde_json::from_str(contents.get()).map_err(corrupt)?;
    Ok((sha256, value))
}

pub(super) const MANIFEST: &str = "manifest.json";
/// Exists from the start of a backup until it is complete.
pub(super) const STARTED: &str = "started.json";
pub(super) const CHECKSUM_MISMATCH: &str = "its checksum does not match";
const FORMAT: &str = "annulet-backup";
/// Adds shards, differential backups and encryption.
pub(super) const VERSION_SPLIT: u32 = 2;
/// Adds buckets with key groups.
pub(super) const VERSION_GROUPED: u32 = 3;
const VERSION_MAX: u32 = VERSION_GROUPED;
/// Enough for about two million chunks.
pub(super) const MANIFEST_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn every_truncation_and_every_flipped_bit_outside_the_version_is_refused() {
        let (_, sealed) = seal(VERSION_MAX, &json!({ "buckets": ["a", 1] })).unwrap();
        assert!(unseal::<Value>(&sealed).is_ok());
        for at in 0..sealed.len() {
            assert!(unseal::<Value>(&sealed[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut altered = sealed.clone();
                altered[at] ^= 1 << bit;
                // The checksum does not cover the version, and all known ones are read alike.
                let is_version = sealed[..at].ends_with(br#""version": "#);
                if let Ok(read) = unseal::<Value>(&altered) {
                    assert!(is_version, "byte {at}, bit {bit}");
                    assert_eq!(Ok(read), unseal(&sealed));
                }
            }
        }
    }

    #[test]
    fn a_later_version_is_not_called_corrupt() {
        let later = br#"{"format": "annulet-backup", "version": 4}"#;
        assert_eq!(unseal::<Value>(later), Err(Unreadable::Version(4)));
    }

    #[test]
    fn a_manifest_with_a_valid_checksum_is_still_validated() {
        let check = |pointer: &str, value: Value| {
            let policy = json!({
                "name": "b", "mode": "lww", "merge": null, "replicas": 3, "durability": "group",
                "read_level": "one", "write_level": "one", "grace_ms": 10_000,
                "max_bytes": 1024, "evict": true, "group_by": "/", "group_max_bytes": 1024,
            });
            let chunk = json!({
                "sha256": Sha256::of(b""), "stored_bytes": 1, "raw_bytes": 1, "keys": 1, "bytes": 1,
            });
            let mut contents = json!({
                "cluster": "", "annulet_version": "", "started_at_ms": 1, "finished_at_ms": 2,
                "buckets": [{ "policy": policy, "chunks": [chunk] }],
            });
            *contents.pointer_mut(pointer).unwrap() = value;
            let read = unseal::<Contents>(&seal(1, &contents).unwrap().1);
            read.is_ok_and(|(_, contents)| contents.validate().is_ok())
        };
        assert!(check("/buckets/0/policy/name", json!("../any name")));
        for (field, value) in [
            ("chunks/0/sha256", json!(format!("../{}", "0".repeat(61)))),
            ("chunks/0/raw_bytes", json!(1_u64 << 40)),
            ("chunks/0/stored_bytes", json!(1_u64 << 40)),
            ("chunks/0/keys", json!(u64::MAX)),
            ("chunks/0/bytes", json!(u64::MAX)),
            ("policy/name", json!("")),
            ("policy/replicas", json!(0)),
            ("policy/merge", json!("union")),
            ("policy/grace_ms", json!(1)),
            ("policy/max_bytes", json!(0)),
            ("policy/max_bytes", Value::Null),
            ("policy/mode", json!("strong")),
            ("policy/group_by", json!("é")),
            ("policy/group_by", json!("::")),
            ("policy/group_by", Value::Null),
            ("policy/group_max_bytes", json!(0)),
            ("policy/group_max_bytes", Value::Null),
        ] {
            assert!(!check(&format!("/buckets/0/{field}"), value), "{field}");
        }
    }
}
