//! `annulet delete-prefix` and `annulet clear`: delete many keys of a bucket.

use crate::args::{Common, Target};
use crate::commands::data::bytes_of;
use crate::confirm::confirm_deletion;
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::output;
use crate::pages::Pages;
use annulet::{Bytes, ErrorKind, Outcome, ScanOptions};
use clap::Args;
use serde_json::json;
use std::ffi::OsString;
use std::io::IsTerminal;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct DeletePrefixArgs {
    /// The bytes that the keys start with; `*` is not a wildcard. If they contain the bucket's
    /// group separator, only that group is read. Otherwise the nodes read all keys of the bucket
    prefix: OsString,
    #[command(flatten)]
    flags: ClearArgs,
}

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ClearArgs {
    /// Do not ask for confirmation. Without a terminal, or with --json, there is no prompt
    #[arg(long)]
    yes: bool,
    /// Count the keys that would be deleted, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

const HELP: &str = "This is not atomic: keys are deleted page by page, and a key that is written \
    meanwhile may survive. If the command fails or is interrupted, run it again.";

pub(crate) async fn delete_prefix(
    args: DeletePrefixArgs,
    common: &Common,
) -> Result<Exit, Failure> {
    // Usually an unset variable in a script.
    if args.prefix.is_empty() {
        return Err(Failure::usage("the prefix is empty")
            .advise("to delete every key of the bucket, run `annulet clear`"));
    }
    run(Some(&bytes_of(args.prefix)), &args.flags, common).await
}

pub(crate) async fn clear(args: ClearArgs, common: &Common) -> Result<Exit, Failure> {
    run(None, &args, common).await
}

async fn run(prefix: Option<&[u8]>, flags: &ClearArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session(common, &flags.target).await?;
    session.client.mark_bulk();
    if flags.dry_run {
        let counted = count(prefix, &session).await;
        session.client.close().await;
        let keys = counted?;
        let bucket = &session.bucket_name;
        if common.json {
            output::json(&json!({ "deleted": 0, "would_delete": keys }))?;
        } else {
            output::line(&format!(
                "keys that would be deleted from bucket {bucket}: {keys}"
            ))?;
        }
        return Ok(Exit::Done);
    }
    let asks = !flags.yes && !common.json && std::io::stdin().is_terminal();
    let deleted = delete(prefix, &session, asks).await;
    session.client.close().await;
    let deleted = deleted?;
    let bucket = &session.bucket_name;
    if common.json {
        output::json(&json!({ "deleted": deleted }))?;
    } else {
        output::line(&format!("keys deleted from bucket {bucket}: {deleted}"))?;
    }
    Ok(Exit::Done)
}

async fn count(prefix: Option<&[u8]>, session: &Session) -> Result<usize, Failure> {
    session.check_bucket().await?;
    let reading = session.reading();
    let options = ScanOptions {
        keys_only: true,
        prefix: prefix.map(Bytes::copy_from_slice).unwrap_or_default(),
        level: reading.level,
        timeout: reading.timeout,
        ..ScanOptions::default()
    };
    let mut pages = Pages::of(session.bucket.clone(), options, None)?;
    let mut keys = 0;
    while let Some(page) = pages.next(|_| ()).await? {
        keys += page.entries.len();
    }
    Ok(keys)
}

async fn delete(prefix: Option<&[u8]>, session: &Session, asks: bool) -> Result<u64, Failure> {
    session.check_bucket().await?;
    if asks {
        let name = &session.bucket_name;
        let which = prefix.map(|prefix| format!(" that start with `{}`", output::brief(prefix)));
        let which = which.unwrap_or_default();
        confirm_deletion(name, &format!("all keys{which} in bucket {name}"))?;
    }
    let client = &session.client;
    (client.announce_clear(&session.bucket_name, prefix.is_some())).await;
    let options = session.writing(None);
    let deleted = match prefix {
        Some(prefix) => session.bucket.delete_prefix_with(prefix, &options).await,
        None => session.bucket.clear_with(&options).await,
    };
    deleted.map_err(|error| match error.outcome() {
        _ if error.kind() == ErrorKind::Unauthorized => Failure::from(error).advise(
            "use a certificate with write access: `annulet cert client NAME --write BUCKET`",
        ),
        Some(Outcome::Unknown) => Failure::from(error)
            .advise("some keys may be deleted already: run the command again to delete the rest"),
        _ => error.into(),
    })
}
