//! The store for tower-sessions.

use annulet::tower_sessions::Store;
use annulet::{BucketOptions, Mode};
use annulet_tests::cluster::Cluster;
use futures_util::future::{join, try_join_all};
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
