//! Repository rules that no compiler checks: the dependencies of the pure crates, file lengths, and
//! leftover debugging or placeholder code.
//!
//! Every test reports all violations of its rule, not only the first.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn pure_crates_depend_on_nothing_outside_the_allow_list() {
    let mut strangers = Vec::new();
    for pure in &PURE_CRATES {
        for (name, _features) in dependencies(pure) {
            let is_json = *pure == "annulet-history" && JSON_DEPENDENCIES.contains(&name.as_str());
            // Its seed differs between processes; no decision depends on the order of these maps.
            let is_hasher = *pure == "annulet-coordinator" && name == "foldhash";
            if !is_json && !is_hasher && !PURE_DEPENDENCIES.contains(&name.as_str()) {
                strangers.push(format!("{pure} depends on {name}"));
            }
        }
    }
    assert_clean(
        strangers,
        "a pure crate has no runtime, socket, clock or source of randomness",
    );
}

#[test]
fn pure_crates_enable_no_system_randomness() {
    let mut ambient = Vec::new();
    for pure in PURE_CRATES {
        for (name, features) in dependencies(pure) {
            for feature in ["getrandom", "os_rng", "sys_rng", "thread_rng"] {
                if features.contains(feature) {
                    ambient.push(format!("{pure} turns on feature {feature} of {name}"));
                }
            }
        }
    }
    assert_clean(
        ambient,
        "pass randomness as an argument, so that a seed reproduces every decision",
    );
}

#[test]
fn lower_layers_do_not_import_higher_ones() {
    let files = rust_files();
    let mut upward = Vec::new();
    let mut check = |lower: &str, higher: &[&str], parents: &[&str]| {
        let is_within = |file: &&TextFile| {
            let rest = file.path.strip_prefix(lower).unwrap_or_default();
            (rest == ".rs" || rest.starts_with('/')) && !rest.contains("tests")
        };
        assert!(
            files.iter().any(|file| is_within(&file)),
            "{lower} has moved"
        );
        for TextFile { path, text } in files.iter().filter(is_within) {
            let names = parents.iter().flat_map(|parent| names_in(parent, text));
            let names = names.filter(|name| higher.contains(name));
            upward.extend(names.map(|name| format!("{path} imports {name}")));
        }
    };
    for lower in ["client-core/src/driver", "client-core/src/net"] {
        check(lower, &["bucket"], &["crate::", "super::"]);
    }
    let mut higher = Vec::new();
    for layer in SERVER_LAYERS {
        for module in *layer {
            check(&format!("server/src/{module}"), &higher, &["crate::"]);
        }
        higher.extend(*layer);
    }
    let modules = files.iter().filter_map(|file| {
        let name = file.path.strip_prefix("server/src/")?.strip_suffix(".rs")?;
        (name != "lib" && !name.contains('/') && !higher.contains(&name)).then_some(name)
    });
    upward.extend(modules.map(|name| format!("server/src/{name}.rs is in no layer")));
    assert_clean(upward, "move what both need into the lower layer");
}

#[test]
fn no_source_file_is_longer_than_the_limit() {
    let long = source_files()
        .into_iter()
        // A type stub has the whole API of its module, and generated copies of the docstrings.
        .filter(|file| !file.path.ends_with(".pyi") && !file.path.ends_with("node/index.d.ts"))
        .map(|file| (file.text.lines().count(), file.path))
        .filter(|(lines, _)| *lines > FILE_LINES_MAX)
        .map(|(lines, path)| format!("{path}: {lines} lines"))
        .collect();
    assert_clean(long, "a file has at most 800 lines and aims at 400");
}

#[test]
fn no_line_of_rust_is_wider_than_the_limit() {
    let wide = rust_files()
        .iter()
        .flat_map(|file| numbered_lines(file))
        .filter(|(_, line)| line.chars().count() > LINE_COLUMNS_MAX)
        .map(|(place, _)| place)
        .collect();
    assert_clean(
        wide,
        "a line has at most 100 columns, comments and strings too",
    );
}

#[test]
fn no_debug_or_placeholder_markers_remain() {
    let left = source_files()
        .iter()
        .flat_map(|file| numbered_lines(file))
        .filter(|(_, line)| LEFTOVERS.iter().any(|leftover| line.contains(leftover)))
        .map(|(place, line)| format!("{place}: {}", line.trim()))
        .collect();
    assert_clean(left, "finish the work, or describe what is missing and why");
}

/// The long tier runs every ignored test, and the other tiers run none.
#[test]
fn exactly_the_tests_of_the_long_tier_are_ignored() {
    let mut mismatches = Vec::new();
    for file in rust_files() {
        for pair in numbered_lines(&file).windows(2) {
            let is_ignored = pair[0].1.trim_start().starts_with("#[ignore");
            let declaration = pair[1].1.trim_start().trim_start_matches("async ");
            if is_ignored != declaration.starts_with("fn long_tier_") {
                mismatches.push(pair[1].0.clone());
            }
        }
    }
    assert_clean(
        mismatches,
        "put `#[ignore = \"long tier\"]` directly above each `long_tier_` test, and above no other",
    );
}

#[test]
fn packages_of_other_languages_have_the_version_of_the_crates() {
    let version = format!("\"version\": \"{}\",", env!("CARGO_PKG_VERSION"));
    let python = read(&root().join("bindings/python/pyproject.toml"));
    let mut others = Vec::new();
    for name in ["package.json", "package-lock.json"] {
        let path = format!("bindings/node/{name}");
        let text = read(&root().join(&path));
        // A lock file repeats the version for each directory that contains the package.
        let said: Vec<&str> = text.split("\"name\": \"annulet\",\n").skip(1).collect();
        let is_ours = |rest: &&str| rest.trim_start().starts_with(&version);
        if said.is_empty() || !said.iter().all(is_ours) {
            others.push(path);
        }
    }
    // The Python build tool takes the version from the crate.
    if !python.contains("dynamic = [\"version\"]") {
        others.push(String::from("bindings/python/pyproject.toml"));
    }
    if read(&root().join("bindings/python/LICENSE")) != read(&root().join("LICENSE")) {
        others.push(String::from("bindings/python/LICENSE"));
    }
    assert_clean(
        others,
        "the version and licence must match the root's; copy them where a tool needs them",
    );
}

#[test]
fn workspace_crates_require_the_current_version_of_each_other() {
    let manifest = read(&root().join("Cargo.toml"));
    let version = format!("version = \"{}\"", env!("CARGO_PKG_VERSION"));
    // Cargo would also accept an older version requirement.
    let older = section(&manifest, "[workspace.dependencies]")
        .into_iter()
        .filter(|line| line.contains("path = ") && !line.contains(&version))
        .map(|line| format!("Cargo.toml: {line}"))
        .collect();
    assert_clean(older, "all crates are released together");
}

#[test]
fn every_public_method_of_the_rust_client_has_an_example() {
    let mut files = rust_files();
    // The facade is unstable; the error types are defined by the coordinator crate.
    let exported = [
        "crates/coordinator/src/error.rs",
        "crates/coordinator/src/op_id.rs",
    ];
    files.retain(|TextFile { path, .. }| {
        let is_facade = path.starts_with("client-core/src/facade/");
        path.starts_with("client-core/src/") && !is_facade || exported.contains(&path.as_str())
    });
    let mut without = Vec::new();
    let mut methods = 0;
    let mut has_example = false;
    for (place, line) in files.iter().flat_map(|file| numbered_lines(file)) {
        let code = line.trim_start();
        let declared = line
            .strip_prefix("    pub ")
            .and_then(|rest| rest.split('(').next());
        if declared.is_some_and(|declared| declared.contains("fn ")) {
            methods += 1;
            if !has_example {
                without.push(format!("{place}: {code}"));
            }
        }
        let is_above_a_method = code.starts_with("///") || code.starts_with('#');
        let suffices = code.starts_with("/// ```") || code == "#[doc(hidden)]";
        has_example = is_above_a_method && (has_example || suffices);
    }
    assert!(methods > 60, "{methods}");
    assert_clean(without, "add a doc example, which `make test-doc` runs");
}

#[test]
fn bindings_use_only_the_facade_and_its_result_types() {
    let mut files = source_files();
    files.retain(|file| file.path.starts_with("bindings/"));
    let mut others = Vec::new();
    let mut used = BTreeSet::new();
    for TextFile { path, text } in &files {
        if path.ends_with(".rs") {
            let names = names_in("annulet::", text);
            let strange = names
                .iter()
                .filter(|name| !NAMES_FOR_BINDINGS.contains(name));
            others.extend(strange.map(|name| format!("{path}: annulet::{name}")));
            used.extend(names);
        } else if path.ends_with("/Cargo.toml") {
            let crates = text.lines().filter(|line| line.starts_with("annulet-"));
            others.extend(crates.map(|line| format!("{path}: {line}")));
        }
    }
    assert_clean(
        others,
        "a binding only translates: routing, retries, merging and defaults belong in the core",
    );
    assert!(used.len() > 5, "{used:?}");
}

#[test]
fn the_operators_guide_names_every_metric_and_every_limit() {
    let pages = tracked_files().into_iter();
    let pages = pages.filter(|file| file.path.starts_with("docs/operations/"));
    let guide: String = pages.map(|file| file.text).collect();
    let metrics_page = read(&root().join("docs/operations/metrics.md"));
    let reference = metrics_page + &read(&root().join("docs/operations/settings.md"));
    let sources = rust_files().into_iter();
    let sources = sources.filter(|file| file.path.starts_with("server/src/metrics"));
    let metrics: String = sources.map(|file| file.text).collect();
    // A name is the first quoted word after a registration. Per-bucket metrics are in tables.
    let registered = metrics.split(".register(").skip(1);
    let registered = registered.filter(|call| !call.starts_with("name,"));
    let of_buckets = metrics
        .split('"')
        .filter(|text| text.starts_with("bucket_"));
    let names = registered
        .filter_map(|call| call.split('"').nth(1))
        .chain(of_buckets);
    let metrics = names.map(|name| format!("annulet_{name}"));
    let config = read(&root().join("server/src/config.rs"));
    let (_, limits) = config.split_once("pub struct Limits {").expect("limits");
    let (limits, _) = limits
        .split_once("\n}")
        .expect("the end of `Limits` was not found");
    let fields = limits.lines().filter_map(|line| {
        let (name, _) = line.trim().strip_prefix("pub ")?.split_once(':')?;
        Some(format!("`limits.{name}`"))
    });
    let all: Vec<_> = metrics.chain(fields).collect();
    assert!(all.len() > 50, "{all:?}");
    let words = guide.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    // The names of two package files, a field of a backup's manifest, and the metrics of backups.
    let others = [
        "annulet_",
        "annulet_cli",
        "annulet_version",
        "annulet_backup_last_start_timestamp_seconds",
        "annulet_backup_prune_failed",
        "annulet_backups_damaged",
    ];
    let named = words.filter(|word| word.starts_with("annulet_") && !others.contains(word));
    // The compatibility tests compare this list with a running gateway.
    let frozen = read(&root().join("tests/compat/names/metrics.txt"));
    let of_gateway: Vec<_> = frozen
        .lines()
        .filter(|name| name.starts_with("annulet_gateway_") && !name.contains([' ', '{']))
        .collect();
    let is_unknown = |word: &&str| {
        let name = word.strip_suffix("_total").unwrap_or(word);
        !all.iter().any(|known| known == name) && !of_gateway.contains(word)
    };
    let undocumented = of_gateway.iter().filter(|name| !guide.contains(*name));
    assert_clean(
        undocumented.map(ToString::to_string).collect(),
        "docs/operations/gateway.md lists every metric of the gateway",
    );
    let unknown = named.filter(is_unknown).map(str::to_owned);
    let missing = all
        .iter()
        .filter(|name| !reference.contains(*name))
        .cloned();
    assert_clean(
        missing.chain(unknown).collect(),
        "metrics.md and settings.md list every metric and limit, and no page names another",
    );
}

#[test]
fn every_reference_to_a_document_or_heading_resolves() {
    let files = tracked_files();
    let headings: BTreeMap<&str, BTreeSet<String>> = files
        .iter()
        .filter(|file| file.path.ends_with(".md"))
        .map(|file| (file.path.as_str(), anchors(&file.text)))
        .collect();
    let root = root();
    let mut broken = Vec::new();
    let mut with_heading = 0;
    for file in &files {
        let is_markdown = headings.contains_key(file.path.as_str());
        for (place, line) in numbered_lines(file) {
            let mut references = documents(line);
            if is_markdown {
                references.extend(links(&file.path, line));
            }
            for reference in references {
                let (path, heading) = reference.split_once('#').unwrap_or((&reference[..], ""));
                let known = headings.get(path);
                let is_there = match heading {
                    "" => root.join(path).exists(),
                    _ => known.is_some_and(|known| known.contains(heading)),
                };
                with_heading += usize::from(!heading.is_empty());
                if !is_there {
                    broken.push(format!("{place}: there is no {reference}"));
                }
            }
        }
    }
    assert!(
        with_heading > 20,
        "only {with_heading} references name a heading"
    );
    assert_clean(
        broken,
        "a reference must name a page and a heading that exist",
    );
}

#[test]
fn no_file_names_a_path_outside_the_repository() {
    let outside = tracked_files()
        .iter()
        .flat_map(|file| numbered_lines(file))
        .filter(|(_, line)| EXTERNAL_PATHS.iter().any(|place| line.contains(place)))
        .map(|(place, line)| format!("{place}: {}", line.trim()))
        .collect();
    assert_clean(outside, "the project must work wherever it is checked out");
}

#[test]
fn the_list_of_files_is_not_empty() {
    let paths: BTreeSet<String> = tracked_files().into_iter().map(|file| file.path).collect();
    for known in [
        "Cargo.toml",
        "crates/protocol/src/lib.rs",
        "tests/repo-checks/tests/tidy.rs",
    ] {
        assert!(
            paths.contains(known),
            "{known} is missing: the other tests would check nothing"
        );
    }
}

/// A text file of the project, with its path from the root.
struct TextFile {
    path: String,
    text: String,
}

#[track_caller]
fn assert_clean(violations: Vec<String>, rule: &str) {
    let count = violations.len();
    assert!(
        count == 0,
        "{rule}; {count} found:\n  {}",
        violations.join("\n  ")
    );
}

fn root() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests
        .ancestors()
        .nth(2)
        .expect("the crate must be two levels below the repository root")
        .to_path_buf()
}

fn read(path: &Path) -> String {
    let bytes = std::fs::read(path).expect("cannot read a listed file");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The name and features of each dependency of the crate on this platform.
fn dependencies(package: &str) -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args(["tree", "--offline", "--edges", "normal", "--prefix", "none"])
        .args(["--package", package, "--format", "{p}|{f}"])
        .output()
        .expect("cannot start cargo");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "cargo tree of {package} failed: {errors}"
    );

    let mut found = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let (name_and_version, features) = line.split_once('|').expect("the line has no `|`");
        let name = name_and_version
            .split(' ')
            .next()
            .expect("split yields at least one part");
        // A package that appears in the tree a second time is marked with an asterisk.
        let features = features.trim_end_matches("(*)").trim().split(',');
        found
            .entry(name.to_owned())
            .or_insert_with(BTreeSet::new)
            .extend(features.map(str::to_owned));
    }
    assert!(
        found.contains_key(package),
        "cargo tree of {package} does not name {package}"
    );
    found
}

/// The project's text files: those that git tracks or would track. Without git, all files outside
/// the directories that tools generate.
fn tracked_files() -> Vec<TextFile> {
    let root = root();
    let listed = Command::new("git")
        .current_dir(&root)
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .output()
        .ok()
        .filter(|output| output.status.success());
    let mut paths = match listed {
        Some(output) => String::from_utf8_lossy(&output.stdout)
            .split_terminator('\0')
            .map(str::to_owned)
            .collect(),
        None => walk(&root, ""),
    };
    paths.sort();
    paths.dedup();
    paths
        .into_iter()
        .filter(|path| root.join(path).is_file())
        .map(|path| TextFile {
            text: read(&root.join(&path)),
            path,
        })
        .filter(|file| !file.text.contains('\0'))
        .collect()
}

fn walk(root: &Path, directory: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(root.join(directory)).expect("cannot open the directory") {
        let name = entry.expect("cannot list the directory").file_name();
        let name = name.to_string_lossy();
        if GENERATED_DIRECTORIES.contains(&name.as_ref()) {
            continue;
        }
        let path = if directory.is_empty() {
            name.into_owned()
        } else {
            format!("{directory}/{name}")
        };
        if root.join(&path).is_dir() {
            paths.extend(walk(root, &path));
        } else {
            paths.push(path);
        }
    }
    paths
}

fn source_files() -> Vec<TextFile> {
    let is_source = |path: &str| {
        let extension = Path::new(path)
            .extension()
            .and_then(|extension| extension.to_str());
        extension.is_some_and(|extension| SOURCE_EXTENSIONS.contains(&extension))
            || path.ends_with("Makefile")
            || path.ends_with(".mk")
            || path.starts_with(".ci/")
    };
    tracked_files()
        .into_iter()
        .filter(|file| is_source(&file.path) && !file.path.starts_with(GENERATED_SWIFT))
        .collect()
}

fn rust_files() -> Vec<TextFile> {
    source_files()
        .into_iter()
        .filter(|file| file.path.ends_with(".rs"))
        .collect()
}

fn numbered_lines(file: &TextFile) -> Vec<(String, &str)> {
    let number = |(index, line)| (format!("{}:{}", file.path, index + 1), line);
    file.text.lines().enumerate().map(number).collect()
}

/// The anchors of a Markdown file's headings, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    // Skip fenced code, whose comments look like headings.
    let parts = text.split("\n```").step_by(2);
    let headings = parts
        .flat_map(str::lines)
        .filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let letters = title
            .chars()
            .map(|letter| if letter == ' ' { '-' } else { letter });
        let stays = |letter: &char| letter.is_alphanumeric() || matches!(letter, '-' | '_');
        letters.filter(stays).collect()
    };
    headings.map(anchor).collect()
}

/// The targets of a Markdown line's links within the repository, as paths from the root.
fn links(path: &str, line: &str) -> Vec<String> {
    let targets = line
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let inside = targets.filter(|target| !target.contains(':'));
    let absolute = |target: &str| {
        if target.starts_with('#') {
            return format!("{path}{target}");
        }
        let mut parts: Vec<&str> = path.split('/').collect();
        parts.pop();
        for part in target.split('/') {
            match part {
                ".." => _ = parts.pop(),
                _ => parts.push(part),
            }
        }
        parts.join("/")
    };
    inside.map(absolute).collect()
}

/// The documentation pages that a line of any file names, with or without a heading.
fn documents(line: &str) -> Vec<String> {
    let is_of_path = |letter: char| letter.is_alphanumeric() || "/.#-_".contains(letter);
    let words = line.split(|letter: char| !is_of_path(letter));
    let named = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
    named
        .map(|word| word.trim_end_matches('.').to_owned())
        .collect()
}

/// The names that follow a path prefix such as `crate::`, alone or in braces.
fn names_in<'a>(prefix: &str, text: &'a str) -> Vec<&'a str> {
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let mut names = Vec::new();
    for rest in text.split(prefix).skip(1) {
        match rest.strip_prefix('{') {
            Some(list) => {
                let list = list.split('}').next().unwrap_or_default();
                let listed = list.split(',').map(str::trim);
                let listed = listed.filter_map(|path| path.split("::").next());
                names.extend(listed.filter(|name| !name.is_empty()));
            }
            None => names.extend(rest.split(is_end).next()),
        }
    }
    names
}

/// The lines of a manifest between a section's heading and the next heading.
fn section<'a>(manifest: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = manifest.lines().skip_while(|line| *line != heading).skip(1);
    let lines: Vec<&str> = lines.take_while(|line| !line.starts_with('[')).collect();
    assert!(!lines.is_empty(), "Cargo.toml has no section {heading}");
    lines
}

const FILE_LINES_MAX: usize = 800;
const LINE_COLUMNS_MAX: usize = 100;
const GENERATED_SWIFT: &str = "bindings/swift/Sources/AnnuletCore/";

/// The modules of the server, from the top. A module imports none from an earlier layer.
const SERVER_LAYERS: &[&[&str]] = &[
    &["server"],
    &["http"],
    &["state", "metadata", "peers", "background", "delegate"],
    &["pipeline", "meters"],
    &[
        "storage",
        "disk",
        "config",
        "cluster_file",
        "error",
        "tls",
        "access",
        "metrics",
        "log",
        "budget",
        "memory",
        "clock",
        "random",
        "net",
        "descriptors",
        "scheduling",
    ],
];

const PURE_CRATES: [&str; 6] = [
    "annulet-coordinator",
    "annulet-protocol",
    "annulet-ring",
    "annulet-replica",
    "annulet-history",
    "annulet-redis",
];

/// The allowed dependencies of the pure crates. Before adding one, check that at run time it uses
/// no threads, files, sockets, clock or randomness of its own.
const PURE_DEPENDENCIES: &[&str] = &[
    // Workspace crates.
    "annulet-coordinator",
    "annulet-history",
    "annulet-protocol",
    "annulet-redis",
    "annulet-replica",
    "annulet-ring",
    // Data and its encoding.
    "bytes",
    "hashbrown",
    "litemap",
    "num-traits",
    "rmp",
    "rmp-serde",
    "serde",
    "serde_bytes",
    "serde_core",
    "smallvec",
    // Hashes.
    "sha1_smol",
    "xxhash-rust",
    // Explicitly seeded generators.
    "ppv-lite86",
    "rand",
    "rand_chacha",
    "rand_core",
    "zerocopy",
    // Errors, and derives that run in the compiler only.
    "proc-macro2",
    "quote",
    "serde_derive",
    "syn",
    "thiserror",
    "thiserror-impl",
    "unicode-ident",
    "zerocopy-derive",
];

/// The JSON dependencies, which only the history crate may use. `foldhash` draws a random seed, but
/// only for maps whose order does not depend on it.
const JSON_DEPENDENCIES: &[&str] = &[
    "base64",
    "equivalent",
    "foldhash",
    "hashbrown",
    "indexmap",
    "itoa",
    "memchr",
    "serde_json",
    "zmij",
];

/// The client's names that bindings may use: the façade, and the result types of its operations.
const NAMES_FOR_BINDINGS: [&str; 9] = [
    "Entry",
    "Error",
    "ErrorKind",
    "Resolved",
    "Result",
    "ScanEntry",
    "Statistics",
    "Written",
    "facade",
];

const SOURCE_EXTENSIONS: &[&str] = &[
    "rs", "py", "pyi", "js", "cjs", "mjs", "ts", "mts", "swift", "sh", "toml", "yml", "yaml",
];

const GENERATED_DIRECTORIES: &[&str] = &[
    ".annulet",
    ".build",
    ".git",
    ".venv",
    "AnnuletCore",
    "__pycache__",
    "annuletFFI",
    "dist",
    "node_modules",
    "target",
];

/// Each is written in two parts, so that this file passes its own check.
const LEFTOVERS: &[&str] = &[
    concat!("dbg", "!("),
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
];

const EXTERNAL_PATHS: &[&str] = &[
    concat!("/wo", "rk/"),
    concat!("../sh", "ared"),
    concat!("/ro", "ot/"),
];
