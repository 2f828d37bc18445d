"""docs/operations/nightly-backups.md, against MinIO. The unit and the pods are local processes."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from backups import KEYS, cluster, connect, contents, environment, minio, run
from harness import ROOT, await_output, execute, running, substitute

PAGE = (ROOT / "docs/operations/nightly-backups.md").read_text()
UNITS = ROOT / "deploy/deb"
RULES = ROOT / "deploy/monitoring/backup-alerts.yml"
BACKUPS = "s3://backups/shop"
# Stand-ins for the programs that would change this machine or reach a Kubernetes cluster.
STUBS = """
sudo() { "$@"; }
systemctl() { echo "$*" >>systemctl.log; }
helm() { printf '%s\\n' "$@" >helm.log; }
kubectl() {
    [[ "$3 $4" == "create secret" ]] || { echo "$*" >>kubectl.log; return; }
    mkdir "$6"
    for flag in "${@:7}"; do
        IFS== read -r kind key path <<<"$flag"
        if [[ $kind == --from-file ]]; then cp "$path" "$6/$key"; continue; fi
        while IFS== read -r name value; do printf %s "$value" >"$6/$name"; done <"$key"
    done
}
"""

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs systemd or GNU install")


def blocks(section):
    text = PAGE.split(f"\n## {section}\n")[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"(?s)```sh\n(.*?) *```", text)]


class Machine:
    """Runs the page's commands in a directory that stands for `/` and the working directory."""

    def __init__(self, root, nodes, s3):
        self.root, self.nodes, self.s3 = root, nodes, s3
        self.path = f"{root / 'bin'}{os.pathsep}{os.environ['PATH']}"

    def translate(self, text):
        text = re.sub(r"/(etc|var)/", rf"{self.root}/\1/", text)
        text = text.replace("/usr/bin/", f"{self.root}/bin/").replace("-o annulet -g annulet", "")
        return text.replace("https://s3.example.net", self.s3.endpoint)

    def follow(self, *commands):
        env = environment(self.nodes, KEYS | {"PATH": self.path, "ANNULET_PROFILE": os.devnull})
        script = STUBS + self.translate("".join(commands))
        return execute(["bash", "-euo", "pipefail", "-c", script], env, cwd=self.root).stdout

    def backups(self):
        listed = run(self.nodes, "backup", "list", BACKUPS, endpoint=self.s3.endpoint)["backups"]
        assert all(one["state"] == "complete" and one["encrypted"] for one in listed), listed
        return {one["name"]: one for one in listed}

    def run_unit(self, date):
        """Runs the commands of the service as systemd does, and returns its exit code."""
        (self.root / "bin/date").write_text(f'#!/bin/sh\nexec /bin/date -d {date} "$@"\n')
        (self.root / "bin/date").chmod(0o755)
        text = self.translate((UNITS / "annulet-backup.service").read_text()).replace("\\\n", " ")

        def settings(name):
            return re.findall(f"(?m)^{name}=(.*)$", text.replace("%%", "%"))

        (file,), (defaults,) = settings("EnvironmentFile"), settings("Environment")
        lines = defaults.split() + (self.root / file).read_text().splitlines()
        env = dict(line.split("=", 1) for line in lines) | {"PATH": self.path}
        (self.root / "var/lib" / settings("StateDirectory")[0]).mkdir(exist_ok=True)
        for command in settings("ExecStart"):
            done = execute(shlex.split(command), env, code=None)
            print(done.stdout, done.stderr)
            if done.returncode:
                break
        for command in settings("ExecStopPost"):
            execute(shlex.split(command.removeprefix("-")), env)
        return done.returncode

    def run_job(self, manifests, kind, name, uid="1"):
        """Runs all pods of a Job of a CronJob at once."""
        job = manifests[kind]["spec"]["jobTemplate"]["spec"]
        pod = job["template"]["spec"]
        (container,) = pod["containers"]
        (source,) = container["envFrom"]
        secret = self.root / source["secretRef"]["name"]
        env = {file.name: file.read_text() for file in secret.iterdir()}
        secrets = {one["name"]: one["secret"]["secretName"] for one in pod["volumes"] or []}
        for variable in container["env"] or []:
            match variable.get("valueFrom"):
                case None:
                    value = variable["value"]
                case {"fieldRef": {"fieldPath": "metadata.labels['job-name']"}}:
                    value = name
                case {"fieldRef": {"fieldPath": "metadata.labels['controller-uid']"}}:
                    value = uid
                case {"configMapKeyRef": reference}:
                    assert reference["name"] == manifests["ConfigMap"]["metadata"]["name"]
                    assert reference["key"] in manifests["ConfigMap"]["data"]
                    value = ",".join(self.nodes.addresses.values())
                case other:
                    pytest.fail(f"unknown source {other}")
            for mount in container["volumeMounts"]:
                value = value.replace(mount["mountPath"], str(self.root / secrets[mount["name"]]))
            env[variable["name"]] = value

        def run_pod(index):
            own = dict(env)
            if job.get("completionMode") == "Indexed":
                own["JOB_COMPLETION_INDEX"] = str(index)
            args = [re.sub(r"\$\((\w+)\)", lambda at: own[at[1]], arg) for arg in container["args"]]
            execute(self.nodes.build.command(*args), own, cwd=self.root)

        with ThreadPoolExecutor(job.get("parallelism", 1)) as pool:
            list(pool.map(run_pod, range(job.get("completions", 1))))

    def drill(self, name):
        """Restores a backup into the page's scratch cluster, and compares it with the source."""
        start, *steps = blocks("Restore drill")
        _, *args = shlex.split(start.replace("drill", str(self.root / "drill")))
        build, log = self.nodes.build, self.root / "dev"
        with running(build.command("--json", *args), log, build.env()) as dev:
            await_output(dev, log, '"ready"')
            assert name in self.follow(steps[0])
            self.follow(*(step.replace("NAME", name) for step in steps))
            profile = self.root / "drill/profile.toml"

            def cli(*args):
                return json.loads(build.run("--json", *args, profile=profile).stdout)

            assert contents(SimpleNamespace(profile=profile, cli=cli)) == contents(self.nodes)


@pytest.fixture
def machine(current, tool, tmp_path):
    for directory in ("bin", "etc/default", "var/lib/prometheus/node-exporter"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "bin/annulet").symlink_to(current.binary)
    (tmp_path / "bin/age-keygen").symlink_to(tool("age-keygen"))
    with (
        minio(tool("minio"), tmp_path / "minio") as s3,
        cluster(current, tmp_path / "cluster", 3) as nodes,
    ):
        # As `annulet init` writes it.
        (nodes.root / "certs/seeds").write_text("\n".join(nodes.addresses.values()))
        nodes.cli("bucket", "create", "orders", "--mode", "strong")
        with connect(nodes) as client:
            for name in ("default", "orders"):
                client.bucket(name).multi_put([(f"key-{number}", name) for number in range(100)])
        yield Machine(tmp_path, nodes, s3)


def change(nodes):
    nodes.cli("put", "key-1", "changed")
    nodes.cli("delete", "key-2", "--bucket", "orders")


@linux_only
def test_the_systemd_job_backs_up_reports_and_prunes(machine, tool):
    machine.follow(*blocks("Create the keys"), *blocks("systemd"))
    for line in (machine.root / "systemctl.log").read_text().splitlines():
        assert (UNITS / line.split()[-1]).is_file()
    settings = machine.root / "etc/default/annulet-backup"
    assert settings.stat().st_mode & 0o077 == 0

    def gauge(suffix):
        (file,) = machine.root.glob("var/lib/prometheus/node-exporter/*.prom")
        subprocess.run([tool("promtool"), "check", "metrics"], input=file.read_bytes(), check=True)
        (metric,) = set(re.findall(rf"annulet_\w+{suffix}", RULES.read_text()))
        labels = rf'\{{location="{BACKUPS}"(?:,cluster="\w*")?\}}'
        (value,) = re.findall(rf"(?m)^{metric}(?:{labels})? (\S+)$", file.read_text())
        return float(value)

    def last_start():
        return gauge("timestamp_seconds")

    # A job that has never worked reports that too.
    working = settings.read_text()
    substitute(settings, "backup.toml", "missing.toml")
    assert machine.run_unit("2030-01-06") == 2
    assert last_start() == 0
    settings.write_text(working)

    assert machine.run_unit("2030-01-06") == 0
    # A retry verifies the same backup.
    first = machine.backups()
    assert machine.run_unit("2030-01-06") == 0
    assert machine.backups() == first
    change(machine.nodes)
    started = int(time.time())
    assert machine.run_unit("2030-01-07") == 0
    assert started <= last_start() <= time.time()
    bases = {name: one["base"] for name, one in machine.backups().items()}
    assert bases == {"2030-01-06": None, "2030-01-07": "2030-01-06"}
    machine.drill("2030-01-07")

    substitute(settings, r"BACKUP_KEEP=.*\n", "")
    assert machine.run_unit("2030-01-08") == 0
    assert len(machine.backups()) == 3
    settings.write_text(working.replace("=30d", "=30"))
    assert machine.run_unit("2030-01-09") == 2
    assert gauge("prune_failed") == 1
    hasty = working.replace("=30d", "=1ms").replace(BACKUPS, f"{BACKUPS}/")
    settings.write_text(hasty)
    assert machine.run_unit("2030-01-10") == 0
    assert (len(machine.backups()), gauge("prune_failed"), gauge("damaged")) == (5, 0, 0)
    settings.write_text(f"{hasty}BACKUP_KEEP_LAST=1\n")
    assert machine.run_unit("2030-01-11") == 0
    assert machine.backups().keys() == {"2030-01-06", "2030-01-11"}


@linux_only
def test_the_systemd_job_reports_a_damaged_base_and_replaces_it(machine):
    machine.follow(*blocks("Create the keys"), *blocks("systemd"))
    root = machine.root / "backups"
    substitute(machine.root / "etc/default/annulet-backup", BACKUPS, str(root))
    metrics = machine.root / "var/lib/annulet-backup/annulet-backup.prom"
    assert machine.run_unit("2030-01-06") == 0
    chunk = next(root.glob("2030-01-06/data/*"))
    chunk.write_bytes(chunk.read_bytes()[::-1])
    assert machine.run_unit("2030-01-07") == 3
    assert re.findall(r"(?m)\} (\d+)$", metrics.read_text()) == ["2", "0"]
    assert machine.run_unit("2030-01-07") == 0
    saved = run(machine.nodes, "backup", "verify", str(root / "2030-01-07"))
    assert saved["base"] is None

    # A failed pruning is reported, with the exit code that prevents a retry.
    (root / "2030-01-06/manifest.json").write_text('{"format": "annulet-backup", "version": 99}')
    assert machine.run_unit("2030-01-08") == 2
    assert "\nannulet_backup_prune_failed 1\n" in metrics.read_text()


def test_the_cronjobs_back_up_in_shards_and_prune(machine, render):
    (machine.root / "certs").symlink_to(machine.nodes.root / "certs")
    machine.follow(*blocks("Create the keys"), *blocks("Kubernetes"))
    arguments = (machine.root / "helm.log").read_text().splitlines()
    flags = arguments[arguments.index("--set") :]
    manifests = render({}, *flags)
    name = manifests["CronJob-backup"]["metadata"]["name"]
    assert f"--from=cronjob/{name}\n" in (machine.root / "kubectl.log").read_text()
    patterns = set(re.findall(r'cronjob=~"(.*?)"', RULES.read_text()))
    for task in ("backup", "prune"):
        name = manifests[f"CronJob-{task}"]["metadata"]["name"]
        assert [one for one in patterns if re.fullmatch(one, name)] == [f".*annulet.*-{task}"]

    machine.run_job(manifests, "CronJob-backup", "first-backup")
    change(machine.nodes)
    # Kubernetes can run a pod twice, and a later Job can have the same name.
    for uid in ("1", "2", "2"):
        machine.run_job(manifests, "CronJob-backup", "again", uid)
    machine.run_job(manifests, "CronJob-prune", "prune")
    assert {name: (one["base"], one["shards"]) for name, one in machine.backups().items()} == {
        "first-backup-1": (None, 4),
        "again-1": ("first-backup-1", 4),
        "again-2": ("first-backup-1", 4),
    }
    flags += ["--set", "backup.keep=1ms"]
    machine.run_job(render({}, *flags), "CronJob-prune", "prune")
    assert len(machine.backups()) == 3
    machine.run_job(render({}, *flags, "--set", "backup.keepLast=0"), "CronJob-prune", "prune")
    assert machine.backups().keys() == {"first-backup-1", "again-2"}
    machine.drill("again-2")


@linux_only
def test_systemd_accepts_the_units_and_rates_the_service_as_hardened(tool):
    analyze = tool("systemd-analyze")
    service, timer = (str(UNITS / f"annulet-backup.{kind}") for kind in ("service", "timer"))
    # It only warns of an unknown setting.
    warnings = execute([analyze, "verify", "--man=no", service, timer]).stderr
    assert "annulet-backup" not in warnings
    execute([analyze, "security", "--offline=yes", "--threshold=20", service])


def test_every_alert_fires_and_stays_quiet_and_is_on_the_page(tool):
    cases = RULES.with_suffix(".test.yml")
    execute([tool("promtool"), "check", "rules", "--lint-fatal", str(RULES)])
    execute([tool("promtool"), "test", "rules", str(cases)])
    alerts = dict(re.findall(r"(?s)- alert: (\w+).*?severity: (\w+)", RULES.read_text()))
    firing = re.findall(r"alertname: (\w+)\n.*\n +exp_alerts:\n +- ", cases.read_text())
    quiet = re.findall(r"alertname: (\w+),.* exp_alerts: \[\]", cases.read_text())
    assert set(firing) == set(quiet) == set(alerts)
    assert dict(re.findall(r"(?m)^\| `(Annulet\w+)` \| (\w+) \|", PAGE)) == alerts
