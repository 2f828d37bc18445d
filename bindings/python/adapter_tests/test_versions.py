"""The short tier's tests in ../tests that depend on the version of a framework."""

from test_frameworks import *  # noqa: F403
from test_starlette import *  # noqa: F403
from test_tracing import *  # noqa: F403
