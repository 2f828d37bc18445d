//! An axum app that keeps its sessions in Annulet: log in, be greeted, log out.
//!
//! ```sh
//! annulet dev &
//! annulet bucket create web --mode strong --grace 10m
//! cargo run -p annulet-examples -- 8080
//! curl -c jar -d name=Ada http://127.0.0.1:8080/login
//! curl -b jar http://127.0.0.1:8080/
//! ```
//!
//! A session expires half an hour after its last request. All instances of the app share the
//! cluster, so any of them can be restarted.

use annulet::ConnectOptions;
use annulet::tower_sessions::Store;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Form};
use axum::http::StatusCode;
use axum::routing::{get, post};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Expiry, Session, SessionManagerLayer, session};

type Page = Result<String, (StatusCode, &'static str)>;

#[derive(Deserialize)]
struct Login {
    name: String,
}

async fn greet(session: Session) -> Page {
    match session.get::<String>("name").await.map_err(unavailable)? {
        Some(name) => Ok(format!("hello {name}")),
        None => Err((StatusCode::UNAUTHORIZED, "who are you?")),
    }
}

async fn log_in(session: Session, Form(login): Form<Login>) -> Page {
    // A new id at each login prevents session fixation.
    session.cycle_id().await.map_err(unavailable)?;
    let stored = session.insert("name", login.name).await;
    stored.map_err(unavailable)?;
    Ok("welcome".into())
}

async fn log_out(session: Session) -> Page {
    session.flush().await.map_err(unavailable)?;
    Ok("goodbye".into())
}

fn unavailable(error: session::Error) -> (StatusCode, &'static str) {
    eprintln!("{error}");
    (StatusCode::SERVICE_UNAVAILABLE, "try again later")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let port: u16 = arguments.next().map_or(Ok(8080), |port| port.parse())?;
    let bucket = arguments.next().unwrap_or_else(|| "web".into());
    // The settings come from ANNULET_URL, ANNULET_PROFILE or `.annulet/profile.toml`.
    let client = ConnectOptions::default().connect().await?;
    let store = Store::new(client.bucket(bucket));
    let sessions = SessionManagerLayer::new(store)
        .with_expiry(Expiry::OnInactivity(Duration::minutes(30)))
        .with_always_save(true)
        // Remove this line behind HTTPS.
        .with_secure(false);
    let app = Router::new()
        .route("/", get(greet))
        .route("/login", post(log_in))
        .route("/logout", post(log_out))
        .layer(sessions)
        .layer(DefaultBodyLimit::max(10_000));

    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let stopped = async move {
        tokio::select! {
            _ = interrupted.recv() => {}
            _ = terminated.recv() => {}
        }
    };
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    println!("listening on http://{}", listener.local_addr()?);
    let server = axum::serve(listener, app);
    server.with_graceful_shutdown(stopped).await?;
    client.close().await;
    println!("goodbye");
    Ok(())
}
