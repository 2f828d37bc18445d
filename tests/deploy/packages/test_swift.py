from installs import SWIFT_PROGRAM, SWIFT_README, check_licenses, documented


def test_the_package_reads_and_writes(project, profile, stored):
    project.download("annulet-swift-[0-9]*.tar.gz", "annulet-swift-library-*.tar.gz")
    project.shell(documented("tar -xzf", SWIFT_README))
    licenses = (project.path / "annulet-library/LICENSE-THIRD-PARTY").read_text()
    check_licenses(licenses, "rustls", "uniffi")
    project.write("app/Package.swift", documented("swift-tools-version", SWIFT_README))
    project.write("app/Sources/app/main.swift", SWIFT_PROGRAM)
    project.swift(documented("swift run", SWIFT_README), profile.parent)
    assert stored() == "swift"
    # Fails if the manifest names a target that is not packed.
    project.swift("cd ../annulet-swift && swift package describe")
