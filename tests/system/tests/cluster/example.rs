//! The Rust example and its tower-sessions store, over real HTTP.

use annulet::tower_sessions::Store;
use annulet::{Bucket, BucketOptions, Mode, ScanEntry, ScanOptions, Ttl};
use annulet_tests::cluster::{Cluster, TIMEOUT, binary, connect_tcp};
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;
use tower_sessions_core::{Session, SessionStore};

async fn sessions(bucket: &Bucket) -> Vec<ScanEntry> {
    let mut scan = bucket.scan(ScanOptions::default()).unwrap();
    scan.next_page().await.unwrap().unwrap_or_default().entries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_survives_an_app_restart_and_a_node_crash_until_logout() {
    let mut cluster = Cluster::start(3).await;
    let mut visitor = Visitor::default();
    let first = App::start(&cluster, "strong").await;
    assert_eq!(visitor.get(&first).await, "401 who are you?");
    let login = visitor.post(&first, "/login", "name=Ada+L%C3%B6w").await;
    assert_eq!(login, "200 welcome");
    assert_eq!(visitor.get(&first).await, "200 hello Ada Löw");
    assert_eq!(Visitor::default().get(&first).await, "401 who are you?");
    first.stop().await;

    cluster.kill(0);
    let second = App::start(&cluster, "strong").await;
    assert_eq!(visitor.get(&second).await, "200 hello Ada Löw");
    cluster.restart(0).await;
    let mut stolen = visitor.clone();
    assert_eq!(visitor.post(&second, "/logout", "").await, "200 goodbye");
    assert_eq!(stolen.get(&second).await, "401 who are you?");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_expires_and_a_siblings_bucket_is_refused() {
    let cluster = Cluster::start(3).await;
    let app = App::start(&cluster, "strong").await;
    let mut visitor = Visitor::default();
    visitor.post(&app, "/login", "name=Ada").await;
    let bucket = cluster.client().await.bucket("strong");
    let [session] = &sessions(&bucket).await[..] else {
        panic!("expected one session");
    };
    let half_an_hour_ago = session.expires_at_ms.unwrap() - 1_800_000;
    let expired = Ttl::Until(half_an_hour_ago - 1_000);
    bucket.touch(&session.key, expired).await.unwrap();
    assert_eq!(visitor.get(&app).await, "401 who are you?");

    let admin = cluster.admin().await;
    let siblings = BucketOptions::new(Mode::Siblings);
    admin.create_bucket("carts", &siblings).await.unwrap();
    let app = App::start(&cluster, "carts").await;
    let login = Visitor::default().post(&app, "/login", "name=Ada").await;
    assert!(login.starts_with('5'), "{login}");
    assert_eq!(sessions(&admin.bucket("carts")).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saving_a_loaded_session_does_not_undo_a_logout() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    for name in ["default", "strong"] {
        let store = Arc::new(Store::new(client.bucket(name)).with_approximate(true));
        let login = Session::new(None, Arc::clone(&store), None);
        login.insert("name", "Ada").await.unwrap();
        login.save().await.unwrap();
        let id = login.id().unwrap();

        let slow = Session::new(Some(id), Arc::clone(&store), None);
        slow.insert("theme", "dark").await.unwrap();
        slow.save().await.unwrap();
        let saved = store.load(&id).await.unwrap().unwrap();
        assert_eq!(saved.data["name"], "Ada", "{name}");
        assert_eq!(saved.data["theme"], "dark", "{name}");

        login.flush().await.unwrap();
        slow.save().await.unwrap();
        assert!(store.load(&id).await.unwrap().is_none(), "{name}");

        // A login that clears the session of a stale cookie never loads it.
        let stale = Session::new(Some(Default::default()), Arc::clone(&store), None);
        stale.clear().await;
        stale.insert("name", "Ada").await.unwrap();
        stale.save().await.unwrap();
        assert!(store.load(&stale.id().unwrap()).await.unwrap().is_some());
    }
}

/// The example, as a process.
struct App {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl App {
    async fn start(cluster: &Cluster, bucket: &str) -> Self {
        let mut process = Command::new(binary().with_file_name("annulet-example-sessions"))
            .args(["0", bucket])
            .env("ANNULET_PROFILE", cluster.directory().join("profile.toml"))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("`make test-cluster` builds the examples");
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let line = timeout(TIMEOUT, lines.next_line()).await.unwrap();
        let line = line.unwrap().expect("the example printed no address");
        let address = line.strip_prefix("listening on http://");
        let address = address.unwrap_or_else(|| panic!("{line}")).to_owned();
        Self {
            process,
            lines,
            address,
        }
    }

    async fn stop(mut self) {
        let id = self.process.id().unwrap().to_string();
        let asked = Command::new("kill").arg(id).status();
        assert!(asked.await.unwrap().success());
        let ended = timeout(TIMEOUT, self.process.wait()).await;
        assert!(ended.unwrap().unwrap().success());
        let said = self.lines.next_line().await.unwrap();
        assert_eq!(said.as_deref(), Some("goodbye"));
    }
}

/// A browser that keeps its cookie.
#[derive(Clone, Default)]
struct Visitor {
    cookie: String,
}

impl Visitor {
    async fn get(&mut self, app: &App) -> String {
        self.ask(app, "GET /", "").await
    }

    async fn post(&mut self, app: &App, path: &str, form: &str) -> String {
        self.ask(app, &format!("POST {path}"), form).await
    }

    /// Sends a request, and returns the status and body of the response.
    async fn ask(&mut self, app: &App, what: &str, form: &str) -> String {
        let request = format!(
            "{what} HTTP/1.1\r\nhost: {}\r\ncookie: {}\r\ncontent-length: {}\r\n\
             content-type: application/x-www-form-urlencoded\r\nconnection: close\r\n\r\n{form}",
            app.address,
            self.cookie,
            form.len()
        );
        let mut stream = connect_tcp(&app.address).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        let read = timeout(TIMEOUT, stream.read_to_string(&mut answer));
        read.await.unwrap().unwrap();
        let (head, text) = answer.split_once("\r\n\r\n").expect("an HTTP response");
        if let Some((_, changed)) = head.split_once("set-cookie: ") {
            self.cookie = changed.split(';').next().unwrap().to_owned();
        }
        let status = head.split(' ').nth(1).unwrap();
        format!("{status} {text}")
    }
}
