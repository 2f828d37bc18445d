//! Tests of the change logs, whose wakers are numbers here.

use super::*;
use proptest::prelude::*;

type Logs = ChangeLogs<usize>;

fn poll(keys: &[u64], all: bool, cursor: Option<Cursor>) -> ChangePoll {
    let keys = keys.iter().copied().map(KeyId).collect();
    ChangePoll {
        keys,
        all,
        cursor,
        ..ChangePoll::default()
    }
}

fn finish(logs: &mut Logs, ticket: Ticket) -> Notices {
    logs.finish(ticket, NodeId(1), 1, 0).unwrap()
}

fn ask(logs: &mut Logs, poll: ChangePoll) -> Notices {
    let (ticket, _) = logs.open(poll, 0).unwrap();
    finish(logs, ticket)
}

fn started() -> (Logs, Cursor) {
    let mut logs = Logs::new(u64::MAX, 4);
    let first = ask(&mut logs, ChangePoll::default());
    assert!(first.reset);
    (logs, first.cursor)
}

fn append(logs: &mut Logs, key: u64, times: usize) -> Vec<usize> {
    let mut woken = Vec::new();
    (0..times).for_each(|_| logs.append(KeyId(key), 0, &mut woken));
    woken
}

#[test]
fn overflow_resets_a_late_poll_but_not_a_waiting_one() {
    let (mut logs, cursor) = started();
    let (ticket, _) = logs.open(poll(&[1], false, Some(cursor)), 7).unwrap();
    assert!(append(&mut logs, 2, CHANGES_MAX).is_empty());
    let crowded = ask(&mut logs, poll(&[1], true, Some(cursor)));
    assert!(crowded.partial && !crowded.reset && crowded.keys.is_empty());
    let whole = ChangePoll {
        whole_log: true,
        ..poll(&[1], true, Some(cursor))
    };
    let whole = ask(&mut logs, whole);
    assert!(!whole.partial && whole.keys == [KeyId(2); CHANGES_MAX]);
    assert_eq!(append(&mut logs, 1, 1), [7]);
    let waited = finish(&mut logs, ticket);
    assert_eq!((waited.reset, waited.keys), (false, vec![KeyId(1)]));
    assert!(ask(&mut logs, poll(&[1], false, Some(cursor))).reset);
    assert_eq!(logs.logs[&0].changes.len(), CHANGES_MAX);
}

#[test]
fn a_log_lasts_only_while_it_is_polled_and_its_cursors_end_with_it() {
    let (mut logs, cursor) = started();
    let ahead = Cursor {
        next: u64::MAX,
        ..cursor
    };
    assert!(ask(&mut logs, poll(&[], false, Some(ahead))).reset);
    let (ticket, _) = logs.open(poll(&[], true, Some(cursor)), 0).unwrap();
    logs.expire(IDLE_MS);
    assert!(logs.is_watched(0) && !logs.is_watched(1));
    finish(&mut logs, ticket);
    logs.expire(2 * IDLE_MS);
    append(&mut logs, 1, 1);
    assert!(logs.is_empty());
    assert!(ask(&mut logs, poll(&[], false, Some(cursor))).reset);
}

#[test]
fn polls_logs_and_listed_keys_are_limited() {
    let check = |polls_max, keys: usize, buckets: u32, expected| {
        let mut logs = Logs::new(0, polls_max);
        let open = |n| {
            logs.open(
                ChangePoll {
                    bucket: n % buckets,
                    ..poll(&vec![0; keys], false, None)
                },
                0,
            )
        };
        let tickets: Vec<_> = (0..2_000).map_while(open).collect();
        assert_eq!(tickets.len(), expected);
        finish(&mut logs, tickets[0].0);
        assert!(logs.open(poll(&vec![0; keys], false, None), 0).is_some());
    };
    check(4, 0, 1, 4);
    check(9_999, 0, 9_999, LOGS_MAX);
    check(9_999, KEYS_MAX, 1, LISTED_KEYS_MAX / KEYS_MAX);
}

proptest! {
    /// Client `n` lists the keys `n` and `n + 1`, and client 0 also asks for all others.
    #[test]
    fn each_poll_is_woken_by_and_reports_exactly_its_changes(
        steps in prop::collection::vec((0..4usize, prop::option::of(0..6u64), any::<bool>()), 0..99)
    ) {
        let (mut logs, cursor) = started();
        let mut cursors = [cursor; 4];
        let mut tickets = [None; 4];
        let mut wakes = [0; 4];
        let mut unseen: [BTreeSet<KeyId>; 4] = Default::default();
        let listed = |client: usize| [client as u64 + 1, client as u64];
        for (client, write, is_received) in steps {
            if let Some(key) = write {
                append(&mut logs, key, 1).into_iter().for_each(|woken| wakes[woken] += 1);
                for other in (0..4).filter(|n| *n == 0 || listed(*n).contains(&key)) {
                    unseen[other].insert(KeyId(key));
                }
            } else if let Some(ticket) = tickets[client].take() {
                let notices = finish(&mut logs, ticket);
                prop_assert!(!notices.reset && notices.keys.iter().eq(&unseen[client]));
                prop_assert_eq!(wakes[client], notices.keys.len().min(1));
                if is_received {
                    (cursors[client], unseen[client]) = (notices.cursor, BTreeSet::new());
                }
            } else {
                let poll = poll(&listed(client), client == 0, Some(cursors[client]));
                let (ticket, woken) = logs.open(poll, client).unwrap();
                (tickets[client], wakes[client]) = (Some(ticket), usize::from(woken.is_some()));
            }
        }
        for ticket in tickets.into_iter().flatten() {
            finish(&mut logs, ticket);
        }
        let log = &logs.logs[&0];
        prop_assert_eq!(logs.polls + logs.keys + log.by_key.len() + log.for_all.len(), 0);
    }
}
