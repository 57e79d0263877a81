"""Generate, validate and decode the secrets with which webhook deliveries are signed."""

from __future__ import annotations

import base64
import secrets
from typing import Final

from recovery.errors import InvalidEnvelope

PREFIX: Final = "whsec_"
CHARACTERS_MAX: Final = 1_024
KEY_BYTES_MIN: Final = 24


def new_secret() -> str:
    """Generate a random secret in the Standard Webhooks format. GitHub also accepts this format."""
    return PREFIX + base64.b64encode(secrets.token_bytes(32)).decode()


def checked_secret(secret: object, *, is_standard: bool) -> str:
    """Validate and return a webhook signing secret. Raises InvalidEnvelope."""
    if type(secret) is not str or not 1 <= len(secret) <= CHARACTERS_MAX or not secret.isprintable():
        sentence = f"secret must be one line of 1 to {CHARACTERS_MAX} characters."
        raise InvalidEnvelope(sentence, field="secret", limit=CHARACTERS_MAX)
    if is_standard and len(standard_key(secret)) < KEY_BYTES_MIN:
        raise InvalidEnvelope(
            f"secret must be {PREFIX} and at least {KEY_BYTES_MIN} bytes in base64. To generate one: echo "
            f'"{PREFIX}$(openssl rand -base64 32)"',
            field="secret",
            limit=KEY_BYTES_MIN,
        )
    return secret


def standard_key(secret: str) -> bytes:
    """Decode a Standard Webhooks secret into its signing key. Return empty bytes if it is not valid base64."""
    text = secret.removeprefix(PREFIX)
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        return b""
