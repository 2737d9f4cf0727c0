//! The results of the health checks, so that one alert rule covers every check.

use dfs_metrics::Page;
use dfs_proto::v1::HealthCheck;
use std::collections::BTreeMap;

/// The checks that an alert rule names. Their series exist on every server.
const NAMED_BY_RULES: [&str; 3] = ["commits", "domains", "failover"];

pub(super) fn add<'a>(page: &mut Page, checks: impl Iterator<Item = &'a HealthCheck>) {
    let mut states = BTreeMap::from(NAMED_BY_RULES.map(|name| (name, 0)));
    for check in checks {
        let state = if check.ok { u64::from(check.warning) } else { 2 };
        let worst = states.entry(check.name.as_str()).or_default();
        *worst = state.max(*worst);
    }
    let help = "Result of a check of dfs health; 0: ok or not applicable, 1: warning, 2: failed";
    page.gauges("health_status", help, "check", states);
}
