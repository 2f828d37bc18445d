//! Restoring some keys into a bucket that is in use.

use crate::support::Dev;
use serde_json::json;

#[test]
fn selective_restore_recreates_only_the_selected_deleted_keys() {
    let dev = Dev::start();
    let run = |line: &str| dev.run(&Vec::from_iter(line.split(' ')));
    for mode in ["lww", "siblings", "strong"] {
        let call = |line: &str| run(&format!("{line} --bucket in-{mode}"));
        run(&format!("bucket create in-{mode} --mode {mode}")).expect(0);
        for key in ["a:1", "a:2", "a:3", "b:1"] {
            call(&format!("put {key} old")).expect(0);
        }
        call(&format!("backup saved-{mode}")).expect(0);
        let counted = call("--json delete-prefix a: --dry-run").expect(0).object();
        assert_eq!(counted, json!({ "deleted": 0, "would_delete": 3 }));
        assert_eq!(call("--json clear").expect(0).object()["deleted"], 4);
        call("put a:2 new").expect(0);
        run(&format!("bucket set in-{mode} --ttl 7d")).expect(0);

        let restore = |more: &str| call(&format!("--json restore saved-{mode} {more}"));
        let counts = |more: &str| {
            let done = restore(more).expect(0).object();
            json!([done["restored"], done["keys"], done["existing"]])
        };
        restore("--writers-stopped").expect(2);
        assert_eq!(counts("--prefix a: --dry-run"), json!([false, 2, 1]));
        call("get a:1").expect(1);
        if mode == "lww" {
            restore("--key a:1").expect(2);
        }
        assert_eq!(counts("--key a:1 --writers-stopped"), json!([true, 1, 0]));
        assert_eq!(counts("--prefix a: --writers-stopped"), json!([true, 1, 2]));
        for (key, value) in [("a:1", "old"), ("a:2", "new"), ("a:3", "old")] {
            assert_eq!(call(&format!("get {key}")).expect(0).text().trim(), value);
        }
        call("get b:1").expect(1);
        let policy = run(&format!("--json bucket show in-{mode}")).expect(0);
        assert_eq!(policy.object()["ttl_ms"], 7 * 86_400_000);
    }
}
