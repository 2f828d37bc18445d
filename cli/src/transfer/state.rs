//! The `--resume` state file, which holds the checkpoint of an import or export.

use crate::clock;
use crate::connect::Session;
use crate::failure::Failure;
use crate::files::{self, Access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) struct StateFile {
    path: PathBuf,
    of: Map<String, Value>,
    /// When the next checkpoint is due.
    due: Instant,
    /// Keeps other processes from using the same state file.
    lock: Option<File>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content<P> {
    annulet_state: u32,
    of: Map<String, Value>,
    done: P,
}

impl StateFile {
    /// Like [`StateFile::open`], but holds an exclusive lock until it is dropped. Concurrent runs
    /// would overwrite each other's checkpoints and output.
    pub(crate) fn open_alone<P: DeserializeOwned>(
        path: &Path,
        of: Map<String, Value>,
    ) -> Result<(Self, Option<P>), Failure> {
        let lock = lock(path)?;
        let (state, done) = Self::open(path, of)?;
        let lock = Some(lock);
        Ok((Self { lock, ..state }, done))
    }

    /// Loads the checkpoint if the file exists. `of` identifies the job and must match the file.
    /// Its keys appear in error messages.
    pub(crate) fn open<P: DeserializeOwned>(
        path: &Path,
        of: Map<String, Value>,
    ) -> Result<(Self, Option<P>), Failure> {
        let done = match path.symlink_metadata() {
            Ok(_) => Some(read(path, &of)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::unreadable(path, &error)),
        };
        let state = Self {
            path: path.to_owned(),
            of,
            due: clock::now(),
            lock: None,
        };
        Ok((state, done))
    }

    /// Whether it is time for another checkpoint.
    pub(crate) fn is_due(&self) -> bool {
        clock::now() >= self.due
    }

    /// Writes the initial checkpoint, so that an unwritable file fails before any work is done. The
    /// next checkpoint is still due immediately.
    pub(crate) fn begin(&self, done: &impl Serialize) -> Result<(), Failure> {
        self.write(done)
    }

    /// Saves a checkpoint atomically. `began` is when the caller started to prepare it: the longer
    /// a checkpoint takes, the later the next one is due.
    pub(crate) fn save(&mut self, done: &impl Serialize, began: Instant) -> Result<(), Failure> {
        self.write(done)?;
        let now = clock::now();
        self.due = now + INTERVAL_MIN.max((now - began) * WORK_TO_SAVE_RATIO);
        Ok(())
    }

    fn write(&self, done: &impl Serialize) -> Result<(), Failure> {
        let content = Content {
            annulet_state: VERSION,
            of: self.of.clone(),
            done,
        };
        let mut text = serde_json::to_vec(&content)
            .map_err(|error| Failure::failed(format!("cannot write the state as JSON: {error}")))?;
        text.push(b'\n');
        files::replace(&self.path, &text, Access::Public)
            .map_err(|error| Failure::unwritable(&self.path, &error))
    }

    /// Deletes the state file of a finished job.
    pub(crate) fn remove(self) -> Result<(), Failure> {
        let removed = std::fs::remove_file(&self.path);
        if self.lock.is_some() {
            // A leftover lock file is harmless.
            std::fs::remove_file(lock_path(&self.path)).ok();
        }
        removed.map_err(|error| Failure::unwritable(&self.path, &error))
    }

    /// Advice on how to resume.
    pub(crate) fn resume_advice(&self) -> String {
        format!(
            "run the same command again to resume; progress is saved in {}",
            self.path.display()
        )
    }
}

/// The fields that identify any job: its command, cluster, bucket, path and format.
pub(crate) fn of(
    command: &str,
    session: &Session,
    path: &Path,
    format: &str,
) -> Map<String, Value> {
    let view = session.client.view();
    let bucket = view.bucket_named(&session.bucket_name);
    let entries = [
        ("command", Value::from(command)),
        ("cluster", view.cluster.to_string().into()),
        ("bucket", session.bucket_name.as_str().into()),
        // A recreated bucket has the same name, but none of the old data.
        ("bucket_number", bucket.map(|bucket| bucket.number).into()),
        ("path", path_in_state(path)),
        ("format", format.into()),
    ];
    let named = entries.into_iter();
    named
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Fails if writing the state file would change the data that is imported or exported.
pub(crate) fn refuse_overlap(state: &Path, path: &Path) -> Result<(), Failure> {
    let refused = |why: String| {
        let advice = "give --resume a path outside the data that is imported or exported";
        Err(Failure::usage(why).advise(advice))
    };
    let Some(resolved) = resolve(state) else {
        return Ok(());
    };
    let taken = [lock_path(&resolved), resolved.clone()];
    if resolve(path).is_some_and(|path| taken.contains(&path)) {
        return refused(format!(
            "the state file {} would overwrite the data file",
            state.display()
        ));
    }
    // A directory that does not exist cannot contain the state file.
    let Ok(directory) = path.canonicalize() else {
        return Ok(());
    };
    if directory.is_dir() && resolved.starts_with(&directory) {
        let state = state.display();
        let path = path.display();
        return refused(format!(
            "the state file {state} is inside the directory {path}"
        ));
    }
    Ok(())
}

/// The path with its parent directory canonicalised. The file need not exist. `None` if the parent
/// is missing or the path has no file name.
fn resolve(path: &Path) -> Option<PathBuf> {
    let directory = path.parent()?;
    let directory = if directory.as_os_str().is_empty() {
        Path::new(".")
    } else {
        directory
    };
    Some(directory.canonicalize().ok()?.join(path.file_name()?))
}

/// Locks a state file until the returned file is closed.
fn lock(path: &Path) -> Result<File, Failure> {
    let at = lock_path(path);
    loop {
        let file = File::options().create(true).append(true).open(&at);
        let file = file.map_err(|error| Failure::unwritable(&at, &error))?;
        match file.try_lock() {
            // The previous holder removed the lock file, so this lock excludes no other process.
            Ok(()) if !at.exists() => {}
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => {
                let why = format!("{} is in use by another process", path.display());
                let advice = "wait for that process to exit, or give --resume another file";
                return Err(Failure::usage(why).advise(advice));
            }
            Err(TryLockError::Error(error)) => return Err(Failure::unwritable(&at, &error)),
        }
    }
}

fn lock_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    name.into()
}

/// The absolute path, so that a job can resume from any working directory.
fn path_in_state(path: &Path) -> Value {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    // Removes a trailing slash.
    let parts: PathBuf = absolute.components().collect();
    parts.to_string_lossy().into()
}

fn read<P: DeserializeOwned>(path: &Path, of: &Map<String, Value>) -> Result<P, Failure> {
    let text = files::read_text(path)?;
    let none = |why: String| {
        Failure::usage(format!(
            "{} is not a valid state file: {why}",
            path.display()
        ))
        .advise("give --resume another file, or remove this one to start over")
    };
    let content: Content<Value> =
        serde_json::from_str(&text).map_err(|error| none(error.to_string()))?;
    if content.annulet_state != VERSION {
        return Err(none(format!(
            "it has format version {}, but this release supports version {VERSION}",
            content.annulet_state
        )));
    }
    let names = of.keys().chain(content.of.keys());
    let value = |map: &Map<String, Value>, name: &str| match map.get(name) {
        None | Some(Value::Null) => String::from("unset"),
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
    };
    for name in names {
        let then = value(&content.of, name);
        let now = value(of, name);
        if then != now {
            return Err(Failure::usage(format!(
                "{} belongs to a different import or export: {name} was {then} and is {now}",
                path.display()
            ))
            .advise("run the original command, or remove the state file to start over"));
        }
    }
    // Decoded last, because another command's checkpoint has different fields.
    serde_json::from_value(content.done).map_err(|error| none(error.to_string()))
}

const VERSION: u32 = 1;
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const WORK_TO_SAVE_RATIO: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;
    use serde_json::json;

    fn of(bucket: &str) -> Map<String, Value> {
        match json!({ "command": "export", "bucket": bucket, "bytes": 7 }) {
            Value::Object(of) => of,
            _ => Map::new(),
        }
    }

    fn open(path: &Path, bucket: &str) -> Result<(StateFile, Option<Vec<u64>>), Failure> {
        StateFile::open(path, of(bucket))
    }

    fn save(state: &mut StateFile, done: &[u64]) -> Result<(), Failure> {
        state.save(&done, clock::now())
    }

    #[test]
    fn state_file_is_locked_exclusively() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let open = || StateFile::open_alone::<Vec<u64>>(&path, of("b"));
        let (state, _) = open().unwrap();
        state.begin(&[0]).unwrap();
        let Err(refused) = open() else {
            panic!("the state file was opened twice");
        };
        assert!(refused.to_string().contains("in use"), "{refused}");
        drop(state);
        let (state, done) = open().unwrap();
        assert_eq!(done, Some(vec![0]), "the saved progress should be resumed");
        state.remove().unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn state_file_keeps_progress_until_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let (mut state, done) = open(&path, "b").unwrap();
        assert_eq!(done, None);
        state.begin(&[0]).unwrap();
        assert_eq!(open(&path, "b").unwrap().1, Some(vec![0]));
        assert!(state.is_due(), "the first step should be saved immediately");
        save(&mut state, &[1, 2]).unwrap();
        assert!(!state.is_due());
        save(&mut state, &[3]).unwrap();

        let (state, done) = open(&path, "b").unwrap();
        assert_eq!(done, Some(vec![3]));
        state.remove().unwrap();
        let left = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(left, 0, "a file was left behind");
    }

    #[test]
    fn mismatched_state_file_error_names_the_differing_field() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let (mut state, _) = open(&path, "carts").unwrap();
        save(&mut state, &[1]).unwrap();
        let refused = open(&path, "users").err().unwrap();
        assert_eq!(refused.exit(), Exit::Usage);
        let expected = "belongs to a different import or export: bucket was carts and is users";
        assert!(refused.to_string().contains(expected), "{refused}");

        let mut more = of("carts");
        more.insert("prefix".to_owned(), "p:".into());
        let refused = StateFile::open::<Vec<u64>>(&path, more).err().unwrap();
        let expected = "prefix was unset and is p:";
        assert!(refused.to_string().contains(expected), "{refused}");
    }

    #[test]
    fn invalid_state_file_is_rejected_and_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data.jsonl");
        for text in [
            "",
            "{\"key\":\"k\",\"value\":\"v\"}\n",
            "{\"annulet_state\":2,\"of\":{},\"done\":[]}",
            "{\"annulet_state\":1,\"of\":{},\"done\":\"all\"}",
        ] {
            std::fs::write(&path, text).unwrap();
            let refused = StateFile::open::<Vec<u64>>(&path, Map::new());
            let refused = refused.err().unwrap().to_string();
            assert!(refused.contains("not a valid state file"), "{refused}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn failed_save_keeps_the_previous_state() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let (mut state, _) = open(&path, "b").unwrap();
        save(&mut state, &[1]).unwrap();
        // The name of the temporary file would be too long.
        let path = directory.path().join("s".repeat(255));
        std::fs::rename(&state.path, &path).unwrap();
        state.path.clone_from(&path);
        assert_eq!(save(&mut state, &[2]).unwrap_err().exit(), Exit::Failed);
        assert_eq!(open(&path, "b").unwrap().1, Some(vec![1]));
    }

    #[test]
    fn state_path_that_overlaps_the_data_path_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        std::fs::create_dir_all(at("data/deep")).unwrap();
        std::os::unix::fs::symlink(at("data"), at("link")).unwrap();
        let check = |state: &str, path: &str, fine: bool| {
            assert_eq!(
                refuse_overlap(&at(state), &at(path)).is_ok(),
                fine,
                "{state}"
            );
        };
        check("state", "data", true);
        check("data/state", "data", false);
        check("data/deep/state", "data", false);
        check("data/deep/../../state", "data", true);
        check("link/state", "data", false);
        check("data/state", "link/", false);
        check("data/state", "data/deep/..", false);
        check("state", "new-folder/", true);
        check("out", "out", false);
        check("out", "out.lock", false);
        check("link/out", "data/out", false);
        check("data/../out", "out", false);
        check("out.state", "out", true);
        assert!(refuse_overlap(Path::new("state"), Path::new("out")).is_ok());
        assert!(refuse_overlap(Path::new("out"), Path::new("./out")).is_err());
    }

    #[test]
    fn trailing_slash_in_a_path_is_ignored() {
        assert_eq!(path_in_state(Path::new("/a/b/")), "/a/b");
        assert_eq!(
            path_in_state(Path::new("b/")),
            path_in_state(Path::new("./b"))
        );
    }
}
