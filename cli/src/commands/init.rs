//! `annulet init`: the CA, one bundle per node and an admin profile.

mod earlier;
mod host;

use super::cert::{load_authority, write_pair};
use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::files::{self, Access};
use crate::pki::{Authority, Issued, Request, Role};
use crate::{output, seeds, units};
use annulet_protocol::ids::ClusterId;
use annulet_protocol::regions;
use annulet_server::config::{PEERS_MAX, message_bytes_min};
use annulet_server::{Config, Limits};
use host::Host;
use serde_json::json;
use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use toml::Value;

#[derive(clap::Args, Debug)]
pub(crate) struct InitArgs {
    /// Address at which clients and other nodes reach a node: `host`, or `host:port` if the
    /// port is not 7400
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<Host>,
    /// Directory to write to
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Data directory on each node. A relative path starts at the node's bundle. Defaults to that
    /// of the earlier bundles, then /var/lib/annulet; several loopback nodes each get their own
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Write the bundles of additional nodes for the cluster in --dir
    #[arg(long)]
    add: bool,
    /// Zone (failure domain, such as a rack) of a node; can be repeated
    #[arg(long, value_name = "HOST=ZONE", value_parser = assignment::<String>)]
    zone: Vec<(Host, String)>,
    /// Region (site, such as a datacentre) of a node; set it for all nodes or for none
    #[arg(long, value_name = "HOST=REGION", value_parser = assignment::<String>)]
    region: Vec<(Host, String)>,
    /// A node's share of the data, relative to the others; can be repeated [default: 1]
    #[arg(long, value_name = "HOST=N", value_parser = assignment::<NonZeroU32>)]
    capacity: Vec<(Host, NonZeroU32)>,
    /// Largest value that the cluster stores, up to 64MiB. It cannot be changed after the founding
    /// [default: 16MiB]
    #[arg(long, value_name = "SIZE", conflicts_with = "add", value_parser = value_limit)]
    value_bytes_max: Option<u32>,
}

/// The files of one node.
struct Bundle {
    address: String,
    directory: PathBuf,
    data: String,
    config: String,
    issued: Issued,
}

pub(crate) fn run(args: &InitArgs, common: &Common) -> Result<Exit, Failure> {
    args.check()?;
    let certs = args.dir.join("certs");
    let (authority, new_ca, known) = if args.add {
        let known = read_seeds(&certs)?;
        (load_authority(&certs)?, None, known)
    } else {
        refuse_existing_cluster(&args.dir)?;
        let (authority, ca) = Authority::create(ClusterId(seeds::draw()?), CA_DAYS)?;
        (authority, Some(ca), Vec::new())
    };
    let mut peers = known.clone();
    let added = args.hosts.iter().map(Host::to_string);
    peers.extend(added.filter(|address| !known.contains(address)));
    // The list of seeds is limited, and bundles may have been moved, so either can be incomplete.
    let written = args
        .dir
        .join("servers")
        .read_dir()
        .map_or(0, Iterator::count);
    let nodes = match known.len() {
        PEERS_MAX.. => peers.len().max(written + args.hosts.len()),
        _ => peers.len(),
    };
    // A node that is not in the list can still join through it.
    peers.truncate(PEERS_MAX);
    let earlier = earlier::newest(&args.dir, &known);
    let value_bytes_max = args.value_bytes_max.or(earlier.value_bytes_max);
    // Nothing is written until all input has proved valid.
    let bundles = args.hosts.iter().map(|host| {
        let data = args.data_of(host, earlier.data.as_deref(), &peers);
        bundle(args, host, data, value_bytes_max, &peers, &authority)
    });
    let bundles = bundles.collect::<Result<Vec<_>, _>>()?;
    if let Some(ca) = &new_ca {
        write_pair(&certs, "ca", ca, false)?;
        write_admin(&args.dir, &peers, &authority)?;
    }
    let ca = files::read_text(&certs.join("ca.pem"))?;
    let has_updated = earlier::update_peers(&args.dir, &known, &peers)?;
    for bundle in &bundles {
        write_pair(&bundle.directory, "node", &bundle.issued, false)?;
        super::cert::issued::keep_bundle(&certs, &bundle.directory)?;
        for (name, text) in [("ca.pem", &ca), (CONFIG, &bundle.config)] {
            files::write_new(&bundle.directory.join(name), text, Access::Public, false)?;
        }
    }
    files::write_new(
        &certs.join(SEEDS),
        &(peers.join("\n") + "\n"),
        Access::Public,
        true,
    )?;
    if common.json {
        report_json(args, authority.cluster(), &bundles)?;
    } else {
        report(args, &bundles, &peers, nodes, has_updated)?;
        region_advice(args).inspect(|advice| output::note(advice));
    }
    Ok(Exit::Done)
}

impl InitArgs {
    fn data_of(&self, host: &Host, earlier: Option<&str>, peers: &[String]) -> String {
        let usual = earlier.unwrap_or(DATA);
        let is_shared = Path::new(usual).is_absolute() && host.shares_machine(peers);
        match &self.data {
            Some(given) => given.clone(),
            None if is_shared && host.is_loopback() => "data".to_owned(),
            None => usual.to_owned(),
        }
    }

    fn check(&self) -> Result<(), Failure> {
        if self.hosts.len() > PEERS_MAX {
            let why = format!("at most {PEERS_MAX} nodes can be given at once");
            return Err(Failure::usage(why).advise("add the others with `annulet init --add`"));
        }
        if self.data.as_deref() == Some("") {
            return Err(Failure::usage("--data is empty"));
        }
        for (at, host) in self.hosts.iter().enumerate() {
            if self.hosts[..at]
                .iter()
                .any(|other| other.name() == host.name())
            {
                return Err(Failure::usage(format!("`{}` is given twice", host.name())));
            }
        }
        let named = self.zone.iter().chain(&self.region).map(|(host, _)| host);
        let mut named = named.chain(self.capacity.iter().map(|(host, _)| host));
        if let Some(host) = named.find(|host| !self.hosts.contains(host)) {
            return Err(Failure::usage(format!(
                "--zone, --region or --capacity names `{host}`, which is not one of the nodes"
            )));
        }
        check_spelling(self.region.iter().map(|(_, region)| region.as_str()))?;
        match self
            .hosts
            .iter()
            .find(|host| value_for(&self.region, host).is_none())
        {
            Some(host) if !self.region.is_empty() => {
                Err(Failure::usage(format!("`{host}` has no region"))
                    .advise("set --region for all nodes or for none"))
            }
            _ => Ok(()),
        }
    }
}

/// Refuses two names of regions that differ only in case or spaces.
pub(super) fn check_spelling<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), Failure> {
    let mut known = BTreeSet::new();
    for name in names {
        if let Some(meant) = regions::misspelt(name, known.iter().copied()) {
            let why = format!("regions `{meant}` and `{name}` differ only in case or spaces");
            return Err(Failure::usage(why).advise("use the same name for both"));
        }
        known.insert(name);
    }
    Ok(())
}

/// What to do about the regions of these nodes, if they have any.
fn region_advice(args: &InitArgs) -> Option<String> {
    let names: BTreeSet<_> = args.region.iter().map(|(_, name)| name.as_str()).collect();
    let names = Vec::from_iter(names).join(",");
    (!names.is_empty()).then(|| if args.add {
        "note: a new region gets a copy of every bucket without home regions, and slows \
                 down those of mode strong; see which with `annulet cluster plan --join \
                 ZONE:CAPACITY:REGION`, and pin them with `annulet bucket set NAME --regions \
                 current`"
            .to_owned()
    } else {
        format!(
            "note: once the cluster runs, refuse nodes with a misspelt region: `annulet cluster \
             set --regions {}`",
            output::readable(names.as_bytes())
        )
    })
}

fn assignment<T: FromStr<Err: std::fmt::Display>>(text: &str) -> Result<(Host, T), String> {
    let parts = text.split_once('=').filter(|(_, value)| !value.is_empty());
    let (host, value) = parts.ok_or("expected HOST=VALUE")?;
    Ok((
        host.parse()?,
        value.parse().map_err(|error: T::Err| error.to_string())?,
    ))
}

fn value_limit(text: &str) -> Result<u32, String> {
    u32::try_from(units::size(text)?).map_err(|_| "the most is 64MiB".to_owned())
}

fn value_for<'a, T>(assignments: &'a [(Host, T)], host: &Host) -> Option<&'a T> {
    let last = assignments.iter().rfind(|(named, _)| named == host);
    last.map(|(_, value)| value)
}

/// There is no `--force`: a lost CA key cannot be restored.
fn refuse_existing_cluster(dir: &Path) -> Result<(), Failure> {
    let paths = ["certs", "servers", PROFILE].map(|name| dir.join(name));
    match paths.iter().find(|path| path.exists()) {
        None => Ok(()),
        Some(path) => Err(Failure::usage(format!("{} already exists", path.display()))
            .advise("add nodes to that cluster with --add, or choose another --dir")),
    }
}

fn read_seeds(certs: &Path) -> Result<Vec<String>, Failure> {
    let advice = "set --dir to the directory that `annulet init` wrote";
    let path = certs.join(SEEDS);
    let text = files::read_text(&path).map_err(|failure| failure.advise(advice))?;
    let lines = text.split_whitespace();
    let hosts = lines.map(|line| line.parse::<Host>().map(|host| host.to_string()));
    let invalid = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    match hosts.collect::<Result<Vec<_>, _>>().map_err(invalid)? {
        // The added nodes would found a cluster of their own.
        none if none.is_empty() => Err(invalid("the file lists no node".into())),
        hosts => Ok(hosts),
    }
}

fn bundle(
    args: &InitArgs,
    host: &Host,
    data: String,
    value_bytes_max: Option<u32>,
    peers: &[String],
    authority: &Authority,
) -> Result<Bundle, Failure> {
    let mut name = host.name();
    let directory = args.dir.join("servers").join(&name);
    if directory.exists() {
        return Err(
            Failure::usage(format!("{} already exists", directory.display()))
                .advise("use that bundle, or delete it to have a new one written"),
        );
    }
    let text = |text: &String| Value::from(text.as_str());
    let capacity = value_for(&args.capacity, host);
    let settings = [
        ("data", Some(text(&data))),
        ("listen", Some(host.listen().into())),
        ("advertise", Some(host.to_string().into())),
        ("peers", Some(peers.to_vec().into())),
        ("zone", value_for(&args.zone, host).map(text)),
        ("region", value_for(&args.region, host).map(text)),
        ("capacity", capacity.map(|capacity| capacity.get().into())),
        ("value_bytes_max", value_bytes_max.map(Value::from)),
        ("ca", Some("ca.pem".into())),
        ("cert", Some("node.pem".into())),
        ("key", Some("node.key".into())),
    ];
    let lines = settings
        .into_iter()
        .filter_map(|(key, value)| Some(line(key, value?)));
    let mut config: String = lines.collect();
    let memory = value_bytes_max.map(message_bytes_min);
    if let Some(bytes) = memory.filter(|bytes| *bytes > Limits::default().message_bytes) {
        config += &format!("\n[limits]\nmessage_bytes = {bytes}\n");
    }
    Config::parse(&config).map_err(|why| Failure::usage(format!("node `{host}`: {why}")))?;
    name.truncate(COMMON_NAME_BYTES_MAX);
    let issued = authority.issue(&Request {
        role: Role::Peer,
        name: &name,
        hosts: &[host.without_port().to_owned()],
        days: CERTIFICATE_DAYS,
    })?;
    Ok(Bundle {
        address: host.to_string(),
        directory,
        data,
        config,
        issued,
    })
}

fn line(key: &str, value: impl Into<Value>) -> String {
    format!("{key} = {}\n", value.into())
}

fn write_admin(dir: &Path, seeds: &[String], authority: &Authority) -> Result<(), Failure> {
    let issued = authority.issue(&Request {
        role: Role::Admin,
        name: "admin",
        hosts: &[],
        days: CERTIFICATE_DAYS,
    })?;
    write_pair(&dir.join("certs"), "admin", &issued, false)?;
    let lines = [
        line("seeds", seeds.to_vec()),
        line("ca", "certs/ca.pem"),
        line("cert", "certs/admin.pem"),
        line("key", "certs/admin.key"),
    ];
    files::write_new(&dir.join(PROFILE), &lines.concat(), Access::Public, false)
}

fn report_json(args: &InitArgs, cluster: ClusterId, bundles: &[Bundle]) -> Result<(), Failure> {
    let servers = bundles.iter().map(|bundle| {
        let config = bundle.directory.join(CONFIG);
        json!({ "address": bundle.address, "config": config.to_string_lossy() })
    });
    output::json(&json!({
        "cluster": cluster,
        "profile": args.dir.join(PROFILE).to_string_lossy(),
        "servers": servers.collect::<Vec<_>>(),
    }))
}

fn report(
    args: &InitArgs,
    bundles: &[Bundle],
    peers: &[String],
    nodes: usize,
    has_updated: bool,
) -> Result<(), Failure> {
    let mut rows = vec![
        ["NODE", "BUNDLE", "DATA DIRECTORY"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(bundles.iter().map(|one| {
        vec![
            one.address.clone(),
            one.directory.display().to_string(),
            one.data.clone(),
        ]
    }));
    output::table(&rows)?;
    let is_local = |host: &Host| host.is_loopback() && host.shares_machine(peers);
    let (start, bundle) = if args.hosts.iter().all(is_local) {
        ("Start", "BUNDLE")
    } else {
        (
            "Copy each bundle to /etc/annulet on its node, and start",
            "/etc/annulet",
        )
    };
    let annulet = format!("annulet --profile {}", args.dir.join(PROFILE).display());
    let then = if args.add {
        "wait for the cluster (lower --nodes by any that have left):".to_owned()
    } else {
        format!("found the cluster, and wait for it:\n  {annulet} cluster found")
    };
    output::line(&format!(
        "\n{start} the nodes in any order:\n  annulet serve --config {bundle}/{CONFIG}\nThen \
         {then}\n  {annulet} cluster status --wait --nodes {nodes}\nKeep {} private, and back it \
         up.",
        args.dir.join("certs/ca.key").display(),
    ))?;
    if has_updated {
        output::line(&format!(
            "The earlier bundles now list the new nodes in `peers`. Copy their {CONFIG} too, so \
             that those nodes\nfind the cluster if all of them lose their data. No restart is \
             needed."
        ))?;
    }
    let mut pairs = args.hosts.iter().zip(bundles);
    if pairs.any(|(host, one)| Path::new(&one.data).is_absolute() && host.shares_machine(peers)) {
        output::note(
            "note: nodes on one host need separate data directories: change `data` in their \
             bundles, or use a relative path such as `--data data`",
        );
    }
    Ok(())
}

const DATA: &str = "/var/lib/annulet";
const CONFIG: &str = "server.toml";
const PROFILE: &str = "admin.toml";
const SEEDS: &str = "seeds";
const CA_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 825;
/// The limit of X.509.
const COMMON_NAME_BYTES_MAX: usize = 64;
