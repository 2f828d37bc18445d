"""Packs the `annulet` binary and its licence files from a directory into the wheel annulet-cli.

Usage: cli_wheel.py VERSION SOURCE DESTINATION

maturin would link the binary again; this way every package has the same one.
"""

import platform
import re
import subprocess
import sys
from pathlib import Path

from pack_wheel import pack

METADATA = """\
Metadata-Version: 2.4
Name: annulet-cli
Version: {version}
Summary: Server and command-line tool of Annulet, a distributed key-value store
License-Expression: Apache-2.0
License-File: LICENSE
License-File: LICENSE-THIRD-PARTY
Classifier: Programming Language :: Rust
Classifier: Topic :: Database
Description-Content-Type: text/markdown

Installs the `annulet` binary.
Run `annulet dev` for a local cluster, and use the package `annulet` to connect to it.
"""

WHEEL = """\
Wheel-Version: 1.0
Generator: annulet
Root-Is-Purelib: false
Tag: {tag}
"""


def main(version: str, source: Path, destination: Path) -> None:
    # Cargo's 1.0.0-rc.1 is Python's 1.0.0rc1.
    version = re.sub(r"-([a-z]+)\.?", r"\1", version)
    name = f"annulet_cli-{version}"
    tag = f"py3-none-{platform_tag(source / 'annulet')}"
    info = f"{name}.dist-info"
    files = {
        f"{name}.data/scripts/annulet": (source / "annulet").read_bytes(),
        **{f"{info}/licenses/{path.name}": path.read_bytes() for path in source.glob("LICENSE*")},
        f"{info}/METADATA": METADATA.format(version=version).encode(),
        f"{info}/WHEEL": WHEEL.format(tag=tag).encode(),
    }
    pack(files, destination)


def platform_tag(binary: Path) -> str:
    """Names the oldest system that the binary runs on."""
    if platform.system() == "Darwin":
        commands = subprocess.check_output(["otool", "-l", binary], text=True)
        pattern = r"(?:minos|LC_VERSION_MIN_MACOSX\s+cmdsize \d+\s+version) (\d+)\.(\d+)"
        major, minor = re.findall(pattern, commands)[0]
        return f"macosx_{major}_{minor if major == '10' else 0}_{platform.machine()}"
    versions = subprocess.check_output(["readelf", "--version-info", binary], text=True)
    glibc = [int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", versions)]
    return f"{f'manylinux_2_{max(glibc)}' if glibc else 'linux'}_{platform.machine()}"


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
