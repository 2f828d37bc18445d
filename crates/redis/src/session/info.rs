//! The commands that describe the server.

use super::local::{self, is, unknown_subcommand};
use super::{Host, Size};
use crate::Reply;
use crate::pattern::Pattern;
use crate::resp::Protocol;
use bytes::Bytes;

pub(super) fn hello(id: u64, protocol: Protocol) -> Reply {
    let fields = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(id as i64)),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(
        fields
            .map(|(name, value)| (Reply::bulk(name), value))
            .into(),
    )
}

pub(super) fn time(_: &[Bytes], host: &dyn Host) -> Reply {
    let now = host.status().since_epoch;
    let parts = [now.as_secs(), now.subsec_micros().into()];
    Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
}

pub(super) fn info(wanted: &[Bytes], host: &dyn Host) -> Reply {
    let status = host.status();
    let settings = host.settings();
    let server = format!(
        "redis_version:{REDIS_VERSION}\nredis_mode:standalone\nserver_name:annulet\n\
         annulet_version:{}\ntcp_port:{}\nuptime_in_seconds:{}\n",
        env!("CARGO_PKG_VERSION"),
        settings.port,
        status.uptime.as_secs(),
    );
    let clients = format!(
        "connected_clients:{}\nblocked_clients:0\nmaxclients:{}\n",
        status.connections, settings.connections_max
    );
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\n",
        status.accepted, status.commands
    );
    let (bytes_max, policy) = memory_limit(host);
    let known = |size: &Size| (!size.is_hidden).then_some(size.bytes);
    let used: Option<u64> = status.sizes.iter().map(known).sum();
    let memory = format!(
        "{}maxmemory:{bytes_max}\nmaxmemory_policy:{policy}\nnumber_of_cached_scripts:{}\n",
        used.map_or(String::new(), |used| format!("used_memory:{used}\n")),
        host.scripts().map_or(0, |cache| cache.len()),
    );
    // Tools require all three fields, but the cluster does not count expiry times.
    let line = |size: &Size| {
        format!(
            "db{}:keys={},expires=0,avg_ttl=0\n",
            size.database, size.keys
        )
    };
    let keyspace: String = status
        .sizes
        .iter()
        .filter(|size| size.keys > 0)
        .map(line)
        .collect();
    let sections = [
        ("Server", server.as_str()),
        ("Clients", &clients),
        ("Memory", &memory),
        ("Persistence", "loading:0\n"),
        ("Stats", &stats),
        ("Replication", "role:master\nconnected_slaves:0\n"),
        ("Cluster", "cluster_enabled:0\n"),
        ("Keyspace", &keyspace),
    ];
    let is_named = |name| wanted.iter().any(|given| is(given, name));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let texts: Vec<_> = sections
        .into_iter()
        .filter(|(name, _)| wants_all || is_named(name))
        .map(|(name, fields)| format!("# {name}\n{fields}"))
        .collect();
    Reply::Text(texts.join("\n").replace('\n', "\r\n"))
}

pub(super) fn config(arguments: &[Bytes], host: &dyn Host) -> Reply {
    if !is(&arguments[0], "get") {
        return unknown_subcommand(&arguments[0], "CONFIG GET");
    }
    if arguments.len() == 1 {
        return Reply::wrong_arity("config|get");
    }
    let settings = host.settings();
    let databases = settings.databases.last().map_or(0, |last| last + 1);
    let (bytes_max, policy) = memory_limit(host);
    let mut remaining = vec![
        ("appendonly", "yes".to_owned()),
        ("databases", databases.to_string()),
        ("maxclients", settings.connections_max.to_string()),
        ("maxmemory", bytes_max.to_string()),
        ("maxmemory-policy", policy.to_owned()),
        ("notify-keyspace-events", String::new()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    let mut found = Vec::new();
    for pattern in &arguments[1..] {
        let matcher = match Pattern::parse(&pattern.to_ascii_lowercase().into()) {
            Ok(pattern) => pattern.compile(),
            Err(error) => return error,
        };
        let matching = remaining.extract_if(.., |(name, _)| matcher.matches(name.as_bytes()));
        found.extend(matching.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))));
    }
    Reply::Map(found)
}

/// `COMMAND DOCS` is refused, so that `redis-cli` falls back to its built-in help.
pub(super) fn command(arguments: &[Bytes], _: &dyn Host) -> Reply {
    let all = || Reply::Array(descriptions().map(Reply::from).collect());
    match arguments {
        [] => all(),
        [word] if is(word, "info") => all(),
        [word] if is(word, "count") => Reply::count(descriptions().count()),
        [word] if is(word, "list") => {
            Reply::Array(descriptions().map(|one| Reply::bulk(one.name)).collect())
        }
        [word, names @ ..] if is(word, "info") => {
            let find = |name: &Bytes| descriptions().find(|one| is(name, one.name));
            let describe = |name| find(name).map_or(Reply::Null, Reply::from);
            Reply::Array(names.iter().map(describe).collect())
        }
        [word, ..] => unknown_subcommand(word, "COMMAND COUNT, INFO and LIST without a filter"),
    }
}

/// The size limits of all databases together, or 0 if one has none, and Redis's nearest policy.
fn memory_limit(host: &dyn Host) -> (u64, &'static str) {
    let sizes = host.status().sizes;
    let add = |sum: u64, size: &Size| Some(sum.saturating_add(size.bytes_max?));
    let evicts = sizes.iter().any(|size| size.evicts);
    let policy = if evicts { "allkeys-lru" } else { "noeviction" };
    (sizes.iter().try_fold(0, add).unwrap_or(0), policy)
}

struct Description {
    name: &'static str,
    arity: i32,
    flag: &'static str,
    /// The positions of the first and the last key, and the step between keys.
    keys: (i32, i32, i32),
}

fn descriptions() -> impl Iterator<Item = Description> {
    let data = crate::command::COMMANDS.iter().map(|spec| Description {
        name: spec.name,
        arity: spec.arity,
        flag: if spec.is_write { "write" } else { "readonly" },
        keys: spec.keys,
    });
    data.chain(local::COMMANDS.iter().map(|&(name, arity, _)| Description {
        name,
        arity,
        flag: "fast",
        keys: if name == "watch" {
            (1, -1, 1)
        } else {
            (0, 0, 0)
        },
    }))
}

impl From<Description> for Reply {
    fn from(command: Description) -> Self {
        let (first, last, step) = command.keys;
        let mut fields = vec![
            Self::bulk(command.name),
            Self::Integer(command.arity.into()),
            Self::Array(vec![Self::Status(command.flag)]),
        ];
        fields.extend([first, last, step].map(|position| Self::Integer(position.into())));
        // ACL categories, tips, key specifications and subcommands.
        fields.extend(vec![Self::Array(Vec::new()); 4]);
        Self::Array(fields)
    }
}

/// Clients choose their commands by this version.
const REDIS_VERSION: &str = "7.2.4";
