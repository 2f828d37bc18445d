"""Packs a directory that has a wheel's files and metadata, and adds its RECORD.

Usage: pack_wheel.py DIRECTORY DESTINATION
"""

import base64
import hashlib
import re
import stat
import sys
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo


def pack(files: dict[str, bytes], destination: Path) -> None:
    """Writes a wheel, whose name follows from the metadata among `files`."""
    (info,) = (path.removesuffix("/WHEEL") for path in files if path.endswith(".dist-info/WHEEL"))
    (tag,) = re.findall(r"(?m)^Tag: (.+)$", files[f"{info}/WHEEL"].decode())
    record = [f"{path},sha256={digest(data)},{len(data)}\n" for path, data in files.items()]
    files = files | {f"{info}/RECORD": "".join([*record, f"{info}/RECORD,,\n"]).encode()}
    with ZipFile(destination / f"{info.removesuffix('.dist-info')}-{tag}.whl", "w") as wheel:
        for path, data in files.items():
            entry = ZipInfo(path)
            mode = 0o755 if ".data/scripts/" in path else 0o644
            entry.external_attr = (stat.S_IFREG | mode) << 16
            wheel.writestr(entry, data, ZIP_DEFLATED)


def digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()


if __name__ == "__main__":
    tree = Path(sys.argv[1])
    paths = sorted(path for path in tree.rglob("*") if path.is_file() and path.name != "RECORD")
    pack({str(path.relative_to(tree)): path.read_bytes() for path in paths}, Path(sys.argv[2]))
