"""A new user's path from the packages to a restored cluster, with the commands of the guide."""

import json
import shutil
from contextlib import ExitStack, contextmanager

import browser as ui
from harness import PATIENCE, await_output, reserve_port, running
from installs import Project, documented

# The browser's fixtures.
playwright, browser = ui.playwright, ui.browser
page, expect = ui.page, ui.expect

FILL = """
import annulet.sync

with annulet.sync.connect(profile="cluster/admin.toml") as admin:
    admin.create_bucket("sessions", mode="lww", ttl=86400)
    admin.create_bucket("carts", mode="siblings")
    admin.create_bucket("counters", mode="strong")

with annulet.sync.connect(profile="cluster/certs/shop.toml") as client:
    users = client.bucket("default")
    users.multi_put({f"user:{number}": f"User {number}" for number in range(2000)})
    users.put(bytes(range(256)), bytes(range(256)) * 2000)
    users.put("empty", b"")
    users.delete("user:7")
    client.bucket("sessions").put("default ttl", "Zoë")
    client.bucket("sessions").put("own ttl", "Ada", ttl=7200)
    client.bucket("carts").put("cart", "apple")
    client.bucket("carts").put("cart", "pear")
    client.bucket("counters").increment("visits", 41)
"""

# Prints every bucket's policy, and every key with its values and expiry time.
DUMP = """
import json
import annulet.sync

FIELDS = ["mode", "replicas", "durability", "read_level", "write_level", "ttl", "merge"]
with annulet.sync.connect() as client:
    print(json.dumps({
        policy.name: {
            "policy": {field: getattr(policy, field) for field in FIELDS},
            "entries": {
                entry.key.hex(): {
                    "value": entry.value.hex() if entry.is_merged else None,
                    "siblings": sorted(sibling.hex() for sibling in entry.siblings),
                    "expires_at": entry.expires_at,
                }
                for entry in client.bucket(policy.name).scan_entries()
            },
        }
        for policy in client.buckets()
    }))
"""


@contextmanager
def cluster(user, size):
    """Creates a cluster and waits for it. Afterwards destroys it, with its data and its CA."""
    with ExitStack() as stack:
        hosts = [f"localhost:{reserve_port(stack)}" for _ in range(size)]
        user.run("annulet", "init", "--data", "data", *hosts)
        for config in user.path.glob("cluster/servers/*/server.toml"):
            serve = ["annulet", "serve", "--config", str(config)]
            stack.enter_context(running(serve, config, user.env))
        user.run("annulet", "cluster", "found", f"--timeout={PATIENCE}s")
        user.run(
            "annulet", "cluster", "status", "--wait", f"--nodes={size}", f"--timeout={PATIENCE}s"
        )
        yield
    shutil.rmtree(user.path / "cluster")


def test_a_cluster_of_three_is_backed_up_destroyed_and_restored_into_five(tmp_path, page, expect):
    user = Project(tmp_path, profile=tmp_path / "cluster/admin.toml")
    user.download("annulet-[0-9]*-*.tar.gz", "annulet-*.whl", "annulet_cli-*.whl")
    user.shell(documented("tar -xzf"))
    user.shell(documented("pip install annulet-"))
    user.env["PATH"] = f"{tmp_path}/annulet:{user.env['PATH']}"

    def contents():
        return json.loads(user.run(".venv/bin/python", "-c", DUMP))

    with cluster(user, 3):
        user.run("annulet", "cert", "client", "shop", "--dir", "cluster/certs")
        user.run(".venv/bin/python", "-c", FILL)
        before = contents()

        log = tmp_path / "ui"
        with running(["annulet", "--json", "ui", "--listen=127.0.0.1:0"], log, user.env) as ui:
            page.goto(await_output(ui, log, '"url"')[0]["url"])
            expect(ui.tile(page, "Nodes up")).to_have_text("3 of 3")
            page.get_by_role("link", name="Buckets").click()
            expect(page.locator("#buckets")).to_contain_text("sessions")

        user.run("annulet", "backup", "backups/monday")

    sizes = {name: len(bucket["entries"]) for name, bucket in before.items()}
    assert sizes == {"default": 2001, "sessions": 2, "carts": 1, "counters": 1}
    assert len(before["carts"]["entries"][b"cart".hex()]["siblings"]) == 2
    assert all(entry["expires_at"] for entry in before["sessions"]["entries"].values())
    user.run("annulet", "backup", "verify", "backups/monday")

    with cluster(user, 5):
        assert [bucket["entries"] for bucket in contents().values()] == [{}]
        user.run("annulet", "restore", "backups/monday")
        assert contents() == before
    shutil.rmtree(tmp_path)
