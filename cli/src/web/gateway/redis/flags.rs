//! The flags of the Redis listener.

use super::Options;
use super::store::Database;
use crate::failure::Failure;
use crate::web::gateway::access::Rights;
use clap::Args;
use std::collections::BTreeMap;

#[derive(Args, Debug)]
pub(in crate::web::gateway) struct RedisArgs {
    /// Serve the Redis protocol on this host and port, with a token as the password. Any address
    /// other than loopback requires TLS and a token
    #[arg(long, value_name = "ADDR", requires = "databases")]
    pub(in crate::web::gateway) redis: Option<String>,
    /// Serve a strong or lww bucket as Redis database N; can be repeated. Append `,approximate` to
    /// allow commands such as INCR on an lww bucket, where they are not atomic
    #[arg(long = "db", value_name = "N=BUCKET", requires = "redis", value_parser = database)]
    databases: Vec<(u32, Database)>,
    /// Run each connection's pipelined commands one at a time, even if their keys differ
    #[arg(long, requires = "redis")]
    redis_serial: bool,
}

impl RedisArgs {
    pub(in crate::web::gateway) fn options(&self, rights: &Rights) -> Result<Options, Failure> {
        let mut databases = BTreeMap::<u32, Database>::new();
        for (number, database) in &self.databases {
            let bucket = &database.bucket;
            let invalid = |why| Err(Failure::usage(format!("--db {number}={bucket}: {why}")));
            if rights.check(bucket, false).is_err() {
                return invalid("the --bucket flags do not name this bucket");
            }
            if databases.values().any(|other| other.bucket == *bucket) {
                return invalid("each database needs its own bucket");
            }
            if databases.insert(*number, database.clone()).is_some() {
                return invalid("this database number is given twice");
            }
        }
        Ok(Options {
            databases,
            read_only: rights.read_only,
            serial: self.redis_serial,
        })
    }
}

fn database(text: &str) -> Result<(u32, Database), &'static str> {
    let expected = "expected N=BUCKET or N=BUCKET,approximate, with N from 0 to 255";
    let (number, rest) = text.split_once('=').ok_or(expected)?;
    let number: u8 = number.parse().map_err(|_| expected)?;
    let approximate = rest.strip_suffix(",approximate");
    let database = Database {
        bucket: approximate.unwrap_or(rest).to_owned(),
        approximate: approximate.is_some(),
    };
    if database.bucket.is_empty() {
        return Err(expected);
    }
    Ok((number.into(), database))
}
