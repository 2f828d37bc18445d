//! `annulet health`: probes `/readyz`, for containers that have neither a shell nor curl.

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::output;
use annulet::Profile;
use clap::Args;
use serde_json::json;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct HealthArgs {
    /// HOST:PORT of a node or gateway, or http://HOST:PORT for a gateway without TLS. Defaults to
    /// `listen` in the configuration file, then to the first node of `annulet dev` in this
    /// directory, and then to 127.0.0.1:7400
    #[arg(env = "ANNULET_SERVER_LISTEN")]
    address: Option<String>,
    /// Configuration file of the node, which need not exist
    #[arg(long, value_name = "FILE", default_value = "/etc/annulet/server.toml")]
    config: PathBuf,
}

const HELP: &str = "Exits with 0 if the node or gateway is ready, and with 1 otherwise. It needs \
    no profile, sends no credentials, and does not verify the certificate.";
const DEV_PROFILE: &str = ".annulet/profile.toml";
const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";
/// A gateway takes up to five seconds to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
const SHOWN_BYTES_MAX: usize = 200;

pub(crate) async fn run(args: HealthArgs, common: &Common) -> Result<Exit, Failure> {
    let configured = || {
        let table: toml::Table = std::fs::read_to_string(&args.config).ok()?.parse().ok()?;
        Some(table.get("listen")?.as_str()?.to_owned())
    };
    let dev = || {
        let profile = Profile::load(Path::new(DEV_PROFILE)).ok()?;
        profile.seeds.into_iter().next()
    };
    let address = args
        .address
        .filter(|one| !one.is_empty())
        .or_else(configured)
        .or_else(dev);
    let url = url(address.as_deref().unwrap_or(DEFAULT_ADDRESS));
    let (is_ready, state) = probe(&url).await.unwrap_or_else(|error| {
        let causes = std::iter::successors(Some(&error as &dyn Error), |&one| one.source());
        let cause = causes.last().map(ToString::to_string);
        (
            false,
            format!("no answer from {url}: {}", cause.unwrap_or_default()),
        )
    });
    if common.json {
        output::json(&json!({ "ready": is_ready, "state": state }))?;
    } else {
        output::line(&state)?;
    }
    Ok(if is_ready { Exit::Done } else { Exit::NotFound })
}

/// A listener on all interfaces is reached over loopback.
fn url(address: &str) -> String {
    let (scheme, address) = address.split_once("://").unwrap_or(("https", address));
    let address = match address.trim_end_matches('/').rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => address.trim_end_matches('/').to_owned(),
    };
    format!("{scheme}://{address}/readyz")
}

async fn probe(url: &str) -> reqwest::Result<(bool, String)> {
    // An error means that a provider is installed already.
    annulet_net::tls_provider().install_default().ok();
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .danger_accept_invalid_certs(true)
        .timeout(TIMEOUT);
    let mut response = client.build()?.get(url).send().await?;
    let body = response.chunk().await?.unwrap_or_default();
    let body = body[..body.len().min(SHOWN_BYTES_MAX)].trim_ascii();
    Ok((
        response.status().is_success(),
        output::readable(body).to_string(),
    ))
}
