//! Connections through a name server that the test answers by hand.

use super::*;
use std::future::pending;
use std::sync::{Mutex, mpsc};
use tokio::net::TcpListener;

const NAME: &str = "kv-1.test:7400";
const LIMIT: Duration = Duration::from_secs(20);

type Answer = io::Result<Vec<SocketAddr>>;

/// Each lookup waits for one answer.
fn resolver() -> (Resolver, mpsc::Sender<Answer>) {
    let (answers, answered) = mpsc::channel();
    let answered = Mutex::new(answered);
    let lookup = move |_: &str| answered.lock().unwrap().recv().unwrap_or(Ok(Vec::new()));
    (Resolver::with_lookup(lookup), answers)
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Connects again and again, until the result is the expected one.
async fn until(resolver: &Resolver, is_expected: impl Fn(io::Result<SocketAddr>) -> bool) {
    let connect = async || resolver.connect(NAME).await?.peer_addr();
    let repeated = async {
        while !is_expected(connect().await) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LIMIT, repeated).await.unwrap();
}

#[tokio::test]
async fn a_lookup_outlives_its_caller_and_its_answer_serves_while_the_next_one_hangs() {
    let (resolver, answers) = resolver();
    let (_listener, address) = listener().await;
    while resolver.awaited().is_none() {
        let hasty = timeout(Duration::from_millis(50), resolver.connect(NAME)).await;
        assert!(hasty.is_err());
    }
    let why = resolver.awaited().unwrap();
    assert!(
        why.contains("lookup of `kv-1.test` has had no answer"),
        "{why}"
    );
    answers.send(Ok(vec![address])).unwrap();
    resolver.resolve(NAME).await.unwrap();
    until(&resolver, |peer| {
        assert_eq!(peer.unwrap(), address);
        resolver.trouble(NAME).unwrap().contains("no answer")
    })
    .await;
}

#[tokio::test]
async fn a_failed_lookup_keeps_the_last_answer_and_a_fresh_one_replaces_it() {
    let (resolver, answers) = resolver();
    let (_old, old) = listener().await;
    let (_new, new) = listener().await;
    answers.send(Ok(vec![old])).unwrap();
    answers.send(Err(io::Error::other("SERVFAIL"))).unwrap();
    until(&resolver, |peer| {
        assert_eq!(peer.unwrap(), old);
        let why = resolver.trouble(NAME);
        why.is_some_and(|why| why.contains("SERVFAIL"))
    })
    .await;
    answers.send(Ok(vec![new])).unwrap();
    until(&resolver, |peer| peer.unwrap() == new).await;
}

#[tokio::test]
async fn errors_name_the_lookup() {
    let (resolver, answers) = resolver();
    answers.send(Err(io::Error::other("SERVFAIL"))).unwrap();
    let error = resolver.connect(NAME).await.unwrap_err();
    let expected = "the DNS lookup of `kv-1.test` failed: SERVFAIL";
    assert_eq!(error.to_string(), expected);
    // Nothing listens on port 0.
    answers.send(Ok(vec![([127, 0, 0, 1], 0).into()])).unwrap();
    answers.send(Err(io::Error::other("SERVFAIL"))).unwrap();
    until(&resolver, |peer| {
        let why = peer.unwrap_err().to_string();
        why.ends_with(&format!("; {expected}"))
    })
    .await;
    drop(answers);
    assert!(!resolver.is_refused(NAME).await, "the node may have moved");
}

#[tokio::test]
async fn unresponsive_address_does_not_block_the_next() {
    let attempt = |number: usize| async move {
        match number {
            0 => pending().await,
            1 => Err(io::Error::other("refused")),
            _ => Ok(number),
        }
    };
    let connected = timeout(LIMIT, first_of((0..3).map(attempt))).await;
    assert_eq!(connected.unwrap().unwrap(), 2);
    let refused = first_of((1..2).map(attempt)).await;
    assert_eq!(refused.unwrap_err().to_string(), "refused");
}
