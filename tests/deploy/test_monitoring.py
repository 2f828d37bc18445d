"""The files of deploy/monitoring, with promtool and with a Prometheus that scrapes real nodes."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass
from urllib.parse import urlencode

import pytest

from harness import NODES, ROOT, Cluster, execute, lay_out, running, substitute, wait_for

MONITORING = ROOT / "deploy/monitoring"
RULES = (MONITORING / "alerts.yml").read_text()
ALERTS = re.findall(r"- alert: (\w+)", RULES)
DASHBOARD = json.loads((MONITORING / "grafana-dashboard.json").read_text())
TARGETS = [target for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
# What Grafana substitutes when all nodes are selected.
VARIABLES = {"$job": "annulet", "$instance": ".*", "$__rate_interval": "5m"}


@dataclass
class Prometheus:
    address: str

    def request(self, path):
        with closing(http.client.HTTPConnection(self.address, timeout=60)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()

    def api(self, path, **parameters):
        status, body = self.request(f"/api/v1/{path}?{urlencode(parameters)}")
        assert status == 200, (parameters, body)
        return json.loads(body)["data"]

    def query(self, expression):
        for name, value in VARIABLES.items():
            expression = expression.replace(name, value)
        return self.api("query", query=expression)["result"]

    def rules(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def alerts(self, name):
        alerts = self.api("alerts")["alerts"]
        return [alert for alert in alerts if alert["labels"]["alertname"] == name]

    def wait_for(self, what, probe):
        """Polls at the pace of the scrapes, since nothing changes between them."""
        return wait_for(what, lambda: probe() or time.sleep(0.5))


@pytest.fixture(scope="module")
def cluster(current, tmp_path_factory):
    root = tmp_path_factory.mktemp("monitoring") / "cluster"
    lay_out(current, root)
    # Node 3 takes its disk for full, because the refusal metric appears with the first refusal.
    substitute(root / "node-3/server.toml", r"(disk_reserve_bytes =) \d+", rf"\1 {2**50}")
    # Only a cluster of several regions has the metrics of each.
    head, *members = (root / "cluster.toml").read_text().split("[[member]]\n")
    placed = [
        f'region = "{region}"\n{member}' for region, member in zip("aab", members, strict=True)
    ]
    (root / "cluster.toml").write_text("[[member]]\n".join([head, *placed]))
    with Cluster(current, root) as cluster:
        cluster.start(*NODES)
        current.run("cert", "client", "prometheus", "--read", "none", "--dir", root / "certs")
        cluster.cli("bucket", "set", "default", "--max-bytes", "1GiB", "--evict")
        cluster.cli("bucket", "create", "quota", "--mode", "lww", "--max-bytes", "1GiB")
        yield cluster


@contextmanager
def scraping(cluster, tool, directory, rules):
    """Runs Prometheus with the example configuration, changed only in targets and intervals."""
    for name in ["ca.pem", "prometheus.pem", "prometheus.key"]:
        shutil.copy(cluster.root / "certs" / name, directory)
    (directory / "alerts.yml").write_text(rules)
    config = directory / "prometheus.yml"
    shutil.copy(MONITORING / config.name, config)
    substitute(config, r"targets: .*", f"targets: {json.dumps([*cluster.addresses.values()])}")
    substitute(config, r"_interval: .*", "_interval: 1s")
    assert "example.net" not in config.read_text()
    command = [
        tool("prometheus"),
        f"--config.file={config}",
        f"--storage.tsdb.path={directory / 'data'}",
        "--web.listen-address=127.0.0.1:0",
    ]
    with running(command, directory / "log") as process:

        def address():
            log = (directory / "log.err").read_text()
            assert process.poll() is None, log
            return re.search(r'msg="Listening on".* address=(\S+)\s', log)

        prometheus = Prometheus(wait_for("the address of Prometheus", address)[1])
        wait_for("Prometheus", lambda: prometheus.request("/-/ready")[0] == 200)
        prometheus.wait_for("a scrape of each node", lambda: prometheus.query("sum(up) == 3"))
        yield prometheus


@pytest.fixture(scope="module")
def prometheus(cluster, tool, tmp_path_factory):
    """A Prometheus with the shipped rules, which has seen reads and writes on every node."""
    with scraping(cluster, tool, tmp_path_factory.mktemp("prometheus"), RULES) as prometheus:

        def has_seen_traffic():
            cluster.cli("put", "key", "value")
            cluster.cli("get", "key", "--level", "all")
            counters = [
                "annulet_reads_total",
                "annulet_refusals_total",
                "annulet_bucket_hits_total",
            ]
            return all(prometheus.query(f"rate({name}[5m]) > 0") for name in counters)

        prometheus.wait_for("traffic", has_seen_traffic)
        yield prometheus


def test_promtool_accepts_the_rules_and_the_configuration(tool):
    execute([tool("promtool"), "check", "rules", "--lint-fatal", str(MONITORING / "alerts.yml")])
    config = str(MONITORING / "prometheus.yml")
    execute([tool("promtool"), "check", "config", "--syntax-only", config])


def test_every_alert_fires_and_stays_quiet_when_it_should(tool):
    cases = MONITORING / "alerts.test.yml"
    execute([tool("promtool"), "test", "rules", str(cases)])
    firing = re.findall(r"alertname: (\w+)\n.*\n +exp_alerts:\n +- ", cases.read_text())
    quiet = re.findall(r"alertname: (\w+),.* exp_alerts: \[\]", cases.read_text())
    assert set(firing) == set(quiet) == set(ALERTS)


def test_the_gateways_configuration_and_alerts_work(tool):
    config = str(MONITORING / "gateway-prometheus.yml")
    execute([tool("promtool"), "check", "config", "--syntax-only", config])
    execute([tool("promtool"), "test", "rules", str(MONITORING / "gateway-alerts.test.yml")])


def test_every_alert_has_a_summary_and_the_remedy_that_the_manual_lists(prometheus):
    manual = (ROOT / "docs/operations/monitoring.md").read_text()
    rows = re.findall(r"(?m)^\| `(Annulet\w+)` \| (\w+) \|.*\]\((\S+)\) \|$", manual)
    listed = {
        name: (severity, "docs/operations/" + re.sub("^#", "monitoring.md#", link))
        for name, severity, link in rows
    }
    rules = prometheus.rules()
    assert all(rule["annotations"]["summary"] for rule in rules)
    # The repository checks follow these links.
    assert listed == {
        rule["name"]: (rule["labels"]["severity"], rule["annotations"]["runbook"]) for rule in rules
    }


def test_the_nodes_export_every_metric_that_the_rules_and_the_dashboard_use(prometheus):
    queries = [rule["query"] for rule in prometheus.rules()] + [t["expr"] for t in TARGETS]
    used = set(re.findall(r"annulet_\w+", " ".join(queries)))
    assert len(used) > 30
    assert not used - set(prometheus.api("label/__name__/values"))
    for selector in re.findall(r'annulet_\w+\{certificate="\w+"\}', RULES):
        assert len(prometheus.query(f"{selector} > time()")) == len(NODES), selector


def test_every_dashboard_query_returns_data_with_the_labels_of_its_legend(prometheus):
    assert len(TARGETS) > 30
    for target in TARGETS:
        series = prometheus.query(target["expr"])
        assert any(one["value"][1] != "NaN" for one in series), target
        labels = set(re.findall(r"\{\{(\w+)\}\}", target.get("legendFormat", "")))
        assert all(set(one["metric"]) >= labels for one in series), target
        assert labels or len(series) == 1, target


def test_the_dashboard_variables_list_the_cluster_and_its_nodes(prometheus, cluster):
    found = {}
    for variable in DASHBOARD["templating"]["list"]:
        if query := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            found[variable["name"]] = {
                one["metric"][query[2]] for one in prometheus.query(query[1])
            }
    assert found == {"job": {"annulet"}, "instance": set(cluster.addresses.values())}


def test_only_the_disk_rules_match_a_cluster_that_is_healthy_but_for_one_disk(prometheus, cluster):
    def matching():
        return {rule["name"] for rule in prometheus.rules() if prometheus.query(rule["query"])}

    # The disk of this machine may be filling, and node 3 takes no hints.
    possible = {"AnnuletDiskFilling", "AnnuletHintsUndelivered"}
    prometheus.wait_for(
        "other rules to clear", lambda: matching() - possible == {"AnnuletDiskFull"}
    )
    alerts = prometheus.wait_for("the alert", lambda: prometheus.alerts("AnnuletDiskFull"))
    assert cluster.addresses[3] in [alert["labels"]["instance"] for alert in alerts]
    assert [rule for rule in prometheus.rules() if rule["health"] == "err"] == []


def test_an_alert_fires_when_a_node_is_killed_and_clears_when_it_returns(cluster, tool, tmp_path):
    # promtool checks the real waiting times.
    rules = re.sub(r"(?m)^( +for:) .*$", r"\1 2s", RULES)
    with scraping(cluster, tool, tmp_path, rules) as prometheus:

        def firing():
            return [a for a in prometheus.alerts("AnnuletNodeDown") if a["state"] == "firing"]

        cluster.kill(2)
        (alert,) = prometheus.wait_for("the alert", firing)
        assert alert["annotations"]["summary"].startswith(f"{cluster.addresses[2]} is down")
        cluster.start(2)
        prometheus.wait_for("the alert to clear", lambda: not prometheus.alerts("AnnuletNodeDown"))
        (alert,) = prometheus.wait_for("the crash", lambda: prometheus.alerts("AnnuletNodeCrashed"))
        assert alert["labels"]["instance"] == cluster.addresses[2]
