//! `annulet top`.

use crate::support::Dev;

#[test]
fn the_hottest_and_the_largest_keys_of_every_mode_are_listed() {
    let dev = Dev::start();
    let place = &dev.place;
    let run = |line: &str| place.run(&line.split(' ').collect::<Vec<_>>());
    for (mode, bytes) in [("lww", 30_000), ("siblings", 20_000), ("strong", 10_000)] {
        run(&format!("bucket create in-{mode} --mode {mode}")).expect(0);
        run(&format!(
            "put big\x1b[2J {} --bucket in-{mode}",
            "x".repeat(bytes)
        ))
        .expect(0);
        let larger = "x".repeat(2 * bytes);
        run(&format!(
            "put expired {larger} --bucket in-{mode} --ttl 1ms"
        ))
        .expect(0);
    }
    let top = std::thread::scope(|scope| {
        let top = scope.spawn(|| run("top --limit 3 --json").expect(0).object());
        while !top.is_finished() {
            run("put hot v").expect(0);
        }
        top.join().unwrap()
    });
    let [hottest] = &top["hottest"].as_array().unwrap()[..] else {
        panic!("{top}");
    };
    assert_eq!(hottest["key"], "hot");
    assert!(hottest["writes_per_second"].as_f64().unwrap() > 0.0);
    for list in ["buckets", "certificates"] {
        let [busiest] = &top[list].as_array().unwrap()[..] else {
            panic!("{top}");
        };
        for figure in ["writes_per_second", "bytes_per_second", "mean_wait_us"] {
            assert!(busiest[figure].as_f64().unwrap() > 0.0, "{top}");
        }
    }
    let largest = top["largest"].as_array().unwrap().iter();
    let sizes: Vec<_> = largest
        .map(|key| key["bytes"].as_u64().unwrap() / 1_000)
        .collect();
    assert_eq!(sizes, [30, 20, 10]);
    assert_eq!(top["complete"], true);

    let node = hottest["node"].as_str().unwrap();
    let table = run(&format!("top --duration 1ms --node {node}")).expect(0);
    assert!(table.text().contains("big") && !table.text().contains('\x1b'));
    for bad in ["--duration 11s", "--limit 0", "--limit 101", "--node none"] {
        run(&format!("top {bad}")).expect(2);
    }
}

#[test]
fn a_key_that_can_be_a_cookie_is_shortened_unless_asked_for() {
    let dev = Dev::start();
    let key = "session:Zm9yIHRoZSB0ZXN0IG9ubHk";
    dev.run(&["put", key, "v", "--level", "all"]).expect(0);
    let top = |flags: &[&str]| dev.run(&[&["top", "--duration", "1ms"], flags].concat());
    let shortened = top(&[]).expect(0);
    assert!(shortened.text().contains("session:Zm9yIHRo...ubHk "));
    assert!(shortened.stderr.contains("--full-keys"));
    for flag in ["--full-keys", "--json"] {
        assert!(top(&[flag]).expect(0).text().contains(key));
    }
}

#[test]
fn a_bucket_whose_load_is_spread_over_new_keys_is_named() {
    let dev = Dev::start();
    let place = &dev.place;
    let run = |line: &str| place.run(&line.split(' ').collect::<Vec<_>>());
    run("bucket create crawler --mode lww").expect(0);
    let table = std::thread::scope(|scope| {
        let top = scope.spawn(|| run("top --limit 1 --duration 3s").expect(0));
        for number in (0..).take_while(|_| !top.is_finished()) {
            let value = "v".repeat(20_000);
            run(&format!("put {number} {value} --bucket crawler")).expect(0);
            run("put hot v").expect(0);
        }
        top.join().unwrap()
    });
    let text = table.text();
    assert!(text.lines().nth(2).unwrap().contains("crawler"), "{text}");
    assert!(text.contains("CERTIFICATE"), "{text}");
}
