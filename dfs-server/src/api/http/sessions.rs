//! Clients that stay: those that are told of changes, and what those with a name have fetched.

use super::Http;
use super::answer::{Answer, Refusal};
use super::auth;
use super::conditions::etag;
use super::directories::{below, node};
use super::serving::over;
use super::url::{At, Query};
use crate::paths::{Callback, Known, Place, Told, User};
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use dfs_core::{Code, FsError, Result};
use futures_util::stream::unfold;
use lru::LruCache;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// Clients whose names are remembered; then the one that asked least recently is forgotten.
const CLIENTS: NonZeroUsize = NonZeroUsize::new(256).expect("not 0");
/// Longest name of a client in bytes.
const NAME_MAX: usize = 100;
/// Streams of changes at once. Each takes a connection.
const STREAMS: usize = 128;
/// Something is sent after so much silence: who has left is noticed by it.
const BEAT: Duration = Duration::from_secs(15);

/// The member, and the name that it gives its client: users do not share their lists of files.
type ClientKey = (Option<Arc<str>>, String);

/// What is remembered of clients.
pub struct Sessions {
    named: Mutex<LruCache<ClientKey, Arc<Known>>>,
    streams: Arc<Semaphore>,
}

impl Default for Sessions {
    fn default() -> Sessions {
        let streams = Arc::new(Semaphore::new(STREAMS));
        Sessions { named: Mutex::new(LruCache::new(CLIENTS)), streams }
    }
}

impl Sessions {
    /// The files that a client has fetched; none of a new one.
    fn of(&self, http: &Http, client: &str) -> Arc<Known> {
        let mut named = self.named.lock().expect("no panic under this lock");
        named.get_or_insert((http.name.clone(), client.into()), Arc::default).clone()
    }
}

/// The name that a request gives its client.
fn named(query: &Query) -> Answer<Option<&str>> {
    match query.text("client")? {
        "" => Ok(None),
        name if name.len() <= NAME_MAX => Ok(Some(name)),
        _ => Err(Refusal::invalid(format!("client is longer than {NAME_MAX} bytes"))),
    }
}

/// Who asks, by the name that the request gives its client.
pub fn client(http: &Http, query: &Query) -> Answer<User> {
    let named = named(query)?.map(|client| format!("HTTP {client}"));
    let user = http.user.clone();
    Ok(User { client: named.unwrap_or(user.client), ..user })
}

/// Who fetches a file. If it is a client with a name, it is going to be told when the file changes.
pub async fn user(http: &Http, place: &Place, query: &Query) -> Answer<User> {
    let Some(client) = named(query)? else { return Ok(http.user.clone()) };
    // Before it is read: a change meanwhile is told, at worst for nothing.
    http.sessions.of(http, client).note(&http.paths.stat(&http.user, place).await?);
    self::client(http, query)
}

/// Tells of changes as they happen: below a directory, or of what a client has fetched.
pub async fn changes(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["client", "recursive"])?;
    let recursive = query.text("recursive")?.is_empty() || query.flag("recursive")?;
    let Some(client) = named(&query)? else {
        let told = http.paths.watch(&http.user, &place, recursive).await?;
        let (above, mut live) = (place.path(), false);
        return events(&http, told, move |told| of_table(&above, &mut live, &told));
    };
    if place != Place::Path(Vec::new()) {
        return Err(Refusal::invalid("a client is told of what it has fetched, wherever that is"));
    }
    let user = self::client(&http, &query)?;
    let (told, mut begun) =
        (http.paths.watch_known(&user, http.sessions.of(&http, client))?, false);
    events(&http, told, move |told: Vec<Callback>| {
        let mut text: String = told.iter().map(of_file).collect();
        if !std::mem::replace(&mut begun, true) {
            text += &event("ready", &json!({}));
        }
        text
    })
}

/// An answer that goes on until its reader leaves, an error is told or the server stops.
fn events<T: Send + 'static>(
    http: &Http,
    told: mpsc::Receiver<Result<T>>,
    write: impl FnMut(T) -> String + Send + 'static,
) -> Answer {
    let stream = http.sessions.streams.clone().try_acquire_owned().map_err(|_| {
        FsError::new(Code::Unavailable, format!("{STREAMS} others are told of changes already"))
    })?;
    let state = (told, write, http.clone(), Some(stream));
    let body = unfold(state, async |(mut told, mut write, mut http, mut stream)| {
        stream.as_ref()?;
        let mut text = tokio::select! {
            told = timeout(BEAT, told.recv()) => match told {
                Err(_) => ":\n\n".to_owned(),
                Ok(None) => return None,
                Ok(Some(Ok(told))) => write(told),
                Ok(Some(Err(error))) => {
                    stream = None;
                    event("refused", &json!({"message": error.to_string()}))
                }
            },
            () = over(&mut http.stopped) => return None,
        };
        if let Err(error) = auth::recheck(&http).await {
            (text, stream) = (event("refused", &json!({"message": error.to_string()})), None);
        }
        Some((Ok::<_, FsError>(text), (told, write, http, stream)))
    });
    let kind = [(header::CONTENT_TYPE, "text/event-stream")];
    let response: Response = (kind, Body::from_stream(body)).into_response();
    Ok(response)
}

fn event(name: &str, data: &Value) -> String {
    format!("event: {name}\ndata: {data}\n\n")
}

/// What has changed below a directory. What was there before is not told, only that it is known.
fn of_table(above: &[u8], live: &mut bool, told: &Told) -> String {
    *live &= !told.begins;
    let mut text = String::new();
    if *live {
        for path in &told.gone {
            text += &event("removed", &node(&below(above, path), None));
        }
        for (path, attr) in &told.found {
            text += &event("changed", &node(&below(above, path), Some(attr)));
        }
    }
    if told.complete {
        *live = true;
        text += &event("ready", &json!({}));
    }
    text
}

/// A file that has another content than the client knows, or is gone.
fn of_file((ino, attr): &Callback) -> String {
    match attr {
        Some(attr) => event("changed", &json!({"inode": ino.0, "etag": etag(attr)})),
        None => event("removed", &json!({"inode": ino.0})),
    }
}
