"""Makes an OCI layout with one image loadable by Docker and containerd, under a given name.

Usage: docker_names.py LAYOUT NAME:TAG
"""

import json
import sys
from pathlib import Path


def main(layout: Path, name: str) -> None:
    index = json.loads((layout / "index.json").read_text())
    (image,) = index["manifests"]
    image["annotations"]["io.containerd.image.name"] = f"docker.io/library/{name}"
    (layout / "index.json").write_text(json.dumps(index))

    # Docker's classic image store reads only this file.
    manifest = json.loads((layout / blob(image["digest"])).read_text())
    entry = {
        "Config": blob(manifest["config"]["digest"]),
        "RepoTags": [name],
        "Layers": [blob(layer["digest"]) for layer in manifest["layers"]],
    }
    (layout / "manifest.json").write_text(json.dumps([entry]))


def blob(digest: str) -> str:
    return "blobs/" + digest.replace(":", "/")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
