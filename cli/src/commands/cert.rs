//! `annulet cert`: the cluster's authority and the certificates it issues, as files.

mod profile;
mod revoke;

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::files::{self, Access};
use crate::output;
use crate::pki::{self, Authority, Issued, Request, Role};
use crate::seeds;
use annulet_protocol::ids::ClusterId;
use annulet_server::access::Scope;
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Certificates of a cluster
#[derive(Subcommand, Debug)]
pub(crate) enum CertCommand {
    /// Create the cluster's CA: ca.pem, and the private key ca.key, which is needed only to issue
    /// certificates
    Ca(CaArgs),
    /// Issue a node certificate
    Peer(PeerArgs),
    /// Issue an admin certificate, which can also change nodes and buckets
    Admin(UserArgs),
    /// Issue a client certificate, which can read and write data, and write a profile for it
    Client(ClientArgs),
    /// Revoke a certificate on every node, permanently (requires an admin certificate)
    Revoke(revoke::RevokeArgs),
    /// List the revoked certificates
    Revoked,
}

/// Where the files go.
#[derive(Args, Debug)]
struct Files {
    /// Directory of the CA and the certificates that it issues
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CaArgs {
    #[command(flatten)]
    files: Files,
    /// Cluster id, 32 hexadecimal digits. Random by default
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
    /// Days until the certificate expires
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
}

#[derive(Args, Debug)]
pub(crate) struct PeerArgs {
    #[command(flatten)]
    leaf: LeafArgs,
    /// Host name or IP address of the node; can be repeated
    #[arg(long = "host", required = true, value_name = "HOST")]
    hosts: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct LeafArgs {
    /// Name of the certificate's holder. The files are NAME.pem and NAME.key
    name: String,
    #[command(flatten)]
    files: Files,
    /// Days until the certificate expires
    #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
}

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    #[command(flatten)]
    leaf: LeafArgs,
    /// Address of a node, for the profile NAME.toml; can be repeated. Defaults to the lines of the
    /// file `seeds` in --dir. Without seeds, no profile is written
    #[arg(long = "seed", value_name = "HOST:PORT", value_parser = profile::seed)]
    seeds: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    user: UserArgs,
    /// Limit the certificate to the buckets named with --read and --write, and allow only reading
    /// this one; can be repeated. `*` means every bucket
    #[arg(long, value_name = "BUCKET")]
    read: Vec<String>,
    /// Like --read, but allow reading and writing
    #[arg(long, value_name = "BUCKET")]
    write: Vec<String>,
}

/// What a certificate is issued for, beyond the flags that all have.
struct Holder<'a> {
    role: Role,
    hosts: &'a [String],
    scope: Option<Scope>,
    /// The seeds on the command line; `None` for a node, which has no profile.
    seeds: Option<&'a [String]>,
}

pub(crate) async fn run(command: &CertCommand, common: &Common) -> Result<Exit, Failure> {
    match command {
        CertCommand::Ca(args) => authority(args, common),
        CertCommand::Peer(args) => {
            let holder = Holder {
                role: Role::Peer,
                hosts: &args.hosts,
                scope: None,
                seeds: None,
            };
            leaf(&args.leaf, &holder, common)
        }
        CertCommand::Admin(args) => user(args, Role::Admin, None, common),
        CertCommand::Client(ClientArgs {
            user: args,
            read,
            write,
        }) => {
            let is_limited = !(read.is_empty() && write.is_empty());
            let scope = is_limited.then(|| Scope::new(read, write)).transpose();
            user(args, Role::Client, scope.map_err(Failure::usage)?, common)
        }
        CertCommand::Revoke(args) => revoke::revoke(args, common).await,
        CertCommand::Revoked => revoke::list(common).await,
    }
}

fn user(
    args: &UserArgs,
    role: Role,
    scope: Option<Scope>,
    common: &Common,
) -> Result<Exit, Failure> {
    let holder = Holder {
        role,
        hosts: &[],
        scope,
        seeds: Some(&args.seeds),
    };
    leaf(&args.leaf, &holder, common)
}

fn authority(args: &CaArgs, common: &Common) -> Result<Exit, Failure> {
    let cluster = match args.cluster {
        Some(cluster) => cluster,
        None => ClusterId(seeds::draw()?),
    };
    let Files { dir, force } = &args.files;
    if !force {
        files::refuse_existing(&[&dir.join("ca.pem"), &dir.join("ca.key")])
            .map_err(|failure| failure.advise(AUTHORITY_THERE))?;
    }
    let (_, issued) = Authority::create(cluster, args.days)?;
    let written = write_pair(dir, "ca", &issued, *force)?;
    report(&cluster.to_string(), "ca", "ca", (&written, None), common)
}

fn leaf(args: &LeafArgs, holder: &Holder<'_>, common: &Common) -> Result<Exit, Failure> {
    let Files { dir, force } = &args.files;
    if args.name == "ca" {
        return Err(Failure::usage(
            "the name `ca` is reserved for the CA; choose another",
        ));
    }
    let authority = load_authority(dir)?;
    let request = Request {
        role: holder.role,
        name: &args.name,
        hosts: holder.hosts,
        days: args.days,
    };
    let issued = authority.issue_within(&request, holder.scope.as_ref())?;
    let old = dir.join(format!("{}.pem", args.name));
    if holder.scope.is_none() && files::read_text(&old).is_ok_and(|old| pki::is_scoped(&old)) {
        let why = format!("{} is limited to some buckets", old.display());
        return Err(Failure::usage(why).advise(KEEP_SCOPE));
    }
    let seeds = holder.seeds.map(|given| profile::seeds(dir, given));
    let seeds = seeds.transpose()?.filter(|seeds| !seeds.is_empty());
    if seeds.is_some() && !force {
        files::refuse_existing(&[&profile::path(dir, &args.name)])?;
    }
    let written = write_pair(dir, &args.name, &issued, *force)?;
    let are_given = holder.seeds.is_some_and(|given| !given.is_empty());
    let profile = seeds.map(|seeds| profile::write((dir, &args.name), seeds, are_given));
    let profile = profile.transpose()?;
    let role = match holder.scope {
        Some(_) => "scoped".into(),
        None => holder.role.to_string(),
    };
    let cluster = authority.cluster().to_string();
    report(
        &cluster,
        &role,
        &args.name,
        (&written, profile.as_deref()),
        common,
    )
}

/// The authority whose files are in this folder.
pub(crate) fn load_authority(dir: &Path) -> Result<Authority, Failure> {
    let read = |name: &str, to_do: &str| {
        files::read_text(&dir.join(name)).map_err(|failure| failure.advise(to_do))
    };
    let certificate = read("ca.pem", NO_AUTHORITY)?;
    Authority::load(&certificate, &read("ca.key", NO_KEY)?)
}

/// Where a certificate and its key were written.
pub(crate) struct Pair {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// Writes NAME.pem and NAME.key, the key for its owner only.
pub(crate) fn write_pair(
    dir: &Path,
    name: &str,
    issued: &Issued,
    force: bool,
) -> Result<Pair, Failure> {
    let pair = Pair {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
    };
    files::ensure_folder(dir)?;
    if !force {
        files::refuse_existing(&[&pair.certificate, &pair.key])?;
    }
    files::write_new(&pair.key, &issued.key, Access::Private, force)?;
    files::write_new(
        &pair.certificate,
        &issued.certificate,
        Access::Public,
        force,
    )?;
    Ok(pair)
}

fn report(
    cluster: &str,
    role: &str,
    name: &str,
    (written, profile): (&Pair, Option<&Path>),
    common: &Common,
) -> Result<Exit, Failure> {
    if common.json {
        let mut object = json!({
            "cluster": cluster,
            "role": role,
            "name": name,
            "certificate": written.certificate,
            "key": written.key,
        });
        if let Some(profile) = profile {
            object["profile"] = json!(profile);
        }
        output::json(&object)?;
    } else {
        output::line(&format!(
            "{role} of cluster {cluster}: {} and {}",
            written.certificate.display(),
            written.key.display()
        ))?;
        if let Some(profile) = profile {
            output::line(&format!("profile: {}", profile.display()))?;
        }
    }
    Ok(Exit::Done)
}

/// Not to replace it: that cannot be undone.
const AUTHORITY_THERE: &str = "use the existing CA, or choose another --dir; with --force its key \
    is lost, and it can issue no more certificates for its cluster";
const KEEP_SCOPE: &str =
    "repeat --read and --write to renew it, or move the file away to issue one without limits";
const NO_AUTHORITY: &str =
    "create the CA first with `annulet cert ca`, or set --dir to its directory";
/// Servers and clients have the certificate alone.
const NO_KEY: &str = "issue certificates on the machine that has the CA's key, or set --dir to the \
    directory with ca.key";
