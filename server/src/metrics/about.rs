//! The running version, the last crash, and when the node's certificates expire.

use crate::tls::Expiry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Labelled = Family<[(&'static str, &'static str); 1], Gauge>;

#[derive(Debug, Default)]
pub(crate) struct About {
    expiry: Labelled,
    pub(crate) unclean_start_seconds: Gauge,
}

impl About {
    pub(super) fn add_to(&self, r: &mut Registry) {
        let build = Labelled::default();
        let version = env!("CARGO_PKG_VERSION");
        build.get_or_create(&[("version", version)]).set(1);
        r.register("build_info", "Always 1, with the version as a label", build);
        let help = "Unix time of the node's start if its previous run crashed, and otherwise 0";
        let start = self.unclean_start_seconds.clone();
        r.register("unclean_start_timestamp_seconds", help, start);
        let help = "Unix time at which the node's certificate, or the first trusted CA, expires";
        r.register(
            "certificate_expiry_timestamp_seconds",
            help,
            self.expiry.clone(),
        );
    }

    pub(crate) fn update(&self, expiry: Expiry) {
        for (certificate, ms) in [("node", expiry.node_ms), ("ca", expiry.ca_ms)] {
            let gauge = self.expiry.get_or_create(&[("certificate", certificate)]);
            gauge.set(i64::try_from(ms / 1_000).unwrap_or(i64::MAX));
        }
    }
}
