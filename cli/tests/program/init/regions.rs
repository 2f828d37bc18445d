//! The client's region in a cluster that has several.

use super::Servers;
use crate::support::Running;

#[test]
fn an_unknown_region_is_named_beside_the_existing_ones() {
    let mut servers = Servers::new(2);
    for (server, region) in ["eu", "us"].into_iter().enumerate() {
        let mut command = servers.command(server);
        command.args(["--region", region]);
        servers.running[server] = Some(Running::start(command));
    }
    servers.found();
    let put = |region: &str| {
        let issue = ["cert", "client", "app", "--force", "--region", region];
        servers.run(&issue).expect(0);
        let profile = "--profile=cluster/certs/app.toml";
        servers.run(&["put", "k", "v", "--level=local_quorum", profile])
    };
    put("eu").expect(0);
    let refused = put("EU").expect(2);
    assert!(refused.stderr.contains("no region `EU`"), "{refused:?}");
    assert!(refused.stderr.contains("one of `eu`, `us`"), "{refused:?}");
}
