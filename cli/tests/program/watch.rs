//! `annulet watch`.

use crate::support::{Dev, Running, wait_until};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

#[test]
fn watch_prints_one_line_for_each_state() {
    let dev = Dev::start();
    let run = |line: &str| dev.run(&line.split(' ').collect::<Vec<_>>());
    let watch = Running::start(dev.place.command(&["watch", "k", "--count", "3"]));
    assert_eq!(watch.line().unwrap(), "absent");
    run("put k two\nlines\x1b").expect(0);
    assert_eq!(watch.line().unwrap(), "value\ttwo\\nlines\\u{1b}");
    let state = run("watch k --count 1 --json").expect(0).object();
    assert_eq!(state["state"], "value");
    assert_eq!(state["value"], run("get k --json").object()["value"]);
    run("delete k").expect(0);
    assert_eq!(watch.line().unwrap(), "absent");
    assert_eq!(watch.ended(), 0);

    run("bucket create carts --mode siblings").expect(0);
    for _ in 0..2 {
        run("put k pear --bucket carts").expect(0);
    }
    assert_eq!(
        run("watch k --bucket carts --count 1").text(),
        "value\tpear\tpear"
    );
    assert!(
        run("watch k --bucket missing")
            .expect(2)
            .stderr
            .contains("missing")
    );
    run("watch k --count 0").expect(2);
}

#[test]
#[cfg(unix)]
fn watch_ends_with_its_reader() {
    let dev = Dev::start();
    let mut command = dev.place.command(&["watch", "k"]);
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(watch.stdout.take().unwrap()).lines().next();
    assert_eq!(first.unwrap().unwrap(), "absent");
    let exit = std::thread::spawn(move || watch.wait().unwrap());
    wait_until(|| exit.is_finished());
    assert!(exit.join().unwrap().success());
}
