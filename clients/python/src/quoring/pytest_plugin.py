"""Fixtures, which pytest finds by itself once this package is installed. No other module imports pytest."""

from collections.abc import Iterator

import pytest

from . import Client, testing


@pytest.fixture
def quoring_url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of an empty node that lasts for one test. A client without arguments uses it, too."""
    with testing.node() as url:
        monkeypatch.setenv("QUORING_SERVER", url)
        for name in "QUORING_TOKEN", "QUORING_CA", "QUORING_ZONE":
            monkeypatch.delenv(name, raising=False)
        yield url


@pytest.fixture
def quoring_db(quoring_url: str) -> Iterator[Client]:
    """A blocking client of the node at `quoring_url`."""
    with Client(quoring_url) as db:
        yield db
