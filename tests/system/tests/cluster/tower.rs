//! The store for tower-sessions.

use annulet::admin::BucketSpec;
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
        let store = Store::new(client.bucket(&name)).with_approximate(true);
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
async fn a_slow_save_wins_but_undoes_no_logout() {
    let cluster = Cluster::start(1).await;
    let client = cluster.admin().await;
    for mode in [Mode::Lww, Mode::Strong] {
        let name = format!("sessions-{mode}");
        let options = BucketOptions::new(mode);
        client.create_bucket(&name, &options).await.unwrap();
        let store = Store::new(client.bucket(&name)).with_approximate(true);
        check_login_after_flush(&store).await;
        check_changes_of_the_user(&store).await;
        check_two_saves_of_one_request(&store).await;
    }
}

#[tokio::test]
async fn an_lww_bucket_is_refused_with_the_command_for_a_strong_one() {
    let cluster = Cluster::start(1).await;
    let store = Store::new(cluster.client().await.bucket("default"));
    let saved = Session::new(None, Arc::new(store), None).save().await;
    let message = saved.unwrap_err().to_string();
    assert!(message.contains("--mode strong"), "{message}");
}

#[tokio::test]
async fn a_bucket_is_refused_if_its_separator_is_in_the_key_prefix() {
    let cluster = Cluster::start(1).await;
    let client = cluster.admin().await;
    let save = async |name: &str, separator| {
        let spec = BucketSpec {
            group_by: Some(separator),
            ..BucketSpec::new(Mode::Strong)
        };
        client.create_bucket_with(name, &spec).await.unwrap();
        let store = Store::new(client.bucket(name));
        Session::new(None, Arc::new(store), None).save().await
    };
    save("slash", '/').await.unwrap();
    let message = save("colon", ':').await.unwrap_err().to_string();
    assert!(message.contains("groups its keys by `:`"), "{message}");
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

async fn check_two_saves_of_one_request(store: &Store) {
    let (request, later) = two_requests(store, &Value::Null).await;
    set_user(&request, &json!("ada")).await;
    set_user(&request, &Value::Null).await;
    assert_eq!(later.get_value("user").await.unwrap(), None);
}

async fn check_changes_of_the_user(store: &Store) {
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|name| json!({ "sub": name }));
    let nobody = Value::Null;
    for (loaded, meanwhile, saved, user) in [
        (&ada, &bob, &ada, &ada),
        (&ada, &nobody, &ada, &nobody),
        (&ada, &nobody, &eve, &nobody),
        (&ada, &bob, &eve, &eve),
        (&nobody, &bob, &nobody, &nobody),
        (&ada, &ada, &bob, &bob),
        (&nobody, &nobody, &ada, &ada),
        (&ada, &bob, &nobody, &nobody),
    ] {
        let (slow, other) = two_requests(store, loaded).await;
        set_user(&other, meanwhile).await;
        set_user(&slow, saved).await;
        slow.insert("step", 2).await.unwrap();
        slow.save().await.unwrap();
        let mut stored = store.load(&slow.id().unwrap()).await.unwrap().unwrap();
        stored.data.remove("annulet.loaded");
        let mut expected = HashMap::from([("step".to_owned(), json!(2))]);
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
