//! Redis commands in a bucket with key groups.

use super::client::{Client, Redis};
use crate::groups::run;
use crate::support::Dev;
use std::collections::BTreeSet;

#[test]
fn redis_lists_every_key_of_a_grouped_bucket_in_bounded_pages() {
    let dev = Dev::start();
    run(&dev, "bucket create grouped --mode lww --group-by :").expect(0);
    let gateways = [(); 2].map(|()| Redis::start(&dev, "--db 0=grouped,approximate"));
    let mut clients = gateways.each_ref().map(Redis::connect);
    // The large group has more bytes of keys than any page may.
    let large = BTreeSet::from_iter((0..400).map(|number| format!("large:{number:03000}")));
    let small = (0..90).map(|number| format!("user{}:{number}", number % 30));
    let all = BTreeSet::from_iter(small.chain(["large".into()]).chain(large.clone()));
    for chunk in Vec::from_iter(all.clone()).chunks(10) {
        assert_eq!(
            clients[0].call(&format!("MSET {} v", chunk.join(" v "))),
            "+OK"
        );
    }

    for (pattern, prefix) in [("*", ""), ("large:*", "large:"), ("user1*", "user1")] {
        let expected = all.iter().filter(|key| key.starts_with(prefix));
        let pages = scan(&mut clients[..1], pattern, |_, _| ());
        assert!(pages.iter().all(|page| page.len() <= 20), "{pattern}");
        let mut found = pages.concat();
        found.sort();
        assert!(found.iter().eq(expected.clone()), "{pattern}");

        // Neither gateway has the other's bookmarks.
        let pages = scan(&mut clients, pattern, |_, _| ());
        assert!(
            pages.iter().all(|page| page.len() < large.len()),
            "{pattern}"
        );
        let found = BTreeSet::from_iter(pages.concat());
        assert!(found.iter().eq(expected), "{pattern}");
    }
    let delete = |client: &mut Client, key: &str| {
        client.call(&format!("DEL {key}"));
    };
    let deleted = scan(&mut clients, "large:*", delete).concat();
    assert!(BTreeSet::from_iter(deleted) == large);
    other_commands_keep_the_keys_of_a_group_apart(&mut clients[0]);
}

fn other_commands_keep_the_keys_of_a_group_apart(client: &mut Client) {
    assert_eq!(client.call("DBSIZE"), ":91");
    assert_eq!(client.call("HSET user1:hash a:b 1"), ":1");
    assert_eq!(client.call("SADD user1:set a:b"), ":1");
    assert_eq!(client.call("RENAME user1:1 user2:moved"), "+OK");
    assert_eq!(client.call("HGET user1:hash a:b"), "1");
    client.send("KEYS user1:*\r\n");
    assert_eq!(
        array(client),
        ["user1:31", "user1:61", "user1:hash", "user1:set"]
    );
    assert_eq!(client.call("FLUSHDB"), "+OK");
    assert_eq!(client.call("DBSIZE"), ":0");
}

/// Scans to the end, with each call on the next connection. `visit` gets each key as it arrives.
fn scan(
    clients: &mut [Client],
    pattern: &str,
    visit: impl Fn(&mut Client, &str),
) -> Vec<Vec<String>> {
    let mut cursor = "0".to_owned();
    let mut pages = Vec::new();
    for turn in (0..clients.len()).cycle().take(1_000) {
        let client = &mut clients[turn];
        assert_eq!(
            client.call(&format!("SCAN {cursor} MATCH {pattern} COUNT 20")),
            "*2"
        );
        cursor = client.reply();
        let keys = array(client);
        for key in &keys {
            visit(client, key);
        }
        pages.push(keys);
        if cursor == "0" {
            return pages;
        }
    }
    panic!("the scan of {pattern} does not end");
}

fn array(client: &mut Client) -> Vec<String> {
    let length = client.reply()[1..].parse().unwrap();
    client.replies(length)
}
