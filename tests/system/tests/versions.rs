//! Nodes and clients of the previous, current and next version interoperate. Messages of other
//! versions are derived from each decoder's seeds by adding fields, removing fields, and
//! substituting unknown kinds and names.
//!
//! Two files in `versions/` list the required fields and the accepted names of each message.
//! `WRITE_VERSIONS=1` regenerates them. A failing test explains whether they may change.

#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

use annulet_protocol::codec::{self, DecodeError, encode};
use annulet_protocol::hints::HintsReport;
use annulet_protocol::hints::quarantine::{QuarantineReply, QuarantineRequest};
use annulet_protocol::members::MemberReply;
use annulet_protocol::members::MemberRequest;
use annulet_protocol::message::Heartbeat;
use annulet_protocol::metadata::BucketReply;
use annulet_protocol::metadata::BucketRequest;
use annulet_protocol::metadata::Deltas;
use annulet_protocol::metadata::EpochRecord;
use annulet_protocol::metadata::MetadataReply;
use annulet_protocol::metadata::MetadataRequest;
use annulet_protocol::metadata::recovery::RecoverReply;
use annulet_protocol::metadata::recovery::RecoverRequest;
use annulet_protocol::repair::status::{FullRepair, RepairReport, RepairRequest};
use annulet_protocol::route::Message as _;
use annulet_protocol::session::Token;
use annulet_protocol::siblings::Siblings;
use annulet_protocol::status::CompactReply;
use annulet_protocol::status::StatusReport;
use annulet_protocol::status::StopReply;
use annulet_protocol::survey::{ClusterSummary, SurveyReply, SurveyRequest};
use annulet_protocol::top::TopKeys;
use annulet_protocol::watch::{ChangePoll, Notices};
use annulet_simulator::versions::{NEWS, Tree, Variant, is_kind, later};
use annulet_tests::decoders::{DECODERS, Shape, seeds};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Decodes a message and encodes the result.
type Rewrite = fn(&[u8]) -> Result<Vec<u8>, DecodeError>;

const MESSAGES: &[(&str, Rewrite)] = &[
    ("request", |bytes| {
        again(codec::decode_request(bytes, 4_096))
    }),
    ("reply", |bytes| again(codec::decode_reply(bytes))),
    ("failure", |bytes| again(codec::decode_failure(bytes))),
    ("hello", |bytes| again(Heartbeat::decode(bytes))),
    ("view", |bytes| again(codec::decode_view(bytes))),
    ("chain_request", |bytes| {
        again(MetadataRequest::decode(bytes))
    }),
    ("chain_reply", |bytes| again(MetadataReply::decode(bytes))),
    ("deltas", |bytes| again(Deltas::decode(bytes))),
    ("bucket_request", |bytes| {
        again(BucketRequest::decode(bytes))
    }),
    ("bucket_reply", |bytes| again(BucketReply::decode(bytes))),
    ("member_request", |bytes| {
        again(MemberRequest::decode(bytes))
    }),
    ("member_reply", |bytes| again(MemberReply::decode(bytes))),
    ("recover_request", |bytes| {
        again(RecoverRequest::decode(bytes))
    }),
    ("recover_reply", |bytes| again(RecoverReply::decode(bytes))),
    ("hints_report", |bytes| again(HintsReport::decode(bytes))),
    ("quarantine_request", |bytes| {
        again(QuarantineRequest::decode(bytes))
    }),
    ("top_keys", |bytes| again(TopKeys::decode(bytes))),
    ("change_poll", |bytes| again(ChangePoll::decode(bytes))),
    ("notices", |bytes| again(Notices::decode(bytes))),
    ("quarantine_reply", |bytes| {
        again(QuarantineReply::decode(bytes))
    }),
    ("status_report", |bytes| again(StatusReport::decode(bytes))),
    ("stop_reply", |bytes| again(StopReply::decode(bytes))),
    ("compact_reply", |bytes| again(CompactReply::decode(bytes))),
    ("repair_report", |bytes| again(RepairReport::decode(bytes))),
    ("repair_request", |bytes| {
        again(RepairRequest::decode(bytes))
    }),
    ("full_repair", |bytes| again(FullRepair::decode(bytes))),
    ("survey_request", |bytes| {
        again(SurveyRequest::decode(bytes))
    }),
    ("survey_reply", |bytes| again(SurveyReply::decode(bytes))),
    ("summary", |bytes| again(ClusterSummary::decode(bytes))),
    ("siblings", |bytes| Ok(Siblings::decode(bytes)?.encode())),
    ("session", |bytes| {
        let token = Token::decode(&[SESSION, bytes].concat())?;
        Ok(token.encode().slice(SESSION.len()..).into())
    }),
];

/// The prefix before the map of a session token.
const SESSION: &[u8] = &[1];

/// Records that a reader must understand completely. A record of a later version is rejected. One
/// of the previous version, which lacks the new fields, is accepted.
const RECORDS: &[(&str, Rewrite)] = &[("epoch_record", |bytes| {
    Ok(EpochRecord::decode(bytes)?.encode().into())
})];

/// Lists, which have no fields, and formats that start with a format number.
const WITHOUT_FIELDS: &[&str] = &["set", "counter", "stored_siblings", "kept_record"];

fn again<M: Serialize>(read: Result<M, DecodeError>) -> Result<Vec<u8>, DecodeError> {
    read.map(|message| encode(&message))
}

/// A message that this version writes.
struct Seed {
    decoder: &'static str,
    name: &'static str,
    rewrite: Rewrite,
    tree: Tree,
}

/// Returns the seeds of [`MESSAGES`].
fn seeds() -> Vec<Seed> {
    seeds_of(MESSAGES)
}

/// Returns the seeds of these decoders that are well-formed and have named fields.
fn seeds_of(messages: &'static [(&'static str, Rewrite)]) -> Vec<Seed> {
    let mut found = Vec::new();
    for seeds::Seed {
        decoder,
        name,
        bytes,
    } in seeds::all()
    {
        let message = messages.iter().find(|(message, _)| *message == decoder);
        let Some((decoder, rewrite)) = message else {
            continue;
        };
        let bytes = match *decoder {
            "session" => bytes.strip_prefix(SESSION).unwrap_or_default(),
            _ => &bytes,
        };
        // Decoders also accept positional lists, which no version writes.
        if rewrite(bytes).is_ok_and(|written| written == bytes) {
            let tree = Tree::read(bytes).unwrap();
            let rewrite = *rewrite;
            found.push(Seed {
                decoder,
                name,
                rewrite,
                tree,
            });
        }
    }
    found
}

impl Seed {
    fn read(&self, tree: &Tree) -> Result<Vec<u8>, DecodeError> {
        (self.rewrite)(&tree.write())
    }

    /// As [`Tree::variants`].
    fn variants(&self, vary: impl Fn(&str, &Tree) -> Vec<(String, Tree)>) -> Vec<Variant> {
        self.tree.variants(self.decoder, &vary)
    }
}

#[test]
fn every_message_decoder_is_covered() {
    let messages = DECODERS
        .iter()
        .filter(|decoder| decoder.shape == Shape::Message);
    let messages: BTreeSet<_> = messages.map(|decoder| decoder.name).collect();
    let with_fields = || MESSAGES.iter().chain(RECORDS);
    let known = with_fields().map(|(name, _)| *name);
    let known: BTreeSet<_> = known.chain(WITHOUT_FIELDS.iter().copied()).collect();
    assert_eq!(known, messages, "every message decoder must be in a list");
    let mut seeds = seeds();
    seeds.extend(seeds_of(RECORDS));
    for (name, _) in with_fields() {
        assert!(
            seeds.iter().any(|seed| seed.decoder == *name),
            "no seed of {name}"
        );
    }
}

#[test]
fn fields_that_a_later_version_adds_are_ignored() {
    let add = |place: &str, tree: &Tree| match tree {
        Tree::Map(entries) if !is_kind(place) => {
            let added = |(new, at): (&&[u8], usize)| {
                let mut entries = entries.clone();
                entries.insert(at, ("news".into(), Tree::Other(new.to_vec())));
                (new.escape_ascii().to_string(), Tree::Map(entries))
            };
            let news = NEWS.iter().flat_map(|new| [(new, 0), (new, entries.len())]);
            news.map(added).collect()
        }
        _ => Vec::new(),
    };
    for seed in seeds() {
        let Seed { decoder, name, .. } = seed;
        let same = seed.read(&seed.tree);
        for Variant { place, what, tree } in seed.variants(add) {
            assert_eq!(
                seed.read(&tree),
                same,
                "{decoder}/{name}: {what} in {place}"
            );
        }
        let later = later(&seed.tree.write());
        assert_eq!(
            (seed.rewrite)(&later),
            same,
            "{decoder}/{name}: fields everywhere"
        );
    }
}

#[test]
fn kinds_that_a_later_version_adds_decode_as_unknown() {
    let kind = |name: &str, body: &[u8]| {
        let kind = Tree::Map(vec![(name.into(), Tree::Other(body.to_vec()))]);
        (body.escape_ascii().to_string(), kind)
    };
    let mut kinds = BTreeSet::new();
    for seed in seeds() {
        let put = |kind: (String, Tree)| {
            seed.variants(|place, tree| match tree {
                Tree::Map(_) if is_kind(place) => vec![kind.clone()],
                _ => Vec::new(),
            })
        };
        let unknown = put(kind("unknown", b"\xc0"));
        for new in NEWS {
            for (new, unknown) in put(kind("news", new)).iter().zip(&unknown) {
                let read = seed.read(&new.tree);
                assert!(read.is_ok(), "{}: {}: {read:?}", new.place, new.what);
                assert_eq!(
                    read,
                    seed.read(&unknown.tree),
                    "{}: {}",
                    new.place,
                    new.what
                );
                kinds.insert(new.place.clone());
            }
        }
    }
    let all = "bucket_request.command chain_reply.answer chain_request.question \
               member_request.command recover_reply.outcome reply.results \
               reply.results.repair request.operations request.operations.repair \
               survey_request.topic";
    assert_eq!(Vec::from_iter(kinds).join(" "), all);
}

#[test]
fn required_fields_match_the_previous_version() {
    let lack = |place: &str, tree: &Tree| match tree {
        Tree::Map(entries) if !is_kind(place) => {
            let without = |at| {
                let mut entries = entries.clone();
                let (name, _) = entries.remove(at);
                (name, Tree::Map(entries))
            };
            (0..entries.len()).map(without).collect()
        }
        _ => Vec::new(),
    };
    // A field may be required only along with another. It counts as required if it always is.
    let mut optional = BTreeSet::new();
    let mut required = BTreeMap::<_, BTreeSet<_>>::new();
    for seed in seeds().into_iter().chain(seeds_of(RECORDS)) {
        for Variant { place, what, tree } in seed.variants(lack) {
            match seed.read(&tree) {
                Ok(_) => drop(optional.insert((place, what))),
                Err(_) => drop(required.entry(place).or_default().insert(what)),
            }
        }
    }
    for (place, names) in &mut required {
        names.retain(|name| !optional.contains(&(place.clone(), name.clone())));
    }
    required.retain(|_, names| !names.is_empty());
    compare(
        "required",
        &required,
        "The previous version does not write a new field: give the field `#[serde(default)]`, and \
         in an epoch record `skip_serializing_if` too. The previous version also fails if a field \
         that it requires is removed or omitted: keep writing that field.",
    );
}

#[test]
fn closed_sets_of_names_match_the_previous_version() {
    let rename = |_: &str, tree: &Tree| match tree {
        Tree::Text(_) => vec![(String::new(), Tree::Text("news".into()))],
        _ => Vec::new(),
    };
    let mut known = BTreeMap::<_, BTreeSet<_>>::new();
    for seed in seeds() {
        for Variant { place, tree, .. } in seed.variants(rename) {
            // Other errors are not caused by an unknown name.
            let Err(DecodeError::Malformed(why)) = seed.read(&tree) else {
                continue;
            };
            let (_, names) = why
                .split_once("expected one of: ")
                .expect("the accepted names");
            known.entry(place).or_default().insert(names.to_owned());
        }
    }
    compare(
        "names",
        &known,
        "The previous version rejects a message with an unknown name in this position. Let this \
         version read the new name, and write it only from the next version on.",
    );
}

/// Compares the names found at each position with the checked-in list.
fn compare(name: &str, found: &BTreeMap<String, BTreeSet<String>>, advice: &str) {
    let line = |(place, names): (&String, &BTreeSet<String>)| {
        let names = Vec::from_iter(names.iter().map(String::as_str));
        format!("{place}: {}\n", names.join(" "))
    };
    let found: String = found.iter().map(line).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/versions/{name}.txt"));
    if std::env::var_os("WRITE_VERSIONS").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap();
    let (found, kept): (BTreeSet<_>, BTreeSet<_>) =
        (found.lines().collect(), kept.lines().collect());
    let new = found.difference(&kept);
    let gone = kept.difference(&found);
    let new = Vec::from_iter(new);
    let gone = Vec::from_iter(gone);
    assert!(
        new.is_empty() && gone.is_empty(),
        "{advice}\nOnly unreleased entries may change in {}, with WRITE_VERSIONS=1.\n\
         listed: {gone:#?}\nfound: {new:#?}",
        path.display()
    );
}
