import os

import pytest

from harness import Build


@pytest.fixture(scope="session")
def build():
    if os.geteuid() != 0 or not os.path.exists("/dev/net/tun"):
        pytest.skip("the links between regions need Linux, root and /dev/net/tun")
    return Build.current()
