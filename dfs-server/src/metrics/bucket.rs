//! The metrics of a name server with a bucket. Sampling them makes no request.

use crate::bucket::Mirror;
use crate::nameserver::NameServer;
use dfs_metrics::Page;

pub(super) fn add(page: &mut Page, server: &NameServer, mirror: Option<&Mirror>) {
    // The series of alerts exist on every server.
    let help = "Age of the oldest change that the metadata in the bucket lacks; -1: no bucket";
    let age = mirror.map_or(-1, |mirror| mirror.age().as_secs_f64().ceil() as i64);
    page.gauge("bucket_metadata_age_seconds", help, age);
    let help = "1 if the bucket refuses uploads, or the last request or metadata copy has failed";
    page.gauge("bucket_failing", help, mirror.is_some_and(|mirror| mirror.failure().is_some()));
    let help = "1 if the server is read-only because another one owns its bucket";
    page.gauge("bucket_read_only", help, server.history.may_change().is_err());
    let Some(mirror) = mirror else { return };
    let traffic = mirror.volume.bucket().traffic();
    let count = |op| ([op], traffic.requests.get(op).copied().unwrap_or(0));
    let requests = ["get", "put", "list", "delete"].map(count);
    page.totals("bucket_requests", "Requests to the bucket, by operation", ["op"], requests);
    page.total("bucket_requests_failed", "Requests to the bucket that failed", traffic.failed);
    let bytes = super::by_direction((traffic.bytes_read, traffic.bytes_written));
    page.totals("bucket_io_bytes", "Bytes read from and written to the bucket", ["op"], bytes);
    let (stored, cached) = mirror.objects.sizes();
    page.gauge("bucket_stored_bytes", "File data in the bucket, after compression", stored);
    page.gauge("bucket_cache_bytes", "File data in the cache on the server's disk", cached);
    let help = "File data on the server's disk that is not in the bucket yet; -1: unknown";
    let pending = mirror.objects.has_listed().then(|| mirror.objects.local_only().bytes);
    page.gauge("bucket_pending_bytes", help, pending.map_or(-1, u64::cast_signed));
}
