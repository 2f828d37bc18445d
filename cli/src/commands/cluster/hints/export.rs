//! The file of `annulet cluster hints --export`: one line of JSON for each value or delete.

use crate::failure::Failure;
use crate::output;
use annulet::admin::View;
use annulet::admin::quarantine::{Content, Hint};
use annulet_protocol::record::Kind;
use bytes::Bytes;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) struct Export<'a> {
    path: &'a Path,
    file: File,
}

impl<'a> Export<'a> {
    /// Never replaces a file, which may hold the only copy of hints that were discarded.
    pub(super) fn create(path: &'a Path) -> Result<Self, Failure> {
        let create = || -> io::Result<File> {
            let file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            let directory = path.parent().filter(|parent| *parent != Path::new(""));
            File::open(directory.unwrap_or(Path::new(".")))?.sync_all()?;
            Ok(file)
        };
        match create() {
            Ok(file) => Ok(Self { path, file }),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let why = format!("{} already exists", path.display());
                Err(Failure::usage(why).advise("export to a new file"))
            }
            Err(error) => Err(Failure::unwritable(path, &error)),
        }
    }

    /// Returns once the hints are on disk.
    pub(super) fn append<'h>(
        &self,
        hints: impl Iterator<Item = &'h Hint>,
        view: &View,
    ) -> Result<(), Failure> {
        let mut writer = BufWriter::new(&self.file);
        let mut lines = hints.flat_map(|hint| lines(hint, view));
        lines
            .try_for_each(|line| writeln!(writer, "{line}"))
            .and_then(|()| writer.flush())
            .and_then(|()| self.file.sync_all())
            .map_err(|error| Failure::unwritable(self.path, &error))
    }
}

fn lines(hint: &Hint, view: &View) -> Vec<Value> {
    let (key, key_base64) = output::key_json(&hint.key);
    let is_corrupt = !hint.is_intact();
    let line = |value: Option<&Bytes>, written_at_ms: u64, expires_at_ms: Option<u64>| {
        let (text, base64) = value.map(|value| output::key_json(value)).unzip();
        json!({
            "node": hint.node.to_string(),
            "bucket": view.bucket(hint.bucket).map(|bucket| &bucket.name),
            "key": key,
            "key_base64": key_base64,
            "value": text,
            "value_base64": base64,
            "deleted": value.is_none(),
            "written_at_ms": written_at_ms,
            "expires_at_ms": expires_at_ms,
            "corrupt": is_corrupt,
        })
    };
    let stamp_ms = hint.id.version.stamp.millis();
    match &hint.content {
        Content::Lww(record) => {
            let value = (record.head.kind == Kind::Value).then_some(&record.value);
            let expiry = record.head.expiry.map(|expiry| expiry.at_ms);
            vec![line(value, stamp_ms, expiry.filter(|at_ms| *at_ms != 0))]
        }
        Content::Siblings(record) if record.iter().len() == 0 => vec![line(None, stamp_ms, None)],
        Content::Siblings(record) => record
            .iter()
            .map(|sibling| &sibling.write)
            .map(|one| line(Some(&one.value), one.op.first_sent_ms, one.expires_at_ms))
            .collect(),
    }
}
