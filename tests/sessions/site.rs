//! The site of `sites.py`, in axum.

use annulet::ConnectOptions;
use annulet::tower_sessions::Store;
use axum::Router;
use axum::extract::Form;
use axum::http::StatusCode;
use axum::routing::get;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use tokio::net::{TcpListener, TcpStream};
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Expiry, MemoryStore, Session, SessionManagerLayer, SessionStore};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const FIELDS: [&str; 8] = [
    "user", "cart", "account", "seen", "flashes", "tab0", "tab1", "tab2",
];

async fn run(session: Session, steps: &str) -> Result<String, Failure> {
    session.get_value("user").await?;
    for (step, argument) in serde_json::from_str::<Vec<(String, Value)>>(steps)? {
        match step.as_str() {
            "set" => {
                for (field, value) in argument.as_object().ok_or("not an object")? {
                    session.insert(field, value).await?;
                }
            }
            "login" => {
                session.cycle_id().await?;
                session.insert("user", argument).await?;
            }
            "remove" => {
                let field = argument.as_str().ok_or("not a field")?;
                session.remove_value(field).await?;
            }
            "count" => {
                let field = argument.as_str().ok_or("not a field")?;
                let count: u32 = session.get(field).await?.unwrap_or_default();
                session.insert(field, count + 1).await?;
            }
            "flash" => {
                let mut flashes: Vec<Value> = session.get("flashes").await?.unwrap_or_default();
                flashes.push(argument);
                session.insert("flashes", flashes).await?;
            }
            "pad" => {
                let bytes = argument.as_u64().ok_or("not a size")?.try_into()?;
                session.insert("rows", "x".repeat(bytes)).await?;
            }
            "odd" => session.insert("odd", f64::NAN).await?,
            "regenerate" => session.cycle_id().await?,
            "logout" => session.flush().await?,
            _ => {
                let gate = TcpStream::connect(format!("127.0.0.1:{argument}")).await?;
                gate.peek(&mut [0]).await?;
            }
        }
    }
    let mut shown = Map::new();
    for field in FIELDS {
        let value = session.get_value(field).await?;
        shown.extend(value.map(|value| (field.into(), value)));
    }
    Ok(Value::from(shown).to_string())
}

async fn page(
    session: Session,
    Form(query): Form<HashMap<String, String>>,
) -> Result<String, (StatusCode, String)> {
    let shown = run(session, &query["steps"]).await;
    shown.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<_> = std::env::args().collect();
    let (cookie, lifetime_s) = (std::env::var("COOKIE").ok(), arguments[3].parse()?);
    if std::env::var_os("USUAL").is_some() {
        return serve(MemoryStore::default(), cookie, lifetime_s).await;
    }
    let options = ConnectOptions {
        url: Some(arguments[2].clone()),
        ..ConnectOptions::default()
    };
    let client = options.connect().await?;
    let mut store = Store::new(client.bucket(client.default_bucket()))
        .with_approximate(std::env::var_os("APPROXIMATE").is_some());
    if let Some(name) = &cookie {
        store = store.with_cookie_name(name);
    }
    serve(store, cookie, lifetime_s).await
}

async fn serve(
    store: impl SessionStore + Clone,
    cookie: Option<String>,
    lifetime_s: i64,
) -> Result<(), Failure> {
    let expiry = Expiry::OnInactivity(Duration::seconds(lifetime_s));
    let mut sessions = SessionManagerLayer::new(store).with_expiry(expiry);
    if let Some(name) = cookie {
        sessions = sessions.with_name(name);
    }
    let app = Router::new()
        .route("/", get(page))
        .route("/about", get(async || "{}"))
        .layer(sessions);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", json!({"port": listener.local_addr()?.port()}));
    Ok(axum::serve(listener, app).await?)
}
