"""Makes a store's reads reach the disk, although its files would fit in the page cache."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from delays import Delays

DELAY_US = 500
DROP_SECONDS = 0.1


class Disks(Delays):
    """The two kinds of disk, for the stores under `root` that were started with `variables`."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.root = root

    def use(self, kind: str) -> AbstractContextManager[None]:
        return {"local": self._local, "slow": self._slow}[kind]()

    @contextmanager
    def _local(self) -> Iterator[None]:
        """The machine's own disk: data files keep being dropped from the page cache."""
        stopped = threading.Event()

        def drop() -> None:
            for file in self._data_files():
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

        def keep_dropping() -> None:
            while not stopped.wait(DROP_SECONDS):
                drop()

        drop()
        thread = threading.Thread(target=keep_dropping)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    @contextmanager
    def _slow(self) -> Iterator[None]:
        """A network disk: each read takes DELAY_US, and no time of the machine's own disk."""
        for file in self._data_files():
            while os.read(file, 1 << 20):
                pass
        with self.slow(read_us=DELAY_US):
            yield

    def _data_files(self) -> Iterator[int]:
        for directory, _, names in os.walk(self.root):
            for name in names:
                if name.endswith((".sst", ".blob")):
                    # A compaction can delete a file at any time.
                    with suppress(FileNotFoundError), Path(directory, name).open("rb") as file:
                        yield file.fileno()


def read_bytes(pid: int) -> int:
    """The bytes that a process has read from files, whether from the disk or the page cache."""
    return int(re.findall(r"rchar: (\d+)", Path(f"/proc/{pid}/io").read_text())[0])
