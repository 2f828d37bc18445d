//! Counters, and the commands that select keys by prefix.

use crate::support::Dev;

#[test]
fn keys_are_counted_listed_and_deleted_by_prefix() {
    let dev = Dev::start();
    let run = |line: &str| dev.run(&line.split(' ').collect::<Vec<_>>());
    run("bucket create n --mode strong").expect(0);
    run("increment hits --bucket n --must-exist").expect(1);
    assert_eq!(
        run("increment hits --bucket n --ttl 1h").expect(0).text(),
        "1"
    );
    let count = run("increment hits -5 --bucket n --ttl never --json").object();
    assert_eq!(count["value"], -4);
    assert!(count["expires_at_ms"].is_u64(), "the expiry is kept");
    run(&format!("increment hits {} --bucket n", i64::MIN)).expect(2);
    run("increment hits --bucket n --level one").expect(2);
    assert!(run("increment hits").expect(2).stderr.contains("strong"));

    run("mput a:1=x a:2=x ab=x b=x").expect(0);
    let keys = |flags: &str| {
        let listed = run(&format!("scan --keys{flags}")).expect(0);
        let mut keys: Vec<&str> = listed.text().lines().collect();
        keys.sort_unstable();
        keys.join(" ")
    };
    assert_eq!(keys(" --prefix a:"), "a:1 a:2");
    dev.run(&["delete-prefix", "", "--yes"]).expect(2);
    run("clear --bucket missing --yes").expect(2);
    assert_eq!(
        run("delete-prefix a: --json").expect(0).object()["deleted"],
        2
    );
    assert_eq!(keys(""), "ab b");
    assert_eq!(
        run("clear --yes").expect(0).text(),
        "keys deleted from bucket default: 2"
    );
    assert_eq!(keys(""), "");
    assert_eq!(keys(" --bucket n"), "hits");
}
