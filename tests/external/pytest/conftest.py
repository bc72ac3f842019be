"""A pytest fixture with a Quorate cluster. Copy this file and quorate_dev.py into your project."""

import pytest

import quorate_dev


@pytest.fixture
def quorate():
    """An empty cluster of four replicas. After the test, its verdict must pass."""
    with quorate_dev.start() as cluster:
        yield cluster
