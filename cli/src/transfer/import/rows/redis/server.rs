//! Checks whether a scan of the server returns all the data that the user expects.

use super::RedisArgs;
use super::connection::Connection;
use super::reply::Reply;
use crate::failure::Failure;

/// Selects the database, and returns a note about data that the import does not copy.
pub(super) fn prepare(
    connection: &mut Connection,
    database: u32,
    args: &RedisArgs,
) -> Result<Option<String>, Failure> {
    // An ACL can deny `INFO`, and servers before Redis 6 have no `HELLO`.
    let hello = connection.call(&[b"HELLO", b"2"])?;
    let info = connection.call(&[b"INFO"])?.into_string();
    let info = info.map(|text| String::from_utf8_lossy(&text).into_owned());
    let has_line = |wanted| {
        info.iter()
            .flat_map(|text| text.lines())
            .any(|line| line == wanted)
    };
    let cluster_mode = ["mode", "cluster"].map(|word| Reply::String(word.into()));
    let is_cluster = has_line("cluster_enabled:1")
        || matches!(hello, Reply::Array(items) if items.chunks(2).any(|pair| pair == cluster_mode));
    if is_cluster && !args.redis_shard {
        let why = "the server is one node of a Redis Cluster, and has only its own slots' keys";
        let advice = "import from every primary in turn, with --redis-shard";
        return Err(connection.failure(why).advise(advice));
    }
    if has_line("master_link_status:down") {
        let why = "the server is a replica that is not in sync with its primary";
        return Err(connection.failure(why).advise("import from the primary"));
    }
    if database != 0 {
        let reply = connection.call(&[b"SELECT", database.to_string().as_bytes()])?;
        if !matches!(reply, Reply::String(_)) {
            return Err(connection.unexpected("SELECT", &reply));
        }
    }
    Ok(info.map_or_else(
        || Some(NO_INFO.to_owned()),
        |info| keyspace_note(&info, database),
    ))
}

/// Reads lines such as `db0:keys=5,expires=1,subexpiry=0`.
fn keyspace_note(info: &str, database: u32) -> Option<String> {
    let (mut notes, mut others) = (Vec::new(), Vec::new());
    let databases = info.lines().filter_map(|line| {
        let (number, counts) = line.strip_prefix("db")?.split_once(':')?;
        Some((number.parse::<u32>().ok()?, counts))
    });
    for (number, counts) in databases {
        let mut counts = counts.split(',').filter_map(|count| count.split_once('='));
        if number != database {
            others.push(number.to_string());
        } else if counts.any(|(name, count)| FIELD_TTL_COUNTS.contains(&name) && count != "0") {
            notes
                .push("TTLs of hash fields are not copied, so fields expire with their key".into());
        }
    }
    if !others.is_empty() {
        let others = super::super::list_names(others.iter().map(String::as_str));
        notes.push(format!(
            "only database {database} is imported, but these have keys: {others}"
        ));
    }
    (!notes.is_empty()).then(|| notes.join("; "))
}

const NO_INFO: &str =
    "the server refused INFO, so its replication state and TTLs of hash fields were not checked";
/// The names in Redis and in Valkey.
const FIELD_TTL_COUNTS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];
