"""Give libpq the certificates that an application's `SSLContext` trusts. It can read them only from a file."""

from __future__ import annotations

import hashlib
import ssl
import tempfile
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from recovery.errors import Misconfigured
from recovery.storage.disk import write_synced
from recovery.storage.folders import data_folder, make_data_folder
from recovery.storage.log import warn_once

SYSTEM_CERTIFICATES: Final = (
    "Your engine's SSLContext does not expose its CA certificates, so the queue's own connections use the system "
    "trust store. To use other CAs, give the context a cafile, or set PGSSLROOTCERT."
)


def certificates_file(context: ssl.SSLContext) -> Path | None:
    """Return a file with a context's certificates, or None if libpq cannot verify a server as the context does.

    The file is named after its content and is kept, so that other processes can use a URL that names it.
    """
    with suppress(NotImplementedError, OSError):  # The package truststore cannot list its certificates.
        text = "".join(map(ssl.DER_cert_to_PEM_cert, context.get_ca_certs(binary_form=True))).encode() or _in_system()
        if text and not context.verify_flags & ssl.VERIFY_CRL_CHECK_LEAF:
            with suppress(OSError, Misconfigured):  # The home folder may be read-only.
                make_data_folder()
                return _written(data_folder(), text)
            return _written(_temporary_folder(), text)
    return None


def _in_system() -> bytes:
    """Return the system's certificates if it has only a folder of them, which a context does not list."""
    paths = ssl.get_default_verify_paths()
    files = sorted(Path(paths.capath).glob("*.[0-9]")) if paths.capath and not paths.cafile else []
    if files:
        warn_once(SYSTEM_CERTIFICATES)
    return b"\n".join(file.read_bytes() for file in files if file.exists())


def _written(folder: Path, text: bytes) -> Path:
    file = folder / f"certificates-{hashlib.sha256(text).hexdigest()[:16]}.pem"
    if not file.exists():
        write_synced(file, text.decode(errors="replace"))
    return file


@cache
def _temporary_folder() -> Path:
    return Path(tempfile.mkdtemp(prefix="recovery-"))
