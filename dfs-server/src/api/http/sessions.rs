//! Change notifications as server-sent events, and the files that named clients have fetched.

use super::accounts::{OWNERS, add_names};
use super::caller::{self, client_name};
use super::conditions::etag;
use super::directories::{below, node};
use super::response::{Answer, HttpError};
use super::url::{At, Query};
use super::{Http, auth};
use crate::api::wait_stopped;
use crate::paths::{Callback, FetchedVersions, Place, User, WatchEvent};
use axum::body::Body;
use axum::extract::State;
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

/// The number of named clients that are tracked; the least recently used is evicted.
const CLIENTS: NonZeroUsize = NonZeroUsize::new(256).expect("not 0");
/// The limit on concurrent event streams. Each occupies a connection.
const STREAMS: usize = 128;
/// The keep-alive interval, which also detects disconnected clients.
const BEAT: Duration = Duration::from_secs(15);

/// The member, and the name that it gives its client: users do not share their lists of files.
type ClientKey = (Option<Arc<str>>, String);

/// The name and the data of an event.
type Event = (&'static str, Value);

/// The state of named clients and event streams.
pub struct Sessions {
    named: Mutex<LruCache<ClientKey, Arc<FetchedVersions>>>,
    streams: Arc<Semaphore>,
}

impl Default for Sessions {
    fn default() -> Sessions {
        let streams = Arc::new(Semaphore::new(STREAMS));
        Sessions { named: Mutex::new(LruCache::new(CLIENTS)), streams }
    }
}

impl Sessions {
    /// The files that a client has fetched; empty for a new client.
    fn of(&self, http: &Http, client: &str) -> Arc<FetchedVersions> {
        let mut named = self.named.lock().expect("no panic under this lock");
        named.get_or_insert((http.name.clone(), client.into()), Arc::default).clone()
    }
}

/// The user for a fetch. A named client is also subscribed to changes of the file.
pub async fn user(http: &Http, place: &Place, query: &Query) -> Answer<User> {
    let Some(client) = client_name(query)? else { return Ok(http.user.clone()) };
    // Subscribe before reading, so that a concurrent change is at worst reported needlessly.
    http.sessions.of(http, client).note(&http.paths.stat(&http.user, place).await?);
    caller::user(http, query)
}

/// Streams changes below a directory, or of the files that a named client has fetched.
pub async fn changes(State(http): State<Http>, At(place): At, query: Query) -> Answer {
    let query = query.only(&["client", "recursive"])?;
    let recursive = query.text("recursive")?.is_empty() || query.flag("recursive")?;
    let Some(client) = client_name(&query)? else {
        let update = http.paths.watch(&http.user, &place, recursive).await?;
        let (above, mut live) = (place.path(), false);
        return events(&http, update, move |update| of_table(&above, &mut live, &update));
    };
    if place != Place::Path(Vec::new()) {
        return Err(HttpError::invalid("the parameter 'client' cannot be combined with a path"));
    }
    let user = caller::user(&http, &query)?;
    let (update, mut begun) =
        (http.paths.watch_known(&user, http.sessions.of(&http, client))?, false);
    events(&http, update, move |update: Vec<Callback>| {
        let ready = (!std::mem::replace(&mut begun, true)).then(|| ("ready", json!({})));
        update.iter().map(of_file).chain(ready).collect()
    })
}

/// An event stream. It ends when the client disconnects, an error is sent or the server stops.
fn events<T: Send + 'static>(
    http: &Http,
    update: mpsc::Receiver<Result<T>>,
    write: impl FnMut(T) -> Vec<Event> + Send + 'static,
) -> Answer {
    let stream = http.sessions.streams.clone().try_acquire_owned().map_err(|_| {
        FsError::new(Code::Unavailable, format!("the limit of {STREAMS} change streams is reached"))
    })?;
    let state = (update, write, http.clone(), Some(stream));
    let body = unfold(state, async |(mut update, mut write, mut http, mut stream)| {
        stream.as_ref()?;
        let received = tokio::select! {
            received = timeout(BEAT, update.recv()) => received,
            () = wait_stopped(&mut http.stopped) => return None,
        };
        let mut text = match received {
            Err(_) => ":\n\n".to_owned(),
            Ok(None) => return None,
            Ok(Some(Ok(update))) => {
                let (names, mut data): (Vec<_>, Vec<_>) = write(update).into_iter().unzip();
                add_names(&http, &mut data, &OWNERS).await;
                names.iter().zip(&data).map(|(name, data)| event(name, data)).collect()
            }
            Ok(Some(Err(error))) => {
                stream = None;
                event("refused", &json!({"message": error.to_string()}))
            }
        };
        if let Err(error) = auth::recheck(&http).await {
            (text, stream) = (event("refused", &json!({"message": error.to_string()})), None);
        }
        Some((Ok::<_, FsError>(text), (update, write, http, stream)))
    });
    // Without the second header, nginx holds events back until its buffer is full.
    let headers = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];
    let response: Response = (headers, Body::from_stream(body)).into_response();
    Ok(response)
}

fn event(name: &str, data: &Value) -> String {
    format!("event: {name}\ndata: {data}\n\n")
}

/// The events for changes below a directory. The initial table yields only `ready`.
fn of_table(above: &[u8], live: &mut bool, update: &WatchEvent) -> Vec<Event> {
    *live &= !update.begins;
    let mut events = Vec::new();
    if *live {
        for path in &update.gone {
            events.push(("removed", node(&below(above, path), None)));
        }
        for (path, attr) in &update.found {
            events.push(("changed", node(&below(above, path), Some(attr))));
        }
    }
    if update.complete {
        *live = true;
        events.push(("ready", json!({})));
    }
    events
}

/// The event for a fetched file that has changed or was removed.
fn of_file((ino, attr): &Callback) -> Event {
    match attr {
        Some(attr) => ("changed", json!({"inode": ino.0, "etag": etag(attr)})),
        None => ("removed", json!({"inode": ino.0})),
    }
}
