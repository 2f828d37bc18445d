//! `annulet scan`: lists a bucket's entries in hash order, or one group's in key order.

use crate::args::{Common, InSession};
use crate::commands::data::bytes_of;
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::output;
use crate::pages::Pages;
use annulet::{ScanEntry, ScanOptions, ScanPage};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use serde_json::{Value, json};
use std::ffi::OsString;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ScanArgs {
    /// List only the keys, which is much faster when values are large
    #[arg(long)]
    keys: bool,
    /// List only the keys that start with this; repeat it with --cursor. If it contains the
    /// bucket's group separator, only that group is read, in byte order. Otherwise the nodes read
    /// all keys of the bucket
    #[arg(long, value_name = "P")]
    prefix: Option<OsString>,
    /// In a scan of one group, start after this key, which need not exist
    #[arg(long, value_name = "KEY", requires = "prefix")]
    start_after: Option<OsString>,
    /// In a scan of one group, list the keys in descending order; repeat it with --cursor
    #[arg(long, requires = "prefix")]
    reverse: bool,
    /// Stop after this many entries and print a cursor to continue from
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Continue from the cursor of an earlier scan
    #[arg(long, value_name = "C")]
    cursor: Option<String>,
    #[command(flatten)]
    target: InSession,
}

const HELP: &str = "A scan is not a snapshot. A key that exists throughout appears exactly once; a \
    key that is written or deleted meanwhile may or may not appear. With --json, each line is one \
    page: its entries, with values in base64, and the cursor of the next page. A key that is not \
    UTF-8 is in key_base64, and key is null. A key with unmerged concurrent values is shown \
    without a value; with --json, value is null and siblings lists them.";

pub(crate) async fn run(args: ScanArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session_in(common, &args.target).await?;
    let result = print(&args, &session, common.json).await;
    let kept = session.close().await;
    output::ignore_closed(result)?;
    kept.map(|()| Exit::Done)
}

async fn print(args: &ScanArgs, session: &Session, json: bool) -> Result<(), Failure> {
    let reading = session.reading();
    let options = ScanOptions {
        keys_only: args.keys,
        prefix: bytes_of(args.prefix.clone().unwrap_or_default()),
        start_after: args.start_after.clone().map(bytes_of),
        reverse: args.reverse,
        cursor: args.cursor.clone(),
        level: reading.level,
        timeout: reading.timeout,
        ..ScanOptions::default()
    };
    let mut pages = Pages::new(session, options, args.limit)?;
    let say = |text: &str| {
        if !json {
            output::note(text);
        }
    };
    let mut unmerged = 0;
    loop {
        match pages.next(say).await {
            Ok(Some(page)) if json => output::json(&page_json(&page, args.keys))?,
            Ok(Some(page)) => {
                output::bytes(page_text(&page).as_bytes())?;
                unmerged += page.entries.iter().filter(|one| is_unmerged(one)).count();
            }
            Ok(None) => break,
            Err(failure) => {
                // A cursor that is refused now would be refused later too.
                let cursor = pages.cursor().filter(|_| failure.exit() != Exit::Usage);
                return Err(match cursor {
                    Some(cursor) => failure.advise(format!("resume later with --cursor {cursor}")),
                    None => failure,
                });
            }
        }
    }
    if unmerged > 0 {
        say(&format!(
            "keys shown without a value because they have concurrent values: {unmerged}; use \
             --json to see them"
        ));
    }
    if let Some(cursor) = pages.cursor() {
        say(&format!("more: continue with --cursor {cursor}"));
    }
    Ok(())
}

/// Whether the entry has unmerged siblings.
fn is_unmerged(entry: &ScanEntry) -> bool {
    entry.value.is_some() && !entry.is_merged
}

/// The value, unless the entry has none or has unmerged siblings.
fn value(entry: &ScanEntry) -> Option<&[u8]> {
    entry.value.as_deref().filter(|_| entry.is_merged)
}

fn page_text(page: &ScanPage) -> String {
    let mut text = String::new();
    for entry in &page.entries {
        text.push_str(&output::readable(&entry.key));
        if let Some(value) = value(entry) {
            text.push('\t');
            text.push_str(&output::readable(value));
        }
        text.push('\n');
    }
    text
}

fn page_json(page: &ScanPage, keys_only: bool) -> Value {
    let entries: Vec<Value> = page
        .entries
        .iter()
        .map(|entry| entry_json(entry, keys_only))
        .collect();
    json!({ "entries": entries, "cursor": page.cursor })
}

fn entry_json(entry: &ScanEntry, keys_only: bool) -> Value {
    let (key, key_base64) = output::key_json(&entry.key);
    let mut object = json!({
        "key": key,
        "key_base64": key_base64,
        "value": value(entry).map(|value| BASE64.encode(value)),
        "siblings": entry.siblings.iter().map(|value| BASE64.encode(value)).collect::<Vec<_>>(),
        "version": entry.version,
        "expires_at_ms": entry.expires_at_ms,
    });
    if keys_only && let Some(object) = object.as_object_mut() {
        object.shift_remove("value");
        object.shift_remove("siblings");
    }
    object
}
