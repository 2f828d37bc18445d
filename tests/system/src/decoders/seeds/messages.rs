//! Seeds of messages.

use super::Seeds;
use super::examples::{
    BUCKET, KEY, assign_dot, assigned, compare, copied, expiry, failure, found_siblings, heartbeat,
    hint, merge, page_entry, page_key, read_anywhere, record, region, replicated, reply, report,
    request, scan, stream_range, view, write, write_gone,
};
use annulet_protocol::batch::{FoundMany, Keys, ReadMany, Records, WriteMany, WrittenMany};
use annulet_protocol::codec::encode;
use annulet_protocol::hints::HintsReport;
use annulet_protocol::ids::NodeId;
use annulet_protocol::limits::DEPTH_MAX;
use annulet_protocol::message::{
    Absent, Answer, FoundLength, Lacking, Operation, Read, Refusal, RefusalKind, Source, Touch,
    Written,
};
use annulet_protocol::placement::{Joint, Table};
use annulet_protocol::scan::Page;
use annulet_protocol::timestamp::Stamp;
use annulet_protocol::view::{Members, View};
use serde::Serialize;

pub(super) fn add(seeds: &mut Seeds) {
    add_requests(seeds);
    add_replies(seeds);
    seeds.add("failure", "overloaded", encode(&failure()));
    seeds.add("failure", "without_names", without_names(&failure()));
    let unknown_kind = changed(&encode(&failure()), b"\xaaOverloaded", b"\xa4Tidy");
    seeds.add("failure", "unknown_kind", unknown_kind);
    seeds.add(
        "failure",
        "message_of_4_gib",
        b"\x81\xa7message\xdb\xff\xff\xff\xff",
    );
    seeds.add("hello", "filling", encode(&heartbeat()));
    seeds.add("hello", "without_names", without_names(&heartbeat()));
    let older = changed(&encode(&heartbeat()), b"\xa4disk", b"\xa4disc");
    seeds.add("hello", "without_disk", older);
    let short = changed(&encode(&heartbeat()), b"\xc4\x10", b"\xc4\x0f");
    seeds.add("hello", "short_cluster", short);
    seeds.add("hints_report", "waiting_and_aside", encode(&report()));
    seeds.add("hints_report", "none", encode(&HintsReport::default()));
    seeds.add("hints_report", "without_names", without_names(&report()));
    let many = changed(&encode(&report()), b"\x91\x82", b"\xdd\xff\xff\xff\xff\x82");
    seeds.add("hints_report", "list_of_4_gib", many);
    add_views(seeds);
}

fn add_requests(seeds: &mut Seeds) {
    let record = record(Some("value"), Some(1_700_000_060_000));
    let touch = Touch {
        bucket: BUCKET,
        key: KEY,
        version: record.head.version,
        expiry: expiry(&record),
        forward: false,
    };
    let operations = [
        ("read", Operation::Read(Read::new(BUCKET, KEY))),
        ("read_of_any_server", Operation::Read(read_anywhere())),
        ("write", write(Source::FirstHand, record.clone())),
        ("delete", write(Source::Repair, self::record(None, None))),
        ("write_gone", write_gone(record.clone())),
        ("hint", Operation::Hint(hint(record))),
        ("touch", Operation::Touch(touch)),
        ("scan", Operation::Scan(scan())),
        ("copy_arc", Operation::StreamRange(stream_range())),
        ("mint", assign_dot(Vec::new())),
        ("mint_for_others", assign_dot(vec![NodeId(2), NodeId(3)])),
        ("merge", merge()),
        ("compare", compare()),
        ("spread", replicated()),
        ("unknown", Operation::Unknown),
    ];
    for (name, operation) in operations.clone() {
        seeds.add("request", name, encode(&request(vec![operation])));
    }
    let all = request(operations.map(|(_, operation)| operation).into());
    let bytes = encode(&all);
    seeds.add("request", "all", &bytes[..]);
    seeds.add("request", "all_without_names", without_names(&all));
    seeds.add("request", "all_cut_short", &bytes[..bytes.len() / 2]);
    seeds.add("request", "all_and_a_byte", [&bytes[..], &[0]].concat());
    seeds.add("request", "empty", encode(&request(Vec::new())));
    add_requests_of_many(seeds);
    add_malformed_requests(seeds);
}

fn add_requests_of_many(seeds: &mut Seeds) {
    let many = ReadMany {
        bucket: BUCKET,
        keys: Keys::new([&KEY[..], b"other"].into_iter()).expect("there are keys"),
        head_only: true,
        value_bytes_max: Some(4_096),
        registers: false,
    };
    let many = request(vec![Operation::ReadMany(many)]);
    seeds.add("request", "read_many", encode(&many));
    let records = [
        record(Some("value"), Some(1_700_000_060_000)),
        record(None, None),
    ];
    let key = KEY;
    let records = Records::new(records.iter().map(|record| (&key[..], record)));
    let many = WriteMany {
        bucket: BUCKET,
        records: records.expect("there are records"),
        forward: false,
    };
    let many = request(vec![Operation::WriteMany(many)]);
    seeds.add("request", "write_many", encode(&many));
}

fn add_malformed_requests(seeds: &mut Seeds) {
    let one = encode(&request(vec![Operation::Unknown]));
    let operation = b"\x81\xa7unknown\xc0";
    let read = |key: &[u8]| [b"\x81\xa4read\x82\xa6bucket\x01\xa3key", key].concat();
    for (name, from, to) in [
        (
            "field_twice",
            &b"\xa5epoch\x07"[..],
            &b"\xa5epoch\x07\xa5epoch\x07"[..],
        ),
        ("unknown_field", b"\x84", b"\x85\xa4news\x91\x92\x01\xc0"),
        ("missing_field", b"\xa5epoch", b"\xa5epoqu"),
        ("epoch_below_zero", b"\xa5epoch\x07", b"\xa5epoch\xff"),
        ("list_of_4_gib", b"\x91\x81", b"\xdd\xff\xff\xff\xff\x81"),
        ("cluster_as_list", b"\xc4\x10", b"\xdc\x00\x10"),
        (
            "operation_of_two_names",
            operation,
            b"\x82\xa1a\xc0\xa1b\xc0",
        ),
        ("operation_of_no_name", operation, b"\x80"),
        ("key_of_4_gib", operation, &read(b"\xc6\xff\xff\xff\xff")),
        ("key_as_list", operation, &read(b"\x93\x01\x02\xcc\xff")),
    ] {
        seeds.add("request", name, changed(&one, from, to));
    }
    for (name, depth) in [("deep", DEPTH_MAX - 2), ("too_deep", 200)] {
        let nested = [&b"\x85\xa4news"[..], &vec![0x91; depth], b"\xc0"].concat();
        seeds.add("request", name, changed(&one, b"\x84", &nested));
    }
}

fn add_replies(seeds: &mut Seeds) {
    let stored = record(Some("value"), Some(1_700_000_060_000));
    let superseded = Some(stored.head.version);
    let refusal = Refusal {
        retry_after_ms: Some(40),
        ..Refusal::new(RefusalKind::Overloaded, "busy")
    };
    let page = Page {
        entries: vec![
            page_entry(&stored, Some(stored.value.clone())),
            page_entry(&record(None, None), None),
        ],
        reached: Some("reached".into()),
        keys: vec![page_key(Some(5)), page_key(None)],
        ..Page::default()
    };
    let floor = Stamp::at(6);
    let copied = copied(&stored);
    let answers = [
        ("found_head", Answer::FoundHead(stored.head)),
        (
            "found_length",
            Answer::FoundLength(Box::new(FoundLength {
                head: stored.head,
                length: 5,
            })),
        ),
        ("found", Answer::Found(stored)),
        ("absent", Answer::Absent(Absent { floor })),
        ("siblings", found_siblings(false)),
        ("bare_siblings", found_siblings(true)),
        ("minted", assigned()),
        ("written", Answer::Written(Written::new(superseded))),
        ("lacking", Answer::Lacking(Lacking {})),
        ("page", Answer::Page(page)),
        ("copied", Answer::Copied(copied)),
        ("refused", Answer::Refused(refusal)),
        ("unknown", Answer::Unknown),
    ];
    for (name, answer) in answers.clone() {
        seeds.add("reply", name, encode(&reply(vec![answer])));
    }
    let many = FoundMany::new(&[0, 1, 2, 10].map(|at| answers[at].1.clone()));
    let many = reply(vec![Answer::FoundMany(many)]);
    seeds.add("reply", "found_many", encode(&many));
    let many = WrittenMany::new(&[6, 10].map(|at| answers[at].1.clone()));
    let many = reply(vec![Answer::WrittenMany(many)]);
    seeds.add("reply", "written_many", encode(&many));
    let all = reply(answers.map(|(_, answer)| answer).into());
    let bytes = encode(&all);
    seeds.add("reply", "all", &bytes[..]);
    seeds.add("reply", "all_without_names", without_names(&all));
    seeds.add("reply", "all_cut_short", &bytes[..bytes.len() / 2]);
    let one = encode(&reply(vec![Answer::Page(Page::default())]));
    let lists = b"\xa7entries\xdd\xff\xff\xff\xff\x83";
    for (name, from, to) in [
        ("lists_of_4_gib", &b"\xa7entries\x90"[..], &lists[..]),
        ("null_for_a_map", b"\xa4load\x82", b"\xa4load\xc0"),
        (
            "extension",
            b"\xa7entries\x90",
            b"\xa7entries\xc7\x01\x05\x00",
        ),
    ] {
        seeds.add("reply", name, changed(&one, from, to));
    }
}

fn add_views(seeds: &mut Seeds) {
    let bytes = encode(&view());
    seeds.add("view", "two_regions", &bytes[..]);
    let mut joint = view();
    joint.table.regions[0].set(1, &[1]);
    joint.table.open(
        Joint {
            partition: 1,
            region: "north".into(),
            next: vec![1, 0],
        },
        6,
    );
    seeds.add("view", "a_joint_partition", encode(&joint));
    seeds.add("view", "without_names", without_names(&view()));
    seeds.add("view", "cut_short", &bytes[..bytes.len() / 2]);
    let one = View {
        members: vec![view().members[2].clone()].into(),
        table: Table {
            partitions: 1,
            epoch: 0,
            list_length: 1,
            regions: vec![region("south", 1, &[0])],
            ..Table::default()
        },
        buckets: Vec::new(),
        ..view()
    };
    seeds.add("view", "one_member", encode(&one));
    let mut homed = view();
    let number = homed.buckets[0].number;
    let south = vec!["south".to_owned()];
    homed.tip.features.set_level(4);
    homed.tip.features.set_bucket_regions(number, south);
    seeds.add("view", "a_homed_bucket", encode(&homed));
    for (name, from, to) in [
        (
            "not_a_power_of_two",
            &b"\xaapartitions\x02"[..],
            &b"\xaapartitions\x03"[..],
        ),
        (
            "no_partitions",
            b"\xaapartitions\x02",
            b"\xaapartitions\x00",
        ),
        (
            "table_of_4_gib",
            b"\xa6owners\xc4\x08",
            b"\xa6owners\xc6\xff\xff\xff\xff",
        ),
        (
            "foreign_owner",
            b"\xa6owners\xc4\x04\x02",
            b"\xa6owners\xc4\x04\x01",
        ),
        ("no_capacity", b"\xa8capacity\x02", b"\xa8capacity\x00"),
    ] {
        seeds.add("view", name, changed(&bytes, from, to));
    }
}

/// 1 MiB messages that are each one long list of the shortest possible entries.
pub(super) fn add_oversized(seeds: &mut Seeds) {
    let unknown = b"\x91\x81\xa7unknown\xc0";
    let nameless = b"\x81\xa0\xc0";
    let operations = encode(&request(vec![Operation::Unknown]));
    let operations = oversized(&operations, unknown, nameless);
    seeds.add("request", "operations", operations);
    let results = encode(&reply(vec![Answer::Unknown]));
    seeds.add("reply", "results", oversized(&results, unknown, nameless));
    let mut one = hint(record(Some("value"), None));
    one.targets = vec![NodeId(2)];
    let replicas = encode(&request(vec![Operation::Hint(one)]));
    let replicas = oversized(&replicas, b"\x91\x02", b"\x02");
    seeds.add("request", "owners", replicas);
    let news = changed(&encode(&heartbeat()), b"\x8b", b"\x8c\xa4news\x91\x01");
    seeds.add(
        "hello",
        "unknown_field",
        oversized(&news, b"\x91\x01", b"\x01"),
    );
    let text = encode(&failure());
    let text = changed(&text, b"\xa4busy", b"\x91\x01");
    seeds.add(
        "failure",
        "text_as_list",
        oversized(&text, b"\x91\x01", b"\x01"),
    );
    let waiting = encode(&report());
    let waiting = oversized(
        &waiting,
        b"\x91\x82\xa5owner\x02\xa5count\x03",
        b"\x92\x02\x03",
    );
    seeds.add("hints_report", "waiting", waiting);
    let shortest = View {
        members: Members::default(),
        buckets: Vec::new(),
        ..view()
    };
    let members = changed(&encode(&shortest), b"members\x90", b"members\x91\x01");
    let member = b"\x96\x01\xa1a\x01\xa0\xa0\xa6active";
    seeds.add("view", "members", oversized(&members, b"\x91\x01", member));
    let buckets = changed(&encode(&shortest), b"buckets\x90", b"buckets\x91\x01");
    let bucket = b"\x95\x01\xa1b\xa3lww\x03\xa5group";
    seeds.add("view", "buckets", oversized(&buckets, b"\x91\x01", bucket));
}

/// Replaces `list` in the bytes by a list of many copies of `entry`.
pub(super) fn oversized(bytes: &[u8], list: &[u8], entry: &[u8]) -> Vec<u8> {
    let count = OVERSIZED_BYTES / entry.len();
    let mut crowd = vec![0xdd];
    crowd.extend_from_slice(&(count as u32).to_be_bytes());
    crowd.extend_from_slice(&entry.repeat(count));
    changed(bytes, list, &crowd)
}

/// Encodes structs as arrays instead of maps, which the decoder also accepts.
pub(super) fn without_names<M: Serialize>(message: &M) -> Vec<u8> {
    rmp_serde::to_vec(message).expect("plain data into memory")
}

/// Replaces the first occurrence of `from` in the bytes by `to`.
pub(super) fn changed(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let place = bytes.windows(from.len()).position(|part| part == from);
    let place = place.unwrap_or_else(|| {
        let from = from.escape_ascii();
        let bytes = bytes.escape_ascii();
        panic!("{from} is to be changed, and is not in {bytes}")
    });
    [&bytes[..place], to, &bytes[place + from.len()..]].concat()
}

/// The size of the lists of [`add_oversized`]: close to a request's limit, excluding values.
const OVERSIZED_BYTES: usize = (1 << 20) - 4_096;
