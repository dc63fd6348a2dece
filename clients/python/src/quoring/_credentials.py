"""The token and the certificates with which a client proves itself."""

from __future__ import annotations

import codecs
import logging
import math
import os
import re
import ssl
from collections.abc import Callable
from threading import Thread
from typing import TypeAlias

from . import _checks
from ._process import start_thread
from ._runtime import clock

File: TypeAlias = str | os.PathLike[str]

MAX_TOKEN_FILE_BYTES = 4096
ROTATION_SECONDS = 3.0
"""How long a client waits for a new secret once its old one is refused.

A file may follow a rotation late. But the token may also be revoked, which has ended its locks.
"""
MAX_HANGING_CALLS = 16
ASKING_WAIT_SECONDS = 0.05
"""A refused request waits this long for the token's function. One that hangs must not hide the loss of a lock."""


def _header(secret: str) -> str:
    if not re.fullmatch(r"[!-~]+", secret := _checks.string(secret, "a token").strip()):
        raise ValueError("a token is one word of printable ASCII, as quoring auth has printed it")
    return f"Bearer {secret}"


def _decode(content: bytes) -> str:
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_wide else "utf-8-sig", errors="replace")


def _read(path: File) -> str:
    with open(os.fspath(path), "rb") as file:
        content = file.read(MAX_TOKEN_FILE_BYTES + 1)
    if len(content) > MAX_TOKEN_FILE_BYTES:
        raise ValueError(f"{path} is too large for a token")
    return _decode(content)


class Token:
    """The value of `Authorization`, and its replacement after a rotation."""

    def __init__(self, token: str | Callable[[], str] | None, file: File | None) -> None:
        if token is not None and file is not None:
            raise ValueError("give either token or token_file")
        self._source: Callable[[], str] | None = None
        self._refused_at: float | None = None
        self._last_refused_at = -math.inf
        self._asking: list[tuple[Thread, float]] = []
        self.header: str | None = None
        if file is not None:
            self._source = lambda: _read(file)
        elif callable(token):
            self._source = token
        elif token is not None:
            self.header = _header(token)
        elif secret := os.environ.get("QUORING_TOKEN"):
            self.header = _header(secret)
        if self._source:
            self.header = _header(self._source())

    def may_be_renewed(self, refused: str | None, has_worked: bool) -> bool:
        """Asks for a new secret after a 401, and returns whether another attempt may succeed."""
        if self._source is None:
            return False
        now = clock()
        is_first, self._last_refused_at = now > self._last_refused_at + ROTATION_SECONDS, now
        if self.header == refused:
            self._refused_at = self._refused_at or now
            self._begin_asking(self._source)
            # A slow function gets its time again after a pause, as its secret may be new by now.
            if is_first and self._is_asking():
                self._refused_at = now
        is_asking, refused_at = self._is_asking(), self._refused_at or now
        return self.header != refused or ((has_worked or is_asking) and clock() < refused_at + ROTATION_SECONDS)

    def note_accepted(self, sent: float) -> None:
        """Records that a node has accepted a request that was sent at this time."""
        if sent > (self._refused_at or math.inf):
            self._refused_at = None

    def _is_asking(self) -> bool:
        return any(thread.is_alive() and clock() < began + ROTATION_SECONDS for thread, began in self._asking)

    def _begin_asking(self, source: Callable[[], str]) -> None:
        # Callers that come at the same moment may each ask, which does no harm.
        running = [(thread, began) for thread, began in self._asking if thread.is_alive()]
        if len(running) < MAX_HANGING_CALLS and not self._is_asking():
            if not (thread := start_thread("token", lambda: self._ask(source))):
                return self._ask(source)
            self._asking = [*running, (thread, clock())]
            thread.join(ASKING_WAIT_SECONDS)

    def _ask(self, source: Callable[[], str]) -> None:
        try:
            header = _header(source())
        except Exception as error:
            # A file may be in the middle of being replaced, and a function may need a service that is down.
            logging.getLogger("quoring").warning("cannot get the token's new secret: %r", error)
            return
        if header != self.header:
            self.header, self._refused_at = header, None


def tls_context(urls: list[str], ca: File | None, cert: File | None, key: File | None) -> ssl.SSLContext | None:
    """Returns what connections to these nodes need, if one of them uses TLS."""
    plain = next((url for url in urls if url.startswith("http:")), None)
    if plain and (ca or cert or key):
        raise ValueError(f"{plain} would be reached without TLS; write its URL with https://")
    if not any(url.startswith("https:") for url in urls):
        return None
    if any("-----BEGIN " in str(file) for file in (ca, cert, key)):
        # The error for a missing file would show its name, and with that a secret.
        raise ValueError("give the path of a PEM file, and not its text")
    if key and not cert:
        raise ValueError("key needs cert")
    ca = ca or os.environ.get("QUORING_CA") or None
    try:
        context = ssl.create_default_context(cadata=_certificates(ca) if ca else None)
    except (OSError, ValueError) as error:
        raise ValueError(f"cannot use the authorities in {ca}: {error}") from None
    try:
        if cert:
            context.load_cert_chain(cert, key)
    except OSError as error:
        why = f"{error}; both must be in PEM format, as ASCII or UTF-8"
        raise ValueError(f"cannot use the certificate {cert} with the key {key or cert}: {why}") from None
    return context


def _certificates(path: File) -> str:
    """Returns the certificates of a PEM file, however an editor has saved it."""
    with open(os.fspath(path), "rb") as file:
        content = file.read()
    found = re.findall(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", _decode(content), re.DOTALL)
    if not found:
        raise ValueError("the file has no certificate in PEM format")
    return "".join(f"{line.strip()}\n" for pem in found for line in pem.splitlines() if line.strip())
