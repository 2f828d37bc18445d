//! The tables of calls in the packages' READMEs: what they have, and what they are to have.

use super::{LANGUAGES, Language, METHODS_FOR_OPTIONS, Method, functions, methods, read};
use annulet_coordinator::ErrorKind;
use std::collections::BTreeSet;

/// What each README has a section of, by the beginning of its heading.
const SECTIONS: [&str; 5] = [
    "Install\n",
    "Quick start\n",
    "API\n",
    "Errors\n",
    "Cancellation, ",
];

/// Calls that a README shows in a newer form: the language, the facade's name and that form.
const PREFERRED: [(&str, &str, &str); 5] = [
    ("Rust", "create_bucket", "create_bucket_with("),
    ("Rust", "multi_delete", "delete_many("),
    ("Rust", "multi_get", "get_many("),
    ("Rust", "multi_put", "put_many("),
    ("Swift", "put_if_version", "put(key, value, ifVersion:"),
];

/// The option that makes a multi-key call raise its first error. Rust and Swift need none, because
/// a `Result` cannot be mistaken for a value.
const RAISING: [(&str, &str); 2] = [("Python", "raise_on_error"), ("Node", "throwOnError")];

/// A call of a handle.
struct Call {
    /// The handle's name, as the tables write it: `client`, `bucket` or `session`.
    handle: String,
    /// What the call begins with: its name, and what of its arguments belongs to that.
    text: String,
    options: BTreeSet<String>,
}

#[test]
fn the_readmes_have_every_call_with_its_options_and_no_others() {
    let mut wrong = compare("client-core/README.md", calls_of_rust());
    for language in &LANGUAGES {
        let readme = format!("bindings/{}/README.md", language.name.to_lowercase());
        wrong.extend(compare(&readme, calls_of(language)));
        // Functions of values have no table, but a section with an example.
        let text = read(&readme);
        let called = functions().into_iter().map(|name| (language.call)(&name));
        let lacking = called.filter(|call| !text.contains(call.as_str()));
        wrong.extend(lacking.map(|call| format!("{readme}: no example of `{call}`")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_readmes_say_how_to_begin_and_what_to_do_about_errors() {
    let mut lacking = Vec::new();
    let folders = LANGUAGES.map(|language| format!("bindings/{}", language.name.to_lowercase()));
    for folder in folders.into_iter().chain(["client-core".to_owned()]) {
        let text = read(&format!("{folder}/README.md"));
        let headings = SECTIONS.map(|title| format!("\n## {title}"));
        let missing = headings.into_iter().filter(|title| !text.contains(title));
        lacking.extend(missing.map(|title| format!("{folder}: {}", title.trim())));
        let errors = text.split("\n## Errors\n").nth(1).unwrap_or_default();
        let errors = errors.split("\n## ").next().unwrap_or_default();
        if !errors.contains("docs/reference/options.md#errors") {
            lacking.push(format!("{folder}: a link to the kinds of error"));
        }
    }
    let reference = read("docs/reference/options.md");
    for kind in ErrorKind::ALL {
        if !reference.contains(&format!("\n| `{kind}` |")) {
            lacking.push(format!("options.md: what to do about {kind}"));
        }
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
}

/// What is wrong with the tables of a README that are to have these calls.
fn compare(readme: &str, mut lacking: Vec<Call>) -> Vec<String> {
    let mut wrong = Vec::new();
    for given in calls_in(&read(readme)) {
        let Call { handle, text, .. } = &given;
        let is_given = |call: &Call| call.handle == *handle && text.starts_with(&call.text);
        let Some(index) = lacking.iter().position(is_given) else {
            wrong.push(format!("{readme}: no such call, or twice: {handle}.{text}"));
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
        if method.name.starts_with("multi_") {
            let raising = RAISING.iter().filter(|(name, _)| *name == language.name);
            options.extend(raising.map(|(_, option)| (*option).to_owned()));
        }
        calls.extend(names.iter().map(|name| Call {
            handle: method.class.to_lowercase(),
            text: preferred(language.name, name).unwrap_or_else(|| (language.call)(name)),
            options: options.clone(),
        }));
    }
    calls
}

/// The same of the Rust client, whose table names no options: they are structs there.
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

/// The calls in all tables of calls.
fn calls_in(readme: &str) -> Vec<Call> {
    let tables = readme.split("\n| call |").skip(1);
    // Below the rest of the heading and the line under it.
    let rows = tables.flat_map(|table| table.lines().skip(2).take_while(|row| row.contains('|')));
    rows.flat_map(calls_in_row).collect()
}

fn calls_in_row(row: &str) -> Vec<Call> {
    let cells: Vec<&str> = row.split('|').collect();
    let (calls, options, gives) = match cells.as_slice() {
        ["", calls, options, gives, ""] => (calls, code(options).collect::<Vec<_>>(), gives),
        // Python's options stand where they are given.
        ["", calls, gives, ""] => {
            let words = calls.split([' ', '(', ')', ',']);
            let options = words.filter_map(|word| word.strip_suffix('='));
            (calls, options.collect(), gives)
        }
        _ => panic!("a row of two or three cells: {row}"),
    };
    let mut found = Vec::new();
    let mut handle = "client";
    for call in code(calls).filter(|call| call.contains('(')) {
        let name = call.split('(').next().unwrap_or_default();
        // A call without a handle is of the same one as the call before it.
        let text = match name.rfind(['.', ':']) {
            Some(end) => {
                handle = name[..end].trim_end_matches(':');
                &call[end + 1..]
            }
            None => call,
        };
        // Rust's second form of a call.
        if !text.contains("_with(") || PREFERRED.iter().any(|(_, _, form)| text.starts_with(*form))
        {
            found.push((handle, text));
        }
    }
    // The methods of a session stand beside what makes one.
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

/// What stands between backticks.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}
