//! The state of the Redis server: whether a scan returns all the data that the user expects, and
//! how much memory the import may take.

use super::RedisArgs;
use super::connection::Connection;
use super::reply::Reply;
use crate::failure::Failure;
use crate::transfer::import::rows::list_names;
use annulet_redis::command::missing_feature;
use std::collections::BTreeSet;

/// The state before the import. An ACL can deny `INFO`, and then little is known.
pub(super) struct Found {
    pub(super) run_id: Option<String>,
    pub(super) keys: Option<u64>,
    pub(super) evicted: Option<u64>,
    pub(super) has_field_ttls: bool,
    /// About data that is not copied, and commands that the gateway lacks.
    pub(super) note: Option<String>,
}

/// Checks the server and selects the database.
pub(super) fn prepare(
    connection: &mut Connection,
    database: u32,
    args: &RedisArgs,
) -> Result<Found, Failure> {
    let info = Info::ask(connection, "default")?;
    let (is_cluster, is_replica) = match &info {
        Some(info) => (
            info.get("cluster_enabled") == Some("1"),
            info.get("role") == Some("slave"),
        ),
        None => {
            let hello = connection.call(&[b"HELLO", b"2"])?;
            let has = |pair: [&str; 2]| {
                let pair = pair.map(|word| Reply::String(word.into()));
                matches!(&hello, Reply::Array(items) if items.chunks(2).any(|one| one == pair))
            };
            (has(["mode", "cluster"]), has(["role", "replica"]))
        }
    };
    if is_cluster && (is_replica || !args.redis_shard) {
        let why = if is_replica {
            "the server is a replica in a Redis Cluster, and redirects reads"
        } else {
            "the server is one node of a Redis Cluster, and has only its own slots' keys"
        };
        let advice = "import from every primary in turn, with --redis-shard";
        return Err(connection.failure(why).advise(advice));
    }
    if info
        .as_ref()
        .is_some_and(|info| info.get("master_link_status") == Some("down"))
    {
        let why = "the server is a replica that is not in sync with its primary";
        return Err(connection.failure(why).advise("import from the primary"));
    }
    if database != 0 {
        let reply = connection.call(&[b"SELECT", database.to_string().as_bytes()])?;
        if !matches!(reply, Reply::String(_)) {
            return Err(connection.unexpected("SELECT", &reply));
        }
    }
    let Some(info) = info else {
        return Ok(Found {
            run_id: None,
            keys: None,
            evicted: None,
            has_field_ttls: false,
            note: Some(NO_INFO.to_owned()),
        });
    };
    let commands = Info::ask(connection, "commandstats")?;
    let mut notes = Vec::from_iter(commands.as_ref().and_then(commands_note));
    notes.extend(databases_note(&info, database));
    let own = |name| count(info.get(&format!("db{database}"))?, name);
    Ok(Found {
        run_id: info.get("run_id").map(str::to_owned),
        keys: own("keys"),
        has_field_ttls: FIELD_TTL_COUNTS.into_iter().any(|name| own(name) > Some(0)),
        evicted: info.number("evicted_keys"),
        note: (!notes.is_empty()).then(|| notes.join("; ")),
    })
}

/// The bytes of commands and replies that the server can buffer without evicting.
pub(super) fn budget_bytes(
    connection: &mut Connection,
    given: Option<usize>,
) -> Result<usize, Failure> {
    if let Some(given) = given {
        return Ok((given as u64).clamp(BUDGET_BYTES_MIN, BUDGET_BYTES_MAX) as usize);
    }
    let info = Info::ask(connection, "memory")?;
    let free = info.and_then(|info| match info.number("maxmemory")? {
        0 => Some(u64::MAX),
        limit => limit.checked_sub(info.number("used_memory")?),
    });
    Ok((free.unwrap_or(0) / 2).clamp(BUDGET_BYTES_MIN, BUDGET_BYTES_MAX) as usize)
}

/// The server's count of evicted keys.
pub(super) fn evicted(connection: &mut Connection) -> Result<Option<u64>, Failure> {
    Ok(Info::ask(connection, "stats")?.and_then(|info| info.number("evicted_keys")))
}

struct Info(String);

impl Info {
    fn ask(connection: &mut Connection, section: &str) -> Result<Option<Self>, Failure> {
        let text = connection
            .call(&[b"INFO", section.as_bytes()])?
            .into_string();
        Ok(text.map(|text| Self(String::from_utf8_lossy(&text).into_owned())))
    }

    fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    fn get(&self, wanted: &str) -> Option<&str> {
        self.fields()
            .find_map(|(name, value)| (name == wanted).then_some(value))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }
}

/// Reads a number from a value such as `keys=5,expires=1`.
fn count(counts: &str, name: &str) -> Option<u64> {
    let mut counts = counts.split(',');
    counts.find_map(|count| count.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

/// Reads lines such as `cmdstat_lpush:calls=3`.
fn commands_note(info: &Info) -> Option<String> {
    let names = info
        .fields()
        .filter_map(|(name, _)| name.strip_prefix("cmdstat_")?.split('|').next());
    let missing = names.filter(|name| missing_feature(name.as_bytes()).is_some());
    let missing = BTreeSet::from_iter(missing.map(str::to_ascii_uppercase));
    let names = list_names(missing.iter().map(String::as_str));
    (!missing.is_empty()).then(|| {
        format!("this server's clients have used commands that the gateway lacks: {names}")
    })
}

fn databases_note(info: &Info, database: u32) -> Option<String> {
    let numbers = info
        .fields()
        .filter_map(|(name, _)| name.strip_prefix("db"));
    let is_other = |number: &&str| number.parse::<u32>().is_ok_and(|number| number != database);
    let others = list_names(numbers.filter(is_other));
    (!others.is_empty())
        .then(|| format!("only database {database} is imported, but these have keys: {others}"))
}

const NO_INFO: &str = "the server refused INFO, so the import reads slowly, and cannot check its \
                       evictions, replication state, commands or TTLs of hash fields";
/// The names in Redis and in Valkey.
const FIELD_TTL_COUNTS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];
/// This fits into the buffers that every connection has.
pub(super) const BUDGET_BYTES_MIN: u64 = 8 << 10;
const BUDGET_BYTES_MAX: u64 = 32 << 20;
