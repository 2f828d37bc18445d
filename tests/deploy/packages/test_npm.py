import json

from installs import NODE_PROGRAM, VERSION, check_licenses, documented

MAIN = f"annulet-{VERSION}.tgz"
NATIVE = "annulet-[dl]*.tgz"
CLI = "annulet-cli-*.tgz"


def install(project, *packages):
    project.download(*packages)
    project.write("package.json", '{ "private": true }')
    project.env["npm_config_offline"] = "true"
    project.shell(documented("npm install ./"))


def test_the_client_reads_and_writes(project, stored):
    install(project, MAIN, NATIVE)
    project.write("main.mjs", NODE_PROGRAM)
    project.run("node", "main.mjs")
    assert stored() == "node"
    (native,) = project.path.glob("node_modules/annulet-*")
    check_licenses((native / "LICENSE-THIRD-PARTY").read_text(), "napi", "rustls")


def test_the_client_names_the_platform_packages_without_depending_on_them(project):
    install(project, MAIN, NATIVE, CLI)
    manifest = json.loads((project.path / "node_modules/annulet/package.json").read_text())
    # npm would look for a dependency in the registry, where anyone could own the name.
    assert not {"dependencies", "optionalDependencies"} & set(manifest)
    assert list(manifest["peerDependencies"]) == ["@types/node"]
    installed = {path.name for path in project.path.glob("node_modules/annulet-*")}
    assert len(installed) == 2
    assert installed | {"annulet-darwin-arm64"} <= set(manifest["peerDependenciesMeta"])


def test_the_test_helper_finds_the_packaged_binary(project):
    install(project, MAIN, NATIVE, CLI)
    program = """
        import { startCluster } from 'annulet/testing'
        const cluster = await startCluster({ nodes: 1 })
        const bucket = await cluster.createBucket()
        await bucket.put('greeting', 'hello')
        console.log((await bucket.get('greeting')).text())
        await cluster.stop()
    """
    assert project.run("node", "--input-type=module", "--eval", program) == "hello\n"


def test_the_cli_package_installs_the_binary(project):
    install(project, CLI)
    project.check_cli("npx", "--no", "--", "annulet")
    (licenses,) = project.path.glob("node_modules/annulet-cli-*/LICENSE-THIRD-PARTY")
    check_licenses(licenses.read_text(), "librocksdb-sys", "rustls")
