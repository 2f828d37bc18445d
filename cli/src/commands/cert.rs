//! `annulet cert`: creates the cluster's CA, and issues and revokes certificates.

pub(crate) mod issued;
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
use clap::builder::NonEmptyStringValueParser;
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
    /// Directory of the CA and the certificates that it issues. Defaults to `certs`. If that has no
    /// CA, certificates are issued in `cluster/certs`, which `annulet init` writes
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Overwrite existing files. Issued certificates are also kept in DIR/issued, for revoking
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
    /// Region of the client, for the profile. Level local_quorum needs it
    #[arg(long, value_name = "REGION", value_parser = NonEmptyStringValueParser::new())]
    region: Option<String>,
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

/// The role-specific parameters of a certificate.
struct Holder<'a> {
    role: Role,
    hosts: &'a [String],
    scope: Option<Scope>,
    /// `None` for a node, which has no profile.
    user: Option<&'a UserArgs>,
}

pub(crate) async fn run(command: &CertCommand, common: &Common) -> Result<Exit, Failure> {
    match command {
        CertCommand::Ca(args) => authority(args, common),
        CertCommand::Peer(args) => {
            let holder = Holder {
                role: Role::Peer,
                hosts: &args.hosts,
                scope: None,
                user: None,
            };
            leaf(&args.leaf, &holder, common)
        }
        CertCommand::Admin(args) => user(args, Role::Admin, None, common),
        CertCommand::Client(args) => client(args, common),
        CertCommand::Revoke(args) => revoke::revoke(args, common).await,
        CertCommand::Revoked => revoke::list(common).await,
    }
}

fn client(args: &ClientArgs, common: &Common) -> Result<Exit, Failure> {
    let ClientArgs { read, write, .. } = args;
    let is_limited = !(read.is_empty() && write.is_empty());
    let scope = is_limited.then(|| Scope::new(read, write)).transpose();
    let exit = user(
        &args.user,
        Role::Client,
        scope.map_err(Failure::usage)?,
        common,
    )?;
    if common.json {
        return Ok(exit);
    }
    if !is_limited {
        show_grant("read and write", "*")?;
    }
    for (access, buckets) in [("read", read), ("read and write", write)] {
        buckets
            .iter()
            .try_for_each(|name| show_grant(access, name))?;
    }
    Ok(exit)
}

fn show_grant(access: &str, bucket: &str) -> Result<(), Failure> {
    if bucket == "*" {
        return output::line(&format!("scope: {access} every bucket"));
    }
    let name = output::readable(bucket.as_bytes());
    // A bucket name can contain these characters, so they are not an error.
    if bucket.contains([',', '*', '?', ' ']) {
        output::warning(&format!(
            "`{name}` is the name of one bucket, not a list or a pattern; repeat --read or --write \
             for each bucket"
        ));
    }
    output::line(&format!("scope: {access} bucket `{name}`"))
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
        user: Some(args),
    };
    leaf(&args.leaf, &holder, common)
}

fn authority(args: &CaArgs, common: &Common) -> Result<Exit, Failure> {
    let cluster = match args.cluster {
        Some(cluster) => cluster,
        None => ClusterId(seeds::draw()?),
    };
    let Files { dir, force } = &args.files;
    let dir = dir.as_deref().unwrap_or(Path::new(DIR));
    if !force {
        files::refuse_existing(&[&dir.join("ca.pem"), &dir.join("ca.key")])
            .map_err(|failure| failure.advise(CA_EXISTS))?;
    }
    let (_, issued) = Authority::create(cluster, args.days)?;
    let written = write_pair(dir, "ca", &issued, *force)?;
    report(
        &cluster.to_string(),
        "ca",
        "ca",
        &written,
        None,
        &[],
        common,
    )
}

fn leaf(args: &LeafArgs, holder: &Holder<'_>, common: &Common) -> Result<Exit, Failure> {
    let Files { dir, force } = &args.files;
    let usual = [DIR, INIT_DIR].map(Path::new);
    let found = usual.into_iter().find(|dir| dir.join("ca.pem").exists());
    let dir = dir.as_deref().or(found).unwrap_or(Path::new(DIR));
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
    let profile = match holder.user {
        Some(user) => profile::prepare(user, dir)?,
        None => None,
    };
    let (written, earlier) = write_leaf(dir, &args.name, &issued, *force)?;
    if issued.valid_until == authority.valid_until() {
        output::warning(&format!(
            "the certificate expires with the CA on {}, so it is not valid for {} days",
            pki::date(issued.valid_until),
            args.days
        ));
    }
    let profile = profile.map(profile::Prepared::write).transpose()?;
    let role = match holder.scope {
        Some(_) => "scoped".into(),
        None => holder.role.to_string(),
    };
    let cluster = authority.cluster().to_string();
    report(
        &cluster,
        &role,
        &args.name,
        &written,
        profile.as_deref(),
        &earlier,
        common,
    )
}

/// Like [`write_pair`], and returns copies of the holder's earlier, unexpired certificates.
fn write_leaf(
    dir: &Path,
    name: &str,
    issued: &Issued,
    force: bool,
) -> Result<(Pair, Vec<PathBuf>), Failure> {
    // These two have no copy yet if an older release wrote them.
    issued::keep(dir, name, &dir.join(format!("{name}.pem")))?;
    issued::keep_bundle(dir, &dir.join("../servers").join(name))?;
    let written = write_pair(dir, name, issued, force)?;
    let copy = issued::keep(dir, name, &written.certificate)?;
    let mut earlier = issued::unexpired(dir, name)?;
    earlier.retain(|path| Some(path) != copy.as_ref());
    Ok((written, earlier))
}

/// Loads `ca.pem` and `ca.key` from a directory.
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
    valid_until: std::time::Duration,
}

/// Writes NAME.pem and NAME.key. Only the file's owner can read the key.
pub(crate) fn write_pair(
    dir: &Path,
    name: &str,
    issued: &Issued,
    force: bool,
) -> Result<Pair, Failure> {
    let pair = Pair {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
        valid_until: issued.valid_until,
    };
    files::ensure_directory(dir)?;
    if !force {
        files::refuse_existing(&[&pair.certificate, &pair.key])?;
    }
    let key = (pair.key.as_path(), issued.key.as_str(), Access::Private);
    let certificate = (&*pair.certificate, &*issued.certificate, Access::Public);
    files::write_together(&[key, certificate], force)?;
    Ok(pair)
}

fn report(
    cluster: &str,
    role: &str,
    name: &str,
    written: &Pair,
    profile: Option<&Path>,
    earlier: &[PathBuf],
    common: &Common,
) -> Result<Exit, Failure> {
    if common.json {
        let mut object = json!({
            "cluster": cluster,
            "role": role,
            "name": name,
            "certificate": written.certificate,
            "key": written.key,
            "expires_at_ms": written.valid_until.as_secs() * 1_000,
        });
        if let Some(profile) = profile {
            object["profile"] = json!(profile);
        }
        if !earlier.is_empty() {
            object["earlier"] = json!(earlier);
        }
        output::json(&object)?;
    } else {
        let what = match role {
            "ca" => "created the CA".to_owned(),
            _ => format!("issued certificate {name} with role {role}"),
        };
        output::line(&format!(
            "{what} for cluster {cluster}: {} and {}",
            written.certificate.display(),
            written.key.display()
        ))?;
        output::line(&format!("valid until {}", pki::date(written.valid_until)))?;
        if let Some(profile) = profile {
            output::line(&format!("profile: {}", profile.display()))?;
        }
        issued::advise_revoking(name, earlier)?;
    }
    Ok(Exit::Done)
}

const DIR: &str = "certs";
const INIT_DIR: &str = "cluster/certs";
/// Advises against `--force`, because replacing a CA cannot be undone.
const CA_EXISTS: &str = "use the existing CA, or choose another --dir; with --force its key \
    is lost, and it can issue no more certificates for its cluster";
const KEEP_SCOPE: &str =
    "repeat --read and --write to renew it, or move the file away to issue one without limits";
const NO_AUTHORITY: &str =
    "create the CA first with `annulet cert ca`, or set --dir to its directory";
/// Nodes and clients have the CA's certificate, but not its key.
const NO_KEY: &str = "issue certificates on the machine that has the CA's key, or set --dir to the \
    directory with ca.key";
