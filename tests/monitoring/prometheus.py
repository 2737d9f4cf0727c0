"""A real Prometheus with the shipped alert rules."""

import json
import re
import urllib.parse
from pathlib import Path
from typing import Any

from deployment import HTTP, Deployment
from support import TIMEOUT_S, free_address, until

ROOT = Path(__file__).resolve().parents[2]
ALERTS = ROOT / "scripts/packaging/monitoring/alerts.yml"
DASHBOARD = ROOT / "scripts/packaging/monitoring/dashboard.json"


class Prometheus:
    """Scrapes all processes of a deployment every second. Only `for:` differs in its rules."""

    def __init__(self, site: Deployment) -> None:
        self.address = free_address()
        rules, config = site.directory / "alerts.yml", site.directory / "prometheus.yml"
        rules.write_text(re.sub(r"(?m)^( +for:) \w+$", r"\1 1s", ALERTS.read_text()))
        servers = [address for name, address in site.endpoints.items() if name != "mount"]
        jobs = {"dfs": servers, "dfs-mounts": [site.endpoints["mount"]]}
        settings = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets}]}
                for job, targets in jobs.items()
            ],
        }
        config.write_text(json.dumps(settings))
        site.start(
            "prometheus",
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={site.directory / 'prometheus'}",
            f"--web.listen-address={self.address}",
        )
        wanted = len(site.endpoints)
        until("all targets are scraped", lambda: len(self.query("up == 1")) == wanted)

    def get(self, path: str) -> Any:
        """Call the HTTP API."""
        with HTTP.open(f"http://{self.address}/api/v1/{path}", timeout=TIMEOUT_S) as reply:
            return json.load(reply)["data"]

    def query(self, expression: str) -> list[float]:
        """Return the current values of an expression."""
        result = self.get("query?" + urllib.parse.urlencode({"query": expression}))["result"]
        return [float(series["value"][1]) for series in result]

    def rules(self) -> list[Any]:
        """Return the alert rules with their state."""
        return [rule for group in self.get("rules")["groups"] for rule in group["rules"]]

    def firing(self) -> dict[str, Any]:
        """Return one firing alert of each name."""
        firing = (alert for alert in self.get("alerts")["alerts"] if alert["state"] == "firing")
        return {alert["labels"]["alertname"]: alert for alert in firing}
