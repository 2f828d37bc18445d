//! `annulet watch`: the states of one key, as they change.

use super::data::{bytes_of, entry_json};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{connect, output};
use annulet::{Level, Watch, WatchEvent, WatchOptions};
use clap::Args;
use serde_json::Value;
use std::ffi::OsString;

#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct WatchArgs {
    /// The key
    key: OsString,
    /// Bucket to use. Defaults to the bucket of the URL or the profile, then `default`
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Consistency level: quorum or local_quorum [default: quorum]
    #[arg(long, value_name = "LEVEL")]
    level: Option<Level>,
    /// Exit after N states, including the current one. Outages do not count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

pub(crate) async fn run(args: WatchArgs, common: &Common) -> Result<Exit, Failure> {
    let client = connect::client(common).await?;
    let bucket = client.bucket(args.bucket.as_deref().unwrap_or(client.default_bucket()));
    let watch = bucket.watch_with(bytes_of(args.key), &WatchOptions { level: args.level });
    let printed = tokio::select! {
        printed = print(&watch, args.count.unwrap_or(u64::MAX), common) => printed,
        () = output::reader_gone() => Ok(()),
    };
    client.close().await;
    printed.map(|()| Exit::Done)
}

async fn print(watch: &Watch, mut states: u64, common: &Common) -> Result<(), Failure> {
    while states > 0
        && let Some(event) = watch.next().await.transpose()?
    {
        states -= u64::from(!matches!(event, WatchEvent::Unavailable(_)));
        if common.json {
            output::json(&json(event))?;
        } else {
            output::line(&line(&event))?;
        }
    }
    Ok(())
}

fn line(event: &WatchEvent) -> String {
    match event {
        WatchEvent::Value(entry) if entry.is_merged => {
            format!("value\t{}", output::readable(&entry.value))
        }
        WatchEvent::Value(entry) => {
            let values: Vec<_> = entry.siblings.iter().map(|v| output::readable(v)).collect();
            format!("value\t{}", values.join("\t"))
        }
        WatchEvent::Absent => "absent".into(),
        WatchEvent::Unavailable(error) => format!(
            "unavailable\t{}",
            output::readable(error.message().as_bytes())
        ),
    }
}

fn json(event: WatchEvent) -> Value {
    let (state, entry, error) = match event {
        WatchEvent::Value(entry) => ("value", Some(entry), None),
        WatchEvent::Absent => ("absent", None, None),
        WatchEvent::Unavailable(error) => ("unavailable", None, Some(Failure::from(error))),
    };
    let mut object = entry_json(entry.as_ref());
    if error.is_some() {
        // An outage must not look like a deletion.
        object["found"] = Value::Null;
    }
    object["state"] = state.into();
    object["error"] = error.map(|error| error.to_json()).into();
    object
}

const AFTER_HELP: &str = "Each line starts with `value`, `absent` or `unavailable`. A watch may \
    skip states, but never goes back.

Examples:
  annulet watch flag:checkout
  annulet watch config --bucket settings --json";

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::{Error, ErrorKind};

    #[test]
    fn an_outage_does_not_look_like_a_deletion() {
        let outage = WatchEvent::Unavailable(Error::new(ErrorKind::Timeout, "no\nreply"));
        assert_eq!(line(&outage), "unavailable\tno\\nreply");
        let object = json(outage);
        assert_eq!(object["state"], "unavailable");
        assert!(object["found"].is_null() && object["error"]["message"].is_string());
    }
}
