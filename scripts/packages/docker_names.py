"""Makes an OCI layout with one image loadable by Docker and containerd, under a given name.

It also adds the health check, which is an extension of Docker's that buildah omits.

Usage: docker_names.py LAYOUT NAME:TAG
"""

import hashlib
import json
import sys
from pathlib import Path
from typing import Any

SECOND_NS = 10**9
HEALTH_CHECK = {
    "Test": ["CMD", "annulet", "health"],
    "Interval": 5 * SECOND_NS,
    "Timeout": 10 * SECOND_NS,
    # Failures do not count while a node opens its store and waits for its peers.
    "StartPeriod": 600 * SECOND_NS,
    "Retries": 3,
}


def main(layout: Path, name: str) -> None:
    index = json.loads((layout / "index.json").read_text())
    (image,) = index["manifests"]
    image["annotations"]["io.containerd.image.name"] = f"docker.io/library/{name}"
    manifest = json.loads((layout / blob(image["digest"])).read_text())
    config = json.loads((layout / blob(manifest["config"]["digest"])).read_text())
    config["config"]["Healthcheck"] = HEALTH_CHECK
    replace_blob(layout, manifest["config"], config)
    replace_blob(layout, image, manifest)
    (layout / "index.json").write_text(json.dumps(index))

    # Docker's classic image store reads only this file.
    entry = {
        "Config": blob(manifest["config"]["digest"]),
        "RepoTags": [name],
        "Layers": [blob(layer["digest"]) for layer in manifest["layers"]],
    }
    (layout / "manifest.json").write_text(json.dumps([entry]))


def replace_blob(layout: Path, descriptor: dict[str, Any], content: object) -> None:
    data = json.dumps(content).encode()
    (layout / blob(descriptor["digest"])).unlink()
    descriptor.update(digest=f"sha256:{hashlib.sha256(data).hexdigest()}", size=len(data))
    (layout / blob(descriptor["digest"])).write_bytes(data)


def blob(digest: str) -> str:
    return "blobs/" + digest.replace(":", "/")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
