//! The store for tower-sessions.

use annulet::tower_sessions::Store;
use annulet::{BucketOptions, Mode};
use annulet_tests::cluster::Cluster;
use futures_util::future::{join, try_join_all};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use tower_sessions_core::{Session, SessionStore};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_saves_are_stored_in_call_order_and_do_not_undo_a_delete() {
    let cluster = Cluster::start(3).await;
    let client = cluster.admin().await;
    for mode in [Mode::Lww, Mode::Strong] {
        let name = format!("sessions-{mode}");
        let options = BucketOptions::new(mode);
        client.create_bucket(&name, &options).await.unwrap();
        let store = Store::new(client.bucket(&name));
        let session = Session::new(None, Arc::new(store.clone()), None);
        session.save().await.unwrap();
        let id = session.id().unwrap();
        let mut record = store.load(&id).await.unwrap().unwrap();
        let steps = (0..20).map(|step| {
            record.data.insert("step".into(), step.into());
            record.clone()
        });
        let steps: Vec<_> = steps.collect();
        let saves = || try_join_all(steps.iter().map(|one| store.save(one)));
        saves().await.unwrap();
        assert_eq!(store.load(&id).await.unwrap().unwrap().data["step"], 19);

        let (deleted, saved) = join(store.delete(&id), saves()).await;
        deleted.and(saved).unwrap();
        assert_eq!(store.load(&id).await.unwrap(), None, "{mode}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_save_does_not_log_the_previous_user_in() {
    let cluster = Cluster::start(1).await;
    let client = cluster.admin().await;
    for mode in [Mode::Lww, Mode::Strong] {
        let name = format!("sessions-{mode}");
        let options = BucketOptions::new(mode);
        client.create_bucket(&name, &options).await.unwrap();
        let store = Store::new(client.bucket(&name));
        check_login_after_flush(&store).await;
        check_changes_of_the_user(&store.clone().with_user_field("user"), &store).await;
    }
}

async fn check_login_after_flush(store: &Store) {
    let (slow, other) = two_requests(store, &json!("ada")).await;
    other.flush().await.unwrap();
    other.insert("user", "bob").await.unwrap();
    other.save().await.unwrap();
    slow.save().await.unwrap();
    let stored = store.load(&other.id().unwrap()).await.unwrap().unwrap();
    assert_eq!(stored.data["user"], "bob");
    assert_eq!(store.load(&slow.id().unwrap()).await.unwrap(), None);
}

/// `plain` has no user field, so it loads a record as it is stored.
async fn check_changes_of_the_user(store: &Store, plain: &Store) {
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|name| json!({ "sub": name }));
    let nobody = Value::Null;
    for (loaded, meanwhile, saved, is_applied) in [
        (&ada, &bob, &ada, false),
        (&ada, &nobody, &ada, false),
        (&ada, &bob, &eve, false),
        (&nobody, &bob, &nobody, false),
        (&ada, &ada, &ada, true),
        (&ada, &ada, &bob, true),
        (&nobody, &nobody, &ada, true),
        (&ada, &bob, &nobody, true),
    ] {
        let (slow, other) = two_requests(store, loaded).await;
        set_user(&other, meanwhile).await;
        set_user(&slow, saved).await;
        slow.insert("step", 2).await.unwrap();
        slow.save().await.unwrap();
        let stored = plain.load(&slow.id().unwrap()).await.unwrap().unwrap();
        let (user, step) = if is_applied {
            (saved, 2)
        } else {
            (meanwhile, 0)
        };
        let mut expected = HashMap::from([("step".to_owned(), json!(step))]);
        expected.extend((!user.is_null()).then(|| ("user".to_owned(), user.clone())));
        assert_eq!(stored.data, expected, "{loaded}, {meanwhile}, {saved}");
    }
}

/// Two requests with one session of this user. The first has loaded it.
async fn two_requests(store: &Store, user: &Value) -> (Session, Session) {
    let request = |id| Session::new(id, Arc::new(store.clone()), None);
    let login = request(None);
    login.insert("step", 0).await.unwrap();
    set_user(&login, user).await;
    let slow = request(login.id());
    slow.insert("step", 1).await.unwrap();
    (slow, request(login.id()))
}

async fn set_user(session: &Session, user: &Value) {
    if user.is_null() {
        session.remove_value("user").await.unwrap();
    } else {
        session.insert("user", user).await.unwrap();
    }
    session.save().await.unwrap();
}
