//! `annulet cert revoke` and `annulet cert revoked`.

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{connect, files, output};
use annulet::admin::RevokedCertificate;
use annulet_server::access::revocation_entry;
use clap::Args;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

#[derive(Args, Debug)]
pub(crate) struct RevokeArgs {
    /// The certificate to revoke, such as certs/shop.pem, or a replaced one in certs/issued. Of a
    /// chain, the first one is revoked
    #[arg(value_name = "FILE")]
    certificate: PathBuf,
}

pub(super) async fn revoke(args: &RevokeArgs, common: &Common) -> Result<Exit, Failure> {
    let path = args.certificate.display();
    let invalid = |why: String| Failure::usage(format!("cannot revoke {path}: {why}"));
    let text = files::read_text(&args.certificate)?;
    let der = CertificateDer::from_pem_slice(text.as_bytes());
    let der = der.map_err(|_| invalid("the file contains no PEM certificate".into()))?;
    let client = connect::client(common).await?;
    let entry = revocation_entry(&der, client.view().cluster).map_err(invalid)?;
    let revoked = client.revoke(entry.clone()).await;
    client.close().await;
    revoked.map_err(|error| Failure::from(error).cut_off())?;
    print("revoked ", &entry, common)?;
    Ok(Exit::Done)
}

pub(super) async fn list(common: &Common) -> Result<Exit, Failure> {
    let client = connect::client(common).await?;
    let view = client.view();
    client.close().await;
    for entry in view.revoked() {
        print("", entry, common)?;
    }
    Ok(Exit::Done)
}

fn print(prefix: &str, entry: &RevokedCertificate, common: &Common) -> Result<(), Failure> {
    // As `openssl x509 -serial` prints it: without the zero byte that keeps a DER integer positive.
    let bytes = entry.id.serial.strip_prefix(&[0]);
    let bytes = bytes.unwrap_or(&entry.id.serial).iter();
    let serial: String = bytes.map(|byte| format!("{byte:02X}")).collect();
    if common.json {
        let name = &entry.name;
        let expires_at_ms = entry.expires_at_ms;
        return output::json(
            &json!({"name": name, "serial": serial, "expires_at_ms": expires_at_ms}),
        );
    }
    let expires = UNIX_EPOCH + Duration::from_millis(entry.expires_at_ms.min(LAST_DATE_MS));
    output::line(&format!(
        "{prefix}{} (serial {serial}, expires {})",
        entry.name.escape_debug(),
        humantime::format_rfc3339_seconds(expires)
    ))
}

/// The last second of the year 9999, after which RFC 3339 has no dates.
const LAST_DATE_MS: u64 = 253_402_300_799_000;
