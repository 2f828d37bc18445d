use super::*;
use tokio::time::timeout;

fn slots(most: usize) -> Arc<Slots> {
    Slots::new(most, Arc::new(Metrics::new()))
}

/// Takes the slot of an authenticated connection that was last used at `used_ms`.
async fn slot_last_used(slots: &Arc<Slots>, used_ms: u64) -> Slot {
    let slot = slots.slot().await;
    slot.authenticate(false).unwrap();
    drop(slot.requests().begin());
    let mut listed = slots.lock();
    listed.remove(&slot.activity);
    slot.activity.used_ms.store(used_ms, Ordering::Relaxed);
    listed.list(slot.activity.clone());
    drop(listed);
    slot
}

const LONG: Duration = Duration::from_secs(600);

/// Whether this slot's connection was asked to close because of the connection limit.
async fn is_evicted(slot: &Slot) -> bool {
    let closing = timeout(Duration::ZERO, slot.closing(LONG)).await;
    closing.is_ok_and(|why| why == Closing::Slots)
}

/// The indexes of the slots that were asked to close.
async fn notified(seats: &[&Slot]) -> Vec<usize> {
    let mut notified = Vec::new();
    for (index, slot) in seats.iter().enumerate() {
        if is_evicted(slot).await {
            notified.push(index);
        }
    }
    notified
}

#[tokio::test]
async fn longest_idle_connection_is_evicted_first() {
    let slots = slots(3);
    let seats = [
        slot_last_used(&slots, 20).await,
        slot_last_used(&slots, 10).await,
        slot_last_used(&slots, 30).await,
    ];
    let [a, b, c] = &seats;
    assert!(slots.lock().evict_idle());
    assert_eq!(notified(&[a, b, c]).await, [1]);
    assert!(slots.lock().evict_idle());
    assert_eq!(
        notified(&[a, b, c]).await,
        [0],
        "the next oldest slot must be evicted"
    );
}

#[tokio::test]
async fn anonymous_connections_displace_others_only_up_to_their_share() {
    let slots = slots(32);
    let known = slot_last_used(&slots, 10).await;
    let strangers = [slots.slot().await, slots.slot().await];
    let [first, second] = &strangers;
    let _busy = first.requests().begin();
    let spare = |until_ms| (first.activity.spared_until_ms).store(until_ms, Ordering::Relaxed);
    spare(u64::MAX);
    slots.make_room();
    assert!(notified(&[&known, first, second]).await.is_empty());
    spare(0);
    slots.make_room();
    assert_eq!(notified(&[&known, first, second]).await, [1]);
    slots.make_room();
    assert_eq!(notified(&[&known, second]).await, [0]);
}

#[tokio::test]
async fn connection_with_a_request_in_flight_is_not_evicted() {
    let slots = slots(2);
    let busy = slot_last_used(&slots, 10).await;
    let idle = slot_last_used(&slots, 20).await;
    let under_way = busy.requests().begin();
    let other = busy.requests().begin();
    drop(other);
    assert!(slots.lock().evict_idle());
    assert_eq!(notified(&[&busy, &idle]).await, [1]);
    assert!(!slots.lock().evict_idle(), "a busy connection was evicted");
    drop(under_way);
    assert!(slots.lock().evict_idle());
    assert_eq!(notified(&[&busy]).await, [0]);
}

#[tokio::test]
async fn eviction_sees_a_use_that_did_not_update_the_list() {
    let slots = slots(2);
    let first = slot_last_used(&slots, 0).await;
    let second = slot_last_used(&slots, 0).await;
    first.activity.used_ms.store(1_000, Ordering::Relaxed);
    assert!(slots.lock().evict_idle());
    assert_eq!(notified(&[&first, &second]).await, [1]);
}

#[tokio::test]
async fn new_request_cancels_an_eviction_and_the_slot_is_listed_again() {
    let slots = slots(1);
    let slot = slot_last_used(&slots, 10).await;
    assert!(slots.lock().evict_idle());
    let under_way = slot.requests().begin();
    assert!(!is_evicted(&slot).await);
    drop(under_way);
    assert!(
        slots.lock().evict_idle(),
        "the slot was not listed for eviction again"
    );
    assert!(is_evicted(&slot).await);
}

#[tokio::test]
async fn new_connection_takes_the_slot_of_an_evicted_one() {
    let slots = slots(1);
    let first = slots.slot().await;
    let leaving = async {
        assert_eq!(first.closing(LONG).await, Closing::Slots);
        drop(first);
    };
    let (second, ()) = timeout(LONG, async { tokio::join!(slots.slot(), leaving) })
        .await
        .unwrap();
    assert_eq!(slots.metrics.connections.get(), 1);
    drop(second);
    assert_eq!(slots.metrics.connections.get(), 0);
    assert!(slots.lock().order.is_empty() && slots.lock().priorities.is_empty());
}

#[tokio::test]
async fn idle_timeout_applies_only_without_a_request_in_flight() {
    let slots = slots(4);
    let short = Duration::from_millis(1);
    let idle = slots.slot().await;
    assert_eq!(idle.closing(short).await, Closing::Idle);
    let busy = slots.slot().await;
    let under_way = busy.requests().begin();
    let closing = timeout(20 * short, busy.closing(short)).await;
    assert!(
        closing.is_err(),
        "a connection with a request in flight was closed as idle"
    );
    drop(under_way);
    assert_eq!(busy.closing(short).await, Closing::Idle);
}
