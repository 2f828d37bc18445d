//! Bulk commands mark their requests, so that nodes let applications go first.

use super::{one_node, run, with_client};
use crate::support::Dev;

#[test]
fn only_bulk_commands_yield_to_applications() {
    let dev = one_node();
    let commands = [
        ("put k v", false),
        ("get k", false),
        ("scan", false),
        ("export rows.jsonl", true),
        ("backup saved", true),
        ("clear --yes", true),
        ("import rows.jsonl", true),
        ("restore saved --as copy", true),
    ];
    for (command, is_bulk) in commands {
        let before = bulk_operations(&dev);
        run(&dev, command).expect(0);
        assert_eq!(bulk_operations(&dev) > before, is_bulk, "{command}");
    }
}

fn bulk_operations(dev: &Dev) -> u64 {
    let mut metrics = String::new();
    with_client(dev, async |client| {
        let node = client.view().members[0].id;
        metrics = client.node_metrics(node).await.unwrap();
    });
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("annulet_bulk_operations_total "));
    count.unwrap().parse().unwrap()
}
