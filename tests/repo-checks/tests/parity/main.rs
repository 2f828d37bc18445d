//! API parity checks. The façade covers the Rust client's application API, every language's package
//! covers the façade, each README documents it, and the conformance cases exercise all of it. These
//! tests detect a method, option or error kind that is missing from any of them. Each package's own
//! tests check that it implements its type declarations.

mod cases;
mod tables;
mod words;

use annulet_coordinator::ErrorKind;
use std::collections::BTreeSet;
use std::path::Path;

/// The package of one language binding.
struct Language {
    name: &'static str,
    /// The files that declare its API.
    types: &'static [&'static str],
    /// How a class is declared there.
    class: fn(&str) -> String,
    /// How a function is declared, given its name in the façade.
    function: fn(&str) -> String,
    /// The prefix of a method declaration, which never occurs in prose about the method.
    before_method: &'static str,
    /// How a call is written up to its arguments, given its name in the façade.
    call: fn(&str) -> String,
    /// The text that follows the parameters of a call.
    after_parameters: &'static str,
    /// How an option or a result field is spelled, given its name in the façade.
    spelled: fn(&str) -> String,
    /// The text that follows an option's name in a declaration.
    behind_option: &'static str,
    /// The text before and after an entry field's name in a declaration.
    around_field: [&'static str; 2],
    /// How an error kind is written.
    kind: fn(&str) -> String,
}

const LANGUAGES: [Language; 3] = [
    Language {
        name: "Python",
        types: &[
            "bindings/python/python/annulet/__init__.pyi",
            "bindings/python/python/annulet/_annulet.pyi",
        ],
        class: |name| format!("\nclass {name}:"),
        function: |name| match name {
            "connect" => "\ndef connect(".into(),
            // The package re-exports these from the native module.
            _ => format!("\nfrom ._annulet import {name} as {name}\n"),
        },
        before_method: "\n    def ",
        call: |name| format!("{name}("),
        after_parameters: ") -> ",
        spelled: |name| name.strip_suffix("_ms").unwrap_or(name).into(),
        behind_option: ": ",
        around_field: ["def ", "("],
        kind: |name| format!("\nfrom ._errors import {name} as {name}\n"),
    },
    Language {
        name: "Node",
        types: &["bindings/node/index.d.ts"],
        class: |name| format!("\nexport declare class {name} "),
        function: |name| format!("\nexport declare function {}(", camel(name)),
        before_method: "\n  ",
        call: |name| format!("{}(", camel(name)),
        after_parameters: "): ",
        spelled: camel,
        behind_option: "?: ",
        around_field: ["readonly ", ": "],
        kind: |name| format!("\n  | '{name}'\n"),
    },
    Language {
        name: "Swift",
        types: &[
            "bindings/swift/Sources/Annulet/AnnuletError.swift",
            "bindings/swift/Sources/Annulet/Bucket.swift",
            "bindings/swift/Sources/Annulet/Client.swift",
            "bindings/swift/Sources/Annulet/Entry.swift",
            "bindings/swift/Sources/Annulet/Merges.swift",
        ],
        class: |name| match name {
            "Entry" | "ScanEntry" => format!("\npublic struct {name}: "),
            _ => format!("\npublic final class {name}: "),
        },
        function: |name| format!("\npublic func {}(", camel(name)),
        before_method: "\n    public func ",
        call: |name| match name {
            // UniFFI reserves `close` for releasing a handle.
            "close" => "shutdown(".into(),
            "put_if_version" => "put(\n        _ key: some Key, _ value: Data, ifVersion".into(),
            "session" => "session()".into(),
            "session_from" => "session(from".into(),
            _ => format!("{}(", camel(name)),
        },
        after_parameters: ") ",
        spelled: |name| camel(name.strip_suffix("_ms").unwrap_or(name)).replace("Ttl", "TTL"),
        behind_option: ": ",
        around_field: ["public let ", ": "],
        kind: |name| format!("= \"{name}\"\n"),
    },
];

/// The result types of reads and scans, and the files of the Rust client that declare them.
const ENTRIES: [(&str, &str); 2] = [
    ("Entry", "client-core/src/options.rs"),
    ("ScanEntry", "client-core/src/scan.rs"),
];
/// Multi-step operations of the façade, and the single call that wraps each in a package.
const STEPS: [(&str, &str); 3] = [
    ("begin_fill", "get_or_compute"),
    ("begin_update", "update"),
    ("begin_merge", "get_merged"),
];
/// Options that the packages expose as a separate method, and that method.
const METHODS_FOR_OPTIONS: [(&str, &str); 1] = [("keys_only", "scan_entries")];
/// Options that do not apply to a method. Strong buckets take no level, other modes no `stale`, and
/// a delete no expiry. Only puts and deletes of siblings take a context.
const INAPPLICABLE_OPTIONS: [(&str, &[&str]); 15] = [
    // These two are arguments.
    ("lock", &["ttl_ms"]),
    ("resolve", &["op_id"]),
    ("clear", &["ttl_ms", "expires_at_ms", "context"]),
    ("delete_group", &["ttl_ms", "expires_at_ms", "context"]),
    ("delete_prefix", &["ttl_ms", "expires_at_ms", "context"]),
    ("remove", &["level", "ttl_ms", "expires_at_ms", "context"]),
    ("begin_merge", &["stale"]),
    ("begin_update", &["level", "context"]),
    ("delete", &["ttl_ms", "expires_at_ms"]),
    (
        "delete_if_version",
        &["level", "ttl_ms", "expires_at_ms", "context"],
    ),
    ("multi_delete", &["ttl_ms", "expires_at_ms", "context"]),
    ("multi_put", &["context"]),
    ("put_if_absent", &["level", "context"]),
    ("put_if_version", &["level", "context"]),
    ("touch", &["context"]),
];

/// The only methods to which `keep_ttl` applies.
const KEEPING_TTL: [&str; 2] = ["begin_update", "put_if_version"];

/// Default values that mean "not set". Swift's `#isolation` is the caller's actor.
const UNSET_DEFAULTS: [&str; 5] = ["None", "False", "nil", "false", "#isolation"];

/// Methods that only Rust and the CLI offer. `docs/internals/bindings.md` gives the reasons.
const RUST_ONLY: [(&str, &[&str]); 4] = [
    (
        "Bucket",
        &[
            // The multi-key calls of the packages already take every type of key.
            "delete_many",
            "get_many",
            "put_many",
            // In the packages it is an option of `delete_prefix`.
            "delete_prefix_across_groups",
            "get_limited",
            "head",
            "last_version",
            "mode",
            "name",
            "default_timeout",
            "now_ms",
            "put_json",
            "read_scanned",
            "set_expiry",
        ],
    ),
    ("Entry", &["siblings_with_expiry", "text", "json"]),
    (
        "ScanEntry",
        &["siblings_with_expiry", "text", "json", "revision"],
    ),
    (
        "Client",
        &[
            "accept_loss",
            "announce_clear",
            "cancel_removal",
            "prepare_stop",
            "compact",
            "top_keys",
            "trust_clocks",
            "bucket_spec",
            // In the packages it is an option of `create_bucket`.
            "create_bucket_with_grace",
            "feature_status",
            "find_bucket",
            "hints",
            "is_node_ready",
            "is_scoped",
            "mark_bulk",
            "members",
            "move_bucket_ignoring_space",
            "newest_view",
            "node_metrics",
            "plan",
            "plan_bucket_move",
            "plan_loss",
            "plan_recovery",
            "progress",
            "recover",
            "remove_member",
            "repair_status",
            "revoke",
            "safe_to_stop",
            "set_allowed_regions",
            "set_auto_remove",
            // In the packages it is an option of `set_bucket`.
            "set_bucket_regions",
            "set_list_length",
            "set_maintenance",
            "set_member",
            "start_repair",
            "summary",
            "view",
            // In the packages it is an option of `connect`.
            "with_circuit_breaker",
        ],
    ),
];

fn camel(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let (initial, rest) = word.split_at(1);
        name + &initial.to_uppercase() + rest
    })
}

fn root() -> &'static Path {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests
        .ancestors()
        .nth(2)
        .expect("the crate must be two levels below the repository root")
}

fn read(path: &str) -> String {
    let text = std::fs::read_to_string(root().join(path));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A method of one of the façade's handles.
struct Method {
    class: String,
    name: String,
    /// The options that it reads.
    options: Vec<String>,
}

impl Method {
    /// The package call that corresponds to this method, or that wraps it as a step.
    fn call(&self) -> &str {
        let one_call = STEPS.iter().find(|(begin, _)| *begin == self.name);
        one_call.map_or(self.name.as_str(), |(_, name)| name)
    }

    /// The options that apply to this method.
    fn meant_options(&self) -> Vec<String> {
        let meaningless = INAPPLICABLE_OPTIONS
            .iter()
            .find(|(method, _)| *method == self.name);
        let meaningless = meaningless.map_or(&[][..], |(_, options)| options);
        let options = self.options.iter().cloned();
        let meant = options.filter(|option| !meaningless.contains(&option.as_str()));
        let keeps_ttl = KEEPING_TTL.contains(&self.name.as_str());
        // The call reads this option itself.
        let own = (self.name == "delete_prefix").then(|| "across_groups".to_owned());
        meant
            .filter(|option| option != "keep_ttl" || keeps_ttl)
            .chain(own)
            .collect()
    }
}

fn methods() -> Vec<Method> {
    let mut methods = Vec::new();
    for file in ["client.rs", "bucket.rs"] {
        let text = read(&format!("client-core/src/facade/{file}"));
        for block in text.split("\nimpl ").skip(1) {
            let class = block.split([' ', '<']).next().unwrap_or_default();
            for declared in block.split("    pub ").skip(1) {
                let declared = declared.strip_prefix("async ").unwrap_or(declared);
                let Some(rest) = declared.strip_prefix("fn ") else {
                    continue;
                };
                let signature = rest.split(" {\n").next().unwrap_or_default();
                let words = signature.split([' ', ',', '(', ')', '<', '>', ':', '\n']);
                let options = words.clone().find(|word| word.ends_with("Options"));
                let body = rest.split("\n    }\n").next().unwrap_or_default();
                methods.push(Method {
                    class: class.to_owned(),
                    name: rest.split(['(', '<']).next().unwrap_or_default().to_owned(),
                    options: options.map_or_else(|| options_read_in(body), fields),
                });
            }
        }
    }
    let calls = read("client-core/src/facade/calls.rs");
    for class in ["Bucket", "Client"] {
        let function = format!("\nasync fn call_{}(", class.to_lowercase());
        let (_, rest) = calls.split_once(&function).expect("the dispatch of calls");
        let body = rest.split("\n}\n").next().unwrap_or_default();
        methods.extend(body.split("\n        \"").skip(1).map(|arm| Method {
            class: class.to_owned(),
            name: arm.split('"').next().unwrap_or_default().to_owned(),
            options: options_read_in(arm),
        }));
    }
    methods
}

/// The fields that the conversions of a `Request` read, of those that this code calls.
fn options_read_in(code: &str) -> Vec<String> {
    let text = read("client-core/src/facade/request.rs");
    let conversions = text.split("\n    pub(super) fn ").skip(1);
    let is_called = |conversion: &&str| {
        let name = conversion.split('(').next().unwrap_or_default();
        code.contains(&format!("request.{name}()"))
    };
    let mut options = BTreeSet::new();
    for conversion in conversions.filter(is_called) {
        let body = conversion.split("\n    }\n").next().unwrap_or_default();
        let body: String = body.split_whitespace().collect();
        let is_end = |letter: char| letter != '_' && !letter.is_alphanumeric();
        let field = |rest: &str| rest.split(is_end).next().map(str::to_owned);
        options.extend(body.split("self.").skip(1).filter_map(field));
    }
    Vec::from_iter(options)
}

/// The façade's free functions, which operate on plain types.
fn functions() -> Vec<String> {
    let text = read("client-core/src/facade/merges.rs");
    let declared = text.split("\npub fn ").skip(1);
    let name = |rest: &str| rest.split('(').next().unwrap_or_default().to_owned();
    declared.map(name).collect()
}

/// The fields of one of the façade's structs.
fn fields(name: &str) -> Vec<String> {
    match name {
        "ConnectOptions" => fields_in("client-core/src/facade/connect.rs", name),
        _ => fields_in("client-core/src/facade/options.rs", name),
    }
}

/// The fields of a struct of this file.
fn fields_in(file: &str, name: &str) -> Vec<String> {
    let text = read(file);
    let start = [
        format!("pub struct {name} {{"),
        format!("pub struct {name}<'a> {{"),
    ];
    let body = start
        .iter()
        .find_map(|start| text.split_once(start.as_str()));
    let (body, _) = body
        .and_then(|(_, rest)| rest.split_once("\n}"))
        .expect("the struct was not found");
    let field = |line: &str| {
        Some(
            line.trim()
                .strip_prefix("pub ")?
                .split_once(':')?
                .0
                .to_owned(),
        )
    };
    body.lines().filter_map(field).collect()
}

impl Language {
    /// The declaration of a class, up to the next line that is not indented.
    fn class_of<'a>(&self, types: &'a str, name: &str) -> &'a str {
        let (_, rest) = types
            .split_once((self.class)(name).as_str())
            .unwrap_or_default();
        let mut ends = rest.match_indices('\n').map(|(at, _)| at);
        let end = ends.find(|at| !rest[at + 1..].starts_with([' ', '\n']));
        end.map_or(rest, |end| &rest[..end])
    }

    /// How a method of a class is declared, by its name in the façade.
    fn method(&self, call: &str) -> String {
        format!("{}{}", self.before_method, (self.call)(call))
    }

    /// A method's declaration in a package, and the part of the types that must contain it.
    fn declared<'a>(&self, types: &'a str, method: &Method) -> (String, &'a str) {
        match method.call() {
            "connect" => ((self.function)("connect"), types),
            call => (self.method(call), self.class_of(types, &method.class)),
        }
    }

    /// The parameters of the declared call, including the fields of the option types that it names.
    fn parameters(&self, types: &str, scope: &str, declared: &str) -> String {
        let (_, rest) = scope.split_once(declared).unwrap_or_default();
        let given = rest.split(self.after_parameters).next().unwrap_or_default();
        let mut all = given.to_owned();
        let mut named: Vec<_> = words(given);
        while let Some(name) = named.pop() {
            let declared = types.split_once(&format!("export interface {name} "));
            let Some((_, body)) = declared.filter(|_| name.ends_with("Options")) else {
                continue;
            };
            let body = body.split('}').next().unwrap_or_default();
            named.extend(words(body.lines().next().unwrap_or_default()));
            all += body;
        }
        all
    }
}

fn words(text: &str) -> Vec<&str> {
    text.split(|letter: char| !letter.is_alphanumeric())
        .collect()
}

/// The public methods of the Rust client's types: class and name, as the façade names them.
fn methods_of_rust() -> BTreeSet<(String, String)> {
    let mut methods = BTreeSet::new();
    let mut directories = vec![String::from("client-core/src")];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(root().join(&directory)).expect("cannot open the directory")
        {
            let entry = entry.expect("cannot list the directory");
            let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
            // Skip the facade, which these methods are compared with.
            if path.ends_with(".rs") {
                methods.extend(methods_in(&read(&path)));
            } else if !path.ends_with("/facade") {
                directories.push(path);
            }
        }
    }
    methods
}

fn methods_in(text: &str) -> Vec<(String, String)> {
    let mut methods = Vec::new();
    for class in ["Bucket", "Client", "Session", "Entry", "ScanEntry"] {
        for block in text.split(&format!("\nimpl {class} {{\n")).skip(1) {
            let block = block.split("\n}").next().unwrap_or_default();
            let declared = block.lines().filter_map(|line| {
                let public = line.strip_prefix("    pub ")?;
                let name = public.strip_prefix("async ").unwrap_or(public);
                name.strip_prefix("fn ")?.split(['(', '<']).next()
            });
            // A `_with` variant is the same method with options.
            let declared = declared.map(|name| name.strip_suffix("_with").unwrap_or(name));
            let in_steps = |name: &str| {
                let steps = STEPS.iter().find(|(_, call)| *call == name);
                steps.map_or(name, |(begin, _)| begin).to_owned()
            };
            methods.extend(declared.map(|name| (class.to_owned(), in_steps(name))));
        }
    }
    methods
}

#[test]
fn the_facade_has_every_method_of_the_rust_client_that_applications_call() {
    let ours = methods_of_rust();
    assert!(ours.len() > 30, "{ours:?}");
    let facade = methods()
        .into_iter()
        .map(|method| (method.class, method.name));
    let facade: BTreeSet<_> = facade.collect();
    let excepted = RUST_ONLY.iter().flat_map(|(class, names)| {
        let named = |name: &&str| ((*class).to_owned(), (*name).to_owned());
        names.iter().map(named)
    });
    let lacking: BTreeSet<_> = ours.difference(&facade).cloned().collect();
    assert_eq!(
        lacking,
        excepted.collect(),
        "left: missing from the façade; right: expected to be missing. Add the method to the \
         façade and the packages, or explain in `RUST_ONLY` and docs/internals/bindings.md why it \
         is not for applications"
    );
}

#[test]
fn every_language_has_every_method_option_and_kind_of_error() {
    let methods = methods();
    assert!(methods.len() > 25);
    let mut lacking = Vec::new();
    let mut checked = 0;
    for language in &LANGUAGES {
        let types: String = language.types.iter().copied().map(read).collect();
        let mut expect = |what: String, written: &str, found: &str| {
            checked += 1;
            if !found.contains(written) {
                lacking.push(format!("{}: {what} (`{written}`)", language.name));
            }
        };
        for method in &methods {
            let class = &method.class;
            let call = method.call();
            let (declared, scope) = language.declared(&types, method);
            expect(format!("{class}.{call}"), &declared, scope);
            for field in method.meant_options() {
                let instead = METHODS_FOR_OPTIONS
                    .iter()
                    .find(|(option, _)| *option == field);
                if let Some((_, method)) = instead {
                    expect(field, &language.method(method), scope);
                    continue;
                }
                let taken = language.parameters(&types, scope, &declared);
                let option = (language.spelled)(&field);
                let option = format!(" {option}{}", language.behind_option);
                expect(format!("{field} of {call}"), &option, &taken);
            }
        }
        for name in functions() {
            let declared = (language.function)(&name);
            expect(name, &declared, &types);
        }
        for kind in ErrorKind::ALL {
            expect(
                "a kind of error".into(),
                &(language.kind)(kind.as_str()),
                &types,
            );
        }
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
    assert!(checked > 500, "{checked}");
}

#[test]
fn no_language_has_a_default_of_its_own() {
    let mut own = Vec::new();
    let mut checked = 0;
    // Node's types declare no defaults. `surface.test.mjs` checks its calls without options.
    for language in LANGUAGES.iter().filter(|language| language.name != "Node") {
        let types: String = language.types.iter().copied().map(read).collect();
        for method in methods() {
            let (declared, scope) = language.declared(&types, &method);
            let parameters = language.parameters(&types, scope, &declared);
            // The core returns each key's result, and only a package can raise it.
            let parameters = parameters.replace("raise_on_error: Literal[True] = True", "");
            let parameters = parameters.replace("throwOnError: Bool = true", "");
            for value in parameters.split(" = ").skip(1) {
                let value = value.split([',', ')', '\n']).next().unwrap_or_default();
                checked += 1;
                if !UNSET_DEFAULTS.contains(&value) {
                    own.push(format!("{}: {} = {value}", language.name, method.call()));
                }
            }
        }
    }
    assert!(
        own.is_empty(),
        "defaults must be left to the core:\n{}",
        own.join("\n")
    );
    assert!(checked > 100, "{checked}");
}

#[test]
fn every_language_exposes_every_entry_field() {
    let mut lacking = Vec::new();
    for language in &LANGUAGES {
        let types: String = language.types.iter().copied().map(read).collect();
        for (name, file) in ENTRIES {
            let declared = language.class_of(&types, name);
            for field in fields_in(file, name) {
                let [before, behind] = language.around_field;
                let written = format!("{before}{}{behind}", (language.spelled)(&field));
                if !declared.contains(&written) {
                    lacking.push(format!("{}: {name}.{field} (`{written}`)", language.name));
                }
            }
        }
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
}
