//! `annulet delete-prefix`, `delete-group` and `clear`: delete many keys of a bucket.

use crate::args::{Common, Target};
use crate::commands::data::bytes_of;
use crate::confirm::confirm_deletion;
use crate::connect::{self, Session};
use crate::failure::{Exit, Failure};
use crate::output;
use crate::pages::Pages;
use annulet::admin::{Deletion, Keys};
use annulet::{ErrorKind, Outcome};
use clap::Args;
use serde_json::json;
use std::ffi::OsString;
use std::io::IsTerminal;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct DeletePrefixArgs {
    /// The bytes that the keys start with; `*` is not a wildcard. In a bucket with key groups, they
    /// must contain the separator. Otherwise the nodes read all keys of the bucket
    prefix: OsString,
    /// Allow a prefix without the separator, which deletes every group that starts with it
    #[arg(long)]
    across_groups: bool,
    #[command(flatten)]
    flags: ClearArgs,
}

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct DeleteGroupArgs {
    /// The group's name, without the separator. The key with that name is deleted too
    group: OsString,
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
    let keys = if args.across_groups {
        Keys::AcrossGroups
    } else {
        Keys::Prefix
    };
    run(keys(bytes_of(args.prefix)), &args.flags, common).await
}

pub(crate) async fn delete_group(args: DeleteGroupArgs, common: &Common) -> Result<Exit, Failure> {
    let keys = Keys::Group(bytes_of(args.group));
    run(keys, &args.flags, common).await
}

pub(crate) async fn clear(args: ClearArgs, common: &Common) -> Result<Exit, Failure> {
    run(Keys::All, &args, common).await
}

async fn run(keys: Keys, flags: &ClearArgs, common: &Common) -> Result<Exit, Failure> {
    let session = connect::session(common, &flags.target).await?;
    session.client.mark_bulk();
    let done = async {
        session.check_bucket().await?;
        let deletion =
            Deletion::plan(&session.bucket, keys.clone(), &session.writing(None)).await?;
        if flags.dry_run {
            return count(&deletion, &session).await;
        }
        let asks = !flags.yes && !common.json && std::io::stdin().is_terminal();
        delete(&deletion, &keys, &session, asks).await
    };
    let done = done.await;
    session.client.close().await;
    let (keys, bucket) = (done?, &session.bucket_name);
    match (common.json, flags.dry_run) {
        (true, true) => output::json(&json!({ "deleted": 0, "would_delete": keys })),
        (true, false) => output::json(&json!({ "deleted": keys })),
        (false, true) => output::line(&format!(
            "keys that would be deleted from bucket {bucket}: {keys}"
        )),
        (false, false) => output::line(&format!("keys deleted from bucket {bucket}: {keys}")),
    }?;
    Ok(Exit::Done)
}

async fn count(deletion: &Deletion, session: &Session) -> Result<u64, Failure> {
    let mut pages = Pages::of(session.bucket.clone(), deletion.scan.clone(), None)?;
    let mut keys = u64::from(deletion.has_bare_key().await?);
    while let Some(page) = pages.next(|_| ()).await? {
        keys += page.entries.len() as u64;
    }
    Ok(keys)
}

async fn delete(
    deletion: &Deletion,
    keys: &Keys,
    session: &Session,
    asks: bool,
) -> Result<u64, Failure> {
    let name = &session.bucket_name;
    let which = match keys {
        Keys::All => String::new(),
        Keys::Prefix(prefix) | Keys::AcrossGroups(prefix) => {
            format!(" that start with `{}`", output::brief(prefix))
        }
        Keys::Group(group) => format!(" of group `{}`", output::brief(group)),
    };
    if asks {
        confirm_deletion(name, &format!("all keys{which} in bucket {name}"))?;
    }
    let has_prefix = !matches!(keys, Keys::All);
    session.client.announce_clear(name, has_prefix).await;
    let deleted = deletion.run().await;
    deleted.map_err(|error| match error.outcome() {
        _ if error.kind() == ErrorKind::Unauthorized => Failure::from(error).advise(
            "use a certificate with write access: `annulet cert client NAME --write BUCKET`",
        ),
        Some(Outcome::Unknown) => Failure::from(error)
            .advise("some keys may be deleted already: run the command again to delete the rest"),
        _ => error.into(),
    })
}
