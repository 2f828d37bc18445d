//! Compares the API tables in the packages' READMEs with the calls that the packages have.

use super::{LANGUAGES, Language, METHODS_FOR_OPTIONS, Method, functions, methods, read};
use annulet_coordinator::ErrorKind;
use std::collections::BTreeSet;

/// The sections that each README must have, by the prefix of their headings.
const SECTIONS: [&str; 5] = [
    "Install\n",
    "Quick start\n",
    "API\n",
    "Errors\n",
    "Cancellation, ",
];

/// Calls that a README shows in a newer form: the language, the facade's name and that form.
const PREFERRED: [(&str, &str, &str); 6] = [
    ("Rust", "create_bucket", "create_bucket_with("),
    ("Rust", "set_bucket", "set_bucket_with("),
    ("Rust", "multi_delete", "delete_many("),
    ("Rust", "multi_get", "get_many("),
    ("Rust", "multi_put", "put_many("),
    ("Swift", "put_if_version", "put(key, value, ifVersion:"),
];

/// The option that decides whether a multi-key call raises, and the calls that have it. In Swift,
/// the `Result` of a read cannot be mistaken for a value.
const RAISING: [(&str, &str, &str); 4] = [
    ("Python", "multi_", "raise_on_error"),
    ("Node", "multi_", "throwOnError"),
    ("Swift", "multi_put", "throwOnError"),
    ("Swift", "multi_delete", "throwOnError"),
];

/// A call of a handle.
struct Call {
    /// The handle's name, as the tables write it: `client`, `bucket` or `session`.
    handle: String,
    /// The call's prefix: its name, and any argument labels that are part of the name.
    text: String,
    options: BTreeSet<String>,
}

#[test]
fn readmes_list_exactly_the_calls_and_options_of_each_package() {
    let mut wrong = compare("client-core/README.md", calls_of_rust());
    for language in &LANGUAGES {
        let readme = format!("bindings/{}/README.md", language.name.to_lowercase());
        wrong.extend(compare(&readme, calls_of(language)));
        // Free functions have no table, but a section with an example.
        let text = read(&readme);
        let called = functions().into_iter().map(|name| (language.call)(&name));
        let lacking = called.filter(|call| !text.contains(call.as_str()));
        wrong.extend(lacking.map(|call| format!("{readme}: no example of `{call}`")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn readmes_have_the_required_sections_and_error_kinds_are_documented() {
    let mut lacking = Vec::new();
    let directories =
        LANGUAGES.map(|language| format!("bindings/{}", language.name.to_lowercase()));
    for directory in directories.into_iter().chain(["client-core".to_owned()]) {
        let text = read(&format!("{directory}/README.md"));
        let headings = SECTIONS.map(|title| format!("\n## {title}"));
        let missing = headings.into_iter().filter(|title| !text.contains(title));
        lacking.extend(missing.map(|title| format!("{directory}: {}", title.trim())));
        let errors = text.split("\n## Errors\n").nth(1).unwrap_or_default();
        let errors = errors.split("\n## ").next().unwrap_or_default();
        if !errors.contains("docs/reference/options.md#errors") {
            lacking.push(format!("{directory}: a link to the error kinds"));
        }
    }
    let reference = read("docs/reference/options.md");
    for kind in ErrorKind::ALL {
        if !reference.contains(&format!("\n| `{kind}` |")) {
            lacking.push(format!("options.md: no row for {kind}"));
        }
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
}

/// The differences between a README's tables and the expected calls.
fn compare(readme: &str, mut lacking: Vec<Call>) -> Vec<String> {
    let mut wrong = Vec::new();
    for given in calls_in(&read(readme)) {
        let Call { handle, text, .. } = &given;
        let is_given = |call: &Call| call.handle == *handle && text.starts_with(&call.text);
        let Some(index) = lacking.iter().position(is_given) else {
            wrong.push(format!(
                "{readme}: unknown or duplicate call: {handle}.{text}"
            ));
            continue;
        };
        let options = lacking.swap_remove(index).options;
        if options != given.options {
            wrong.push(format!("{readme}: {handle}.{text} takes {options:?}"));
        }
    }
    let missing = |call: Call| format!("{readme}: {}.{} is missing", call.handle, call.text);
    wrong.extend(lacking.into_iter().map(missing));
    wrong
}

/// The calls that a package has.
fn calls_of(language: &Language) -> Vec<Call> {
    let mut calls = Vec::new();
    for method in methods() {
        let mut names = vec![method.call().to_owned()];
        let mut options = BTreeSet::new();
        for option in method.meant_options() {
            let instead = METHODS_FOR_OPTIONS.iter().find(|(name, _)| *name == option);
            match instead {
                Some((_, call)) => names.push((*call).to_owned()),
                None => {
                    options.insert((language.spelled)(&option));
                }
            }
        }
        for (name, calls, option) in RAISING {
            if name == language.name && method.name.starts_with(calls) {
                options.insert(option.to_owned());
            }
        }
        calls.extend(names.iter().map(|name| Call {
            handle: method.class.to_lowercase(),
            text: preferred(language.name, name).unwrap_or_else(|| (language.call)(name)),
            options: options.clone(),
        }));
    }
    calls
}

/// The calls of the Rust client. Its table lists no options, because they are structs in Rust.
fn calls_of_rust() -> Vec<Call> {
    let call = |method: &Method| Call {
        handle: method.class.to_lowercase(),
        text: preferred("Rust", method.call()).unwrap_or_else(|| format!("{}(", method.call())),
        options: BTreeSet::new(),
    };
    methods().iter().map(call).collect()
}

fn preferred(language: &str, call: &str) -> Option<String> {
    let found = PREFERRED
        .iter()
        .find(|(of, name, _)| *of == language && *name == call);
    found.map(|(_, _, form)| (*form).to_owned())
}

/// The calls in all API tables of a README.
fn calls_in(readme: &str) -> Vec<Call> {
    let tables = readme.split("\n| call |").skip(1);
    // Skip the rest of the header row and the separator row.
    let rows = tables.flat_map(|table| table.lines().skip(2).take_while(|row| row.contains('|')));
    rows.flat_map(calls_in_row).collect()
}

fn calls_in_row(row: &str) -> Vec<Call> {
    let cells: Vec<&str> = row.split('|').collect();
    let (calls, options, gives) = match cells.as_slice() {
        ["", calls, options, gives, ""] => (calls, code(options).collect::<Vec<_>>(), gives),
        // Python's options appear inline, as keyword arguments.
        ["", calls, gives, ""] => {
            let words = calls.split([' ', '(', ')', ',']);
            let options = words.filter_map(|word| word.strip_suffix('='));
            (calls, options.collect(), gives)
        }
        _ => panic!("expected a row of two or three cells: {row}"),
    };
    let mut found = Vec::new();
    let mut handle = "client";
    for call in code(calls).filter(|call| call.contains('(')) {
        let name = call.split('(').next().unwrap_or_default();
        // A call without a handle uses the handle of the previous call.
        let text = match name.rfind(['.', ':']) {
            Some(end) => {
                handle = name[..end].trim_end_matches(':');
                &call[end + 1..]
            }
            None => call,
        };
        // Skip Rust's `_with` variants, unless the README prefers that form.
        if !text.contains("_with(") || PREFERRED.iter().any(|(_, _, form)| text.starts_with(*form))
        {
            found.push((handle, text));
        }
    }
    // A session's methods are listed in the row of the call that creates it.
    if let Some((_, of_session)) = gives.split_once("`Session`, with ") {
        found.extend(code(of_session).map(|call| ("session", call)));
    }
    let call = |(handle, text): (&str, &str)| Call {
        handle: handle.to_lowercase(),
        text: text.to_owned(),
        options: options.iter().map(|option| (*option).to_owned()).collect(),
    };
    found.into_iter().map(call).collect()
}

/// The spans of text between backticks.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}
