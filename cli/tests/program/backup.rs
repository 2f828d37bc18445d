//! `annulet backup`, `backup verify` and `restore` with directories. `tests/deploy/test_backup.py`
//! covers S3, interruptions and other cluster sizes.

mod bulk;
mod damage;
mod differential;
mod encryption;
mod groups;
mod prune;
mod regions;
mod resume;
mod s3;
mod selection;
mod shards;
mod size_limit;
mod unattended;

use crate::support::{Dev, Done, Place, Running, signal, wait_until};
use annulet::admin::Incarnation;
use annulet::{Client, Counter, Profile, ScanOptions, Set, Ttl, WriteOptions};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn a_restored_cluster_has_the_same_policies_and_contents() {
    let source = one_node();
    fill(&source);
    let saved = run(&source, "--json backup new/dir").expect(0).object();
    assert_eq!(saved["keys"], 9, "{saved}");
    assert_eq!(saved["resumed"], false);
    let backup = source.place.path("new/dir");
    for file in files(&backup) {
        let name = file.file_name().unwrap().to_str().unwrap();
        let is_listed = name.ends_with(".zst") || name.ends_with(".bin");
        assert!(name == "manifest.json" || is_listed, "{name}");
        for path in [&file, file.parent().unwrap()] {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o77, 0);
        }
    }
    let verified = run(&source, "backup --json verify new/dir").expect(0);
    assert_eq!(verified.object()["sha256"], saved["sha256"]);

    let target = one_node();
    let restored = restore(&target, &backup, "").expect(0).object();
    assert_eq!(restored["bytes"], saved["bytes"]);
    assert_eq!(restored["warnings"], json!([]));
    assert_eq!(policies(&target), policies(&source));
    assert_eq!(contents(&target), contents(&source));

    for (destination, why) in [("new/dir", "already holds a backup"), ("new", "not empty")] {
        refused(source.run(&["--json", "backup", destination]), 2, why);
    }
    fs::create_dir(source.place.path("busy")).unwrap();
    let lock = fs::File::open(source.place.path("busy")).unwrap();
    lock.lock().unwrap();
    refused(run(&source, "--json backup busy"), 2, "another backup");
    refused(run(&source, "--json backup x --bucket no"), 2, "not exist");
    assert!(!source.place.path("x").exists());
}

#[test]
fn a_read_only_backup_during_writes_holds_a_whole_recent_value_of_every_key() {
    const KEYS: usize = 40;
    let source = Dev::start_with(&[], Place::new());
    run(&source, "bucket create locks --mode strong").expect(0);
    let seed = &source.servers[0].1;
    let issue = format!("cert client saver --read * --dir .annulet/certs --seed {seed}");
    run(&source, &issue).expect(0);
    let overwrite_all = async |client: &Client, round: u32| {
        let value = Bytes::from(round.to_be_bytes().repeat(100));
        for bucket in ["default", "locks"].map(|name| client.bucket(name)) {
            let puts = (0..KEYS).map(|key| bucket.put(key.to_string(), value.clone()));
            futures_util::future::try_join_all(puts).await.unwrap();
        }
    };
    let saved = AtomicBool::new(false);
    with_client(&source, async |client| {
        overwrite_all(client, 0).await;
        overwrite_all(client, 1).await;
    });
    let mut backup = source.place.command(&["backup", "saved", "--profile"]);
    backup.arg(".annulet/certs/saver.toml");
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| {
            let output = backup.output();
            saved.store(true, Ordering::Relaxed);
            output.unwrap()
        });
        with_client(&source, async |client| {
            for round in (2..).take_while(|_| !saved.load(Ordering::Relaxed)) {
                overwrite_all(client, round).await;
            }
        });
        let output = backup.join().unwrap();
        assert!(output.status.success(), "{output:?}");
    });

    let target = one_node();
    restore(&target, &source.place.path("saved"), "").expect(0);
    let restored = contents(&target);
    assert_eq!(restored.len(), 2 * KEYS);
    for (key, (value, _)) in restored {
        assert_eq!(value, value[..4].repeat(100), "{key:?}");
        assert_ne!(value[..4], [0; 4], "{key:?} was overwritten before");
    }
}

/// The fixture holds the data of `fill`, and the key `gone`, which has expired since.
#[test]
fn a_backup_of_format_1_is_restored() {
    let expected = one_node();
    let target = one_node();
    fill(&expected);
    let restored = restore(&target, &fixture(), "").expect(0).object();
    assert_eq!(restored["expired"], 1);
    assert_eq!(policies(&target), policies(&expected));
    assert_eq!(contents(&target), contents(&expected));
}

/// The fixture is sharded, encrypted and differential. Its base also has the key `deleted`.
#[test]
fn a_backup_of_format_2_is_restored() {
    let target = one_node();
    let root = fixture().with_file_name("format-2");
    let identity = fs::read(root.join("identity.txt")).unwrap();
    target.place.write("identity", identity);
    restore(&target, &root.join("differential"), "--identity identity").expect(0);
    let restored = contents(&target);
    assert_eq!(restored.len(), 9);
    for bucket in ["default", "carts", "locks"] {
        for (key, value) in [("kept", "old"), ("changed", "new"), ("added", "new")] {
            assert_eq!(restored[&(bucket.to_owned(), key.into())].0, value);
        }
    }
}

#[test]
fn corrupt_backup_is_rejected_before_anything_is_written() {
    let target = one_node();
    let before = policies(&target);
    let damages: [fn(&Path, Vec<u8>); 4] = [
        |file, _| fs::remove_file(file).unwrap(),
        |file, bytes| fs::write(file, &bytes[..bytes.len() - 1]).unwrap(),
        |file, bytes| fs::write(file, [bytes, vec![0]].concat()).unwrap(),
        |file, mut bytes| {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(file, bytes).unwrap();
        },
    ];
    let copy = target.place.path("copy");
    let copied = |file: &Path| copy.join(file.strip_prefix(fixture()).unwrap());
    fs::create_dir_all(copy.join("data")).unwrap();
    let originals = files(&fixture());
    for (file, corruption) in originals.iter().zip(damages.iter().cycle()) {
        for original in &originals {
            fs::copy(original, copied(original)).unwrap();
        }
        corruption(&copied(file), fs::read(file).unwrap());
        let name = file.file_name().unwrap().to_str().unwrap();
        refused(run(&target, "--json backup verify copy"), 3, name);
        refused(restore(&target, &copy, ""), 3, name);
    }
    assert_eq!(policies(&target), before);
    assert!(contents(&target).is_empty());

    fs::remove_file(copy.join("manifest.json")).unwrap();
    refused(restore(&target, &copy, ""), 2, "is not a backup");
    target.place.write("copy/started.json", "");
    refused(restore(&target, &copy, ""), 3, "is incomplete");
}

#[test]
fn existing_data_is_replaced_only_on_request() {
    let dev = one_node();
    let restore = |flags| restore(&dev, &fixture(), flags);
    let create = "bucket create carts --mode siblings --replicas 1";
    for command in [
        create,
        "put cart new --bucket carts",
        "put x y --bucket carts",
    ] {
        run(&dev, command).expect(0);
    }
    run(&dev, "bucket create locks --mode lww").expect(0);
    let before = (policies(&dev), contents(&dev));
    refused(restore(""), 2, "carts already holds data");
    refused(restore("--overwrite"), 2, "the backup has mode strong");
    refused(restore("--as one"), 2, "a single bucket");
    refused(restore("--bucket no"), 2, "no bucket no");
    refused(restore("--bucket likes --replicas 5"), 2, "maximum");
    assert_eq!((policies(&dev), contents(&dev)), before);

    restore("--bucket carts --as old --replicas 2").expect(0);
    assert_eq!(policies(&dev)["old"]["replicas"], 2);
    for _ in 0..2 {
        let restored = restore("--bucket carts --overwrite").expect(0).object();
        let warning = "bucket carts keeps replicas 1 instead of 3";
        assert_eq!(restored["warnings"], json!([warning]));
    }
    let contents = contents(&dev);
    let of = |bucket: &str, key: &'static str| &contents[&(bucket.to_owned(), key.into())];
    assert_eq!(of("carts", "cart"), of("old", "cart"));
    assert_eq!(of("carts", "x").0, "y");
}

#[test]
fn invalid_backup_location_is_rejected_without_a_cluster() {
    let place = Place::new();
    for (command, why) in [
        ("backup", "required"),
        ("backup -", "cannot be piped"),
        ("backup gs://bucket/a", "not supported"),
        ("backup s3:///a", "invalid bucket name"),
        ("backup dir --s3-region a", "do not apply"),
        ("backup dir verify dir", "expected"),
        ("backup dir --parallel 0", "not in 1..=16"),
        ("backup dir --shard 4/4", "expected I/N"),
        ("backup dir --rate 0", "at least 1KB"),
        ("backup dir --recipient age1", "not an X25519 public key"),
        ("backup dir --base a --full-every 7d", "cannot be used with"),
        ("backup prune .", "--keep is required"),
        ("backup prune . --keep-last 0", "--keep is required"),
        ("backup prune . --keep 30", "write `30d`"),
        ("backup prune . --keep 6m", "write `months`"),
        ("backup prune . --dry-run", "--keep is required"),
        ("backup list", "<ROOT>"),
        ("backup prune", "<ROOT>"),
        ("backup prune --keep-last 7", "<ROOT>"),
        ("backup prune --keep 1d", "<ROOT>"),
        ("backup prune . --keep 1d --bucket a", "do not apply"),
        ("backup verify missing", "cannot read missing"),
        ("restore .", "is not a backup"),
    ] {
        let args: Vec<_> = ["--json"].into_iter().chain(command.split(' ')).collect();
        refused(place.run(&args), 2, why);
    }
    assert!(files(&place.path("")).is_empty());
}

#[test]
#[ignore = "long tier"]
fn long_tier_a_backup_names_an_unavailable_bucket_and_can_be_completed_without_it() {
    let dev = Dev::start();
    run(&dev, "bucket create pages --mode lww --replicas 1").expect(0);
    run(&dev, "put k v").expect(0);
    signal(dev.servers[2].0, "KILL");
    let failed = run(&dev, "--json backup saved").expect(3).error();
    let advice = failed["advice"].as_str().unwrap();
    assert!(advice.contains("--exclude-bucket pages"), "{advice}");
    assert!(!advice.contains("--level"), "{advice}");
    let saved = run(&dev, "--json backup saved --exclude-bucket pages").expect(0);
    assert_eq!(saved.object()["resumed"], true);

    let target = one_node();
    let saved = dev.place.path("saved");
    let without = |name| restore(&target, &saved, &format!("--exclude-bucket {name}"));
    refused(without("default"), 2, "leaves no bucket");
    refused(without("pages"), 2, "has no bucket pages");
    assert_eq!(restore(&target, &saved, "").expect(0).object()["keys"], 1);
}

#[test]
#[ignore = "long tier"]
fn long_tier_an_unavailable_cache_is_left_out_unless_it_is_named() {
    let dev = Dev::start();
    run(&dev, "bucket create pages --cache 10MiB --replicas 1").expect(0);
    put_all(&dev, "pages", 0..20, b"page");
    put_all(&dev, "default", 0..20, b"v");
    signal(dev.servers[2].0, "KILL");
    let saved = backup(&dev, "saved");
    let warning = saved["warnings"][0].as_str().unwrap();
    assert!(warning.contains("bucket pages is a cache"), "{warning}");
    let restored = restore(&one_node(), &dev.place.path("saved"), "").expect(0);
    assert_eq!(restored.object()["buckets"].as_array().unwrap().len(), 1);
    assert_eq!(restored.object()["keys"], 20);
    for flags in [
        "--bucket pages --bucket default",
        "--exclude-bucket default",
    ] {
        run(&dev, &format!("backup other {flags}")).expect(3);
    }
}

#[test]
fn a_likely_mistake_gets_a_warning_unless_the_command_is_explicit() {
    let dev = one_node();
    let stderr = |command| run(&dev, command).expect(0).stderr;
    assert!(stderr("backup status").contains("not a subcommand"));
    assert!(stderr("import status").contains("`annulet restore status`"));
    assert!(!stderr("backup ./ls").contains("warning"));
    assert!(!stderr("import status --format folder").contains("warning"));
    for command in ["--json backup show", "--json import status"] {
        assert!(run(&dev, command).expect(0).object()["warnings"][0].is_string());
    }
}

fn one_node() -> Dev {
    Dev::start_with(&["--ephemeral", "--nodes", "1"], Place::new())
}

fn run(dev: &Dev, command: &str) -> Done {
    dev.run(&command.split(' ').collect::<Vec<_>>())
}

/// The summary of `annulet backup` with these arguments.
#[track_caller]
fn backup(dev: &Dev, args: &str) -> Value {
    run(dev, &format!("--json backup {args}"))
        .expect(0)
        .object()
}

/// Runs a command whose clock is ahead.
fn run_later(dev: &Dev, hours: u32, command: &str) -> Done {
    let library = dev.place.path("later.so");
    if !library.exists() {
        let source = dev.place.write("later.c", include_str!("backup/later.c"));
        let mut compiler = std::process::Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(&library);
        assert!(compiler.arg(source).status().unwrap().success());
    }
    let mut command = dev.place.command(&Vec::from_iter(command.split(' ')));
    command.env("LD_PRELOAD", library);
    command.env("HOURS_LATER", hours.to_string());
    let piped = std::process::Stdio::piped;
    Done::of(command.stdout(piped()).stderr(piped()).spawn().unwrap())
}

/// The backups in `root`, as `NAME=STATE`.
fn states(dev: &Dev) -> String {
    let listed = backup(dev, "list root");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let state = |one: &Value| format!("{}={}", text(&one["name"]), text(&one["state"]));
    Vec::from_iter(listed["backups"].as_array().unwrap().iter().map(state)).join(" ")
}

/// The number of damaged backups in `root`, and the start of the current one in seconds.
fn gauges(dev: &Dev) -> (u64, u64) {
    let listed = run(dev, "backup list root --metrics").expect(0);
    let samples = listed.text().lines().filter(|line| !line.starts_with('#'));
    let mut values = samples.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap());
    (values.next().unwrap(), values.next().unwrap())
}

fn start_of(saved: &Value) -> u64 {
    saved["started_at_ms"].as_u64().unwrap() / 1000
}

/// The value of a counter of the first node.
fn counter(dev: &Dev, name: &str) -> u64 {
    let mut metrics = String::new();
    with_client(dev, async |client| {
        let node = client.view().members[0].id;
        metrics = client.node_metrics(node).await.unwrap();
    });
    let samples = metrics.lines().filter(|line| line.starts_with(name));
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    samples.map(value).sum()
}

/// Starts a backup, and returns once it has saved `default` and is stuck in the bucket `large`.
fn stuck_backup(dev: &Dev, directory: &str, args: &str) -> Running {
    if run(dev, "bucket show large").code != 0 {
        run(dev, "bucket create large --mode lww").expect(0);
        put_all(dev, "large", 0..20, &[7; 500_000]);
    }
    let command = format!("backup {args} --parallel 1 --rate 4KB");
    let running = Running::start(dev.place.command(&Vec::from_iter(command.split(' '))));
    let receipts = dev.place.path(directory).join("progress");
    let is_receipt = |file: &PathBuf| file.extension().is_some_and(|end| end == "json");
    wait_until(|| receipts.exists() && files(&receipts).iter().any(is_receipt));
    running
}

fn put_all(dev: &Dev, bucket: &str, numbers: std::ops::Range<usize>, value: &[u8]) {
    let rows = numbers.map(|number| (format!("key-{number}").into(), value.to_vec().into()));
    with_client(dev, async |client| {
        for written in client.bucket(bucket).multi_put(rows).await {
            written.unwrap();
        }
    });
}

/// Checks that a backup restores to what the source holds now.
#[track_caller]
fn expect_current(source: &Dev, name: &str, flags: &str) {
    let target = one_node();
    restore(&target, &source.place.path(name), flags).expect(0);
    assert_eq!(policies(&target), policies(source));
    assert!(contents(&target) == contents(source), "{name} differs");
}

fn restore(dev: &Dev, source: &Path, flags: &str) -> Done {
    let mut args = vec!["--json", "restore", source.to_str().unwrap()];
    args.extend(flags.split_whitespace());
    dev.run(&args)
}

#[track_caller]
fn refused(done: Done, code: i32, why: &str) {
    let error = done.expect(code).error();
    assert!(error["message"].as_str().unwrap().contains(why), "{error}");
}

/// Written by the first release with backups, and never regenerated.
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups/format-1")
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        match entry.unwrap().path() {
            path if path.is_dir() => found.extend(files(&path)),
            path => found.push(path),
        }
    }
    found.sort();
    found
}

fn fill(dev: &Dev) {
    for command in [
        "set default --ttl 36500d --grace 2h --read one --write all",
        "create carts --mode siblings",
        "create likes --mode siblings --merge counter",
        "create tags --mode siblings --merge union",
        "create latest --mode siblings --merge lww --durability async --replicas 2",
        "create locks --mode strong --grace 30d",
        "create ../ä --mode lww --ttl 2h --grace 7d --read r=1,w=1",
    ] {
        run(dev, &format!("bucket {command}")).expect(0);
    }
    let count = |writer, amount| {
        let mut counter = Counter::default();
        counter.add(Incarnation([writer; 16]), amount).unwrap();
        counter.encode().unwrap()
    };
    let set = |element: &'static str| Set([element.into()].into()).encode().unwrap();
    let never = Ttl::Never;
    let year_2200 = Ttl::Until(7_258_118_400_000);
    let writes: [(&str, &[u8], Bytes, Ttl); 14] = [
        ("default", b"\0\xff\n", vec![0, 255, 13].into(), year_2200),
        ("default", b"empty", "".into(), never),
        ("default", &[b'k'; 4096], vec![7; 100_000].into(), never),
        ("carts", b"cart", "pears".into(), year_2200),
        ("carts", b"cart", "apples".into(), never),
        ("carts", b"cart", "apples".into(), never),
        ("likes", b"post", count(1, 5), never),
        ("likes", b"post", count(2, -2), never),
        ("tags", b"post", set("a"), never),
        ("tags", b"post", set("b"), never),
        ("latest", b"key", "old".into(), never),
        ("latest", b"key", "new".into(), never),
        ("locks", b"count", "41".into(), never),
        ("locks", b"lease", "holder".into(), year_2200),
    ];
    with_client(dev, async |client| {
        for (bucket, key, value, ttl) in writes {
            let options = WriteOptions {
                ttl,
                ..WriteOptions::default()
            };
            let bucket = client.bucket(bucket);
            bucket.put_with(key, value, &options).await.unwrap();
        }
    });
    run(dev, "put deleted value").expect(0);
    run(dev, "delete deleted").expect(0);
}

fn policies(dev: &Dev) -> BTreeMap<String, Value> {
    let listed = run(dev, "--json bucket list").expect(0).object();
    let policy = |bucket: &Value| {
        let mut policy = bucket.as_object().unwrap().clone();
        policy.retain(|field, _| !["number", "keys", "bytes", "headers"].contains(&field.as_str()));
        (bucket["name"].as_str().unwrap().into(), policy.into())
    };
    let buckets = listed["buckets"].as_array().unwrap();
    buckets.iter().map(policy).collect()
}

/// By bucket and key: the value that a reader sees, and the siblings with their expiry times.
type Contents = BTreeMap<(String, Bytes), (Bytes, Vec<(Bytes, Option<u64>)>)>;

fn contents(dev: &Dev) -> Contents {
    let mut contents = Contents::new();
    with_client(dev, async |client| {
        for bucket in client.buckets().await.unwrap() {
            let scan = client.bucket(&bucket.name).scan(ScanOptions::default());
            let mut scan = scan.unwrap();
            while let Some(page) = scan.next_page().await.unwrap() {
                for entry in page.entries {
                    let siblings = entry.siblings_with_expiry();
                    let mut siblings: Vec<_> =
                        siblings.map(|(value, at)| (value.clone(), at)).collect();
                    siblings.sort();
                    let key = (bucket.name.clone(), entry.key);
                    contents.insert(key, (entry.value.unwrap(), siblings));
                }
            }
        }
    });
    contents
}

fn with_client(dev: &Dev, work: impl AsyncFnOnce(&Client)) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let profile = Profile::find(Some(&dev.profile)).unwrap();
        let client = Client::connect(profile).await.unwrap();
        work(&client).await;
        client.close().await;
    });
}
