"""Arguments that are stored encrypted: `Annotated[SecretStr, Encrypted(keys)]` (clause 4.48)."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from recovery import handlers
from recovery.errors import Misconfigured
from recovery.model.encoding.annotations import PLAIN_TEXT, EncryptionMark, refuses_plain_text

try:
    from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV
    from pydantic import GetCoreSchemaHandler, SecretBytes, SecretStr
    from pydantic_core import CoreSchema, PydanticCustomError, PydanticSerializationUnexpectedValue, core_schema
except ImportError as error:
    raise ImportError(
        "Encrypted arguments need recovery's `encryption` extra: pip install cryptography pydantic", name=error.name
    ) from error

FIELD: Final = "recovery:secret"
"""The only member of the stored object. Lists and the page mask it, because of its name."""
VERSION: Final = b"\x01"
"""The first byte of the data that is encrypted. The text follows in UTF-8."""
KEY_SIZES: Final = (32, 48, 64)
KEY_REMEDY: Final = "To make a key, run: openssl rand -base64 32"


class Encrypted(EncryptionMark):
    """Marks a `SecretStr` that is stored encrypted: `Annotated[SecretStr, Encrypted([os.environ["TASK_KEY"]])]`.

    Each key is 32, 48 or 64 random bytes in base64. The first encrypts, and any of them decrypts. The cipher is
    AES-SIV, so equal texts give equal bytes: the stored data shows which secrets are equal, and how long they are.

    Raises Misconfigured if a key is invalid.
    """

    def __init__(self, keys: Sequence[str | SecretStr]) -> None:
        if not isinstance(keys, list | tuple) or not keys:
            raise Misconfigured(f"Encrypted takes a list of one or more keys: Encrypted([key]). {KEY_REMEDY}")
        self._keys = [_decoded_key(key, number) for number, key in enumerate(keys, 1)]
        try:
            AESSIV(self._keys[0].get_secret_value())
        except UnsupportedAlgorithm:
            raise Misconfigured(
                "The OpenSSL of the cryptography package lacks AES-SIV. It needs OpenSSL 3 outside FIPS mode, which "
                "the package's wheels include: pip install --force-reinstall --only-binary cryptography cryptography"
            ) from None

    def __repr__(self) -> str:
        return "Encrypted(keys)"

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        if source is not SecretStr:
            raise Misconfigured(
                "Encrypted applies only to SecretStr. Define Secret = Annotated[SecretStr, Encrypted(keys)], and use "
                "it as Secret, Secret | None or list[Secret]."
            )
        serializer = core_schema.plain_serializer_function_ser_schema(self._encrypt, when_used="json")
        return core_schema.no_info_before_validator_function(
            self._read, handler(source), serialization=serializer, metadata={"recovery": self}
        )

    def _encrypt(self, value: Any) -> dict[str, str]:
        if not isinstance(value, SecretStr):  # In a union, pydantic then tries the next type.
            raise PydanticSerializationUnexpectedValue("Expected a SecretStr")
        data = AESSIV(self._keys[0].get_secret_value()).encrypt(VERSION + value.get_secret_value().encode(), None)
        return {FIELD: base64.b64encode(data).decode()}

    def _read(self, value: Any) -> Any:
        """Decrypt a stored secret. Leave anything else, such as plain text, to the validator of `SecretStr`."""
        if isinstance(value, str) and refuses_plain_text.get():
            raise PydanticCustomError(PLAIN_TEXT, "it would be stored as plain text")
        if isinstance(value, dict) and FIELD in value:
            value = self._decrypt(value[FIELD])
        if isinstance(value, str | SecretStr) and handlers.current.get() is not None:
            handlers.mask(value)
        return value

    def _decrypt(self, stored: Any) -> str:
        for key in self._keys:
            with suppress(InvalidTag, TypeError, ValueError):
                data = AESSIV(key.get_secret_value()).decrypt(base64.b64decode(stored), None)
                break
        else:
            raise PydanticCustomError(
                "no_key", "none of the keys of Encrypted decrypts it. Add the key of its sender, and retry the task"
            )
        if not data.startswith(VERSION):
            raise PydanticCustomError("newer_secret", "a newer release has encrypted it. Upgrade, and retry the task")
        return data.removeprefix(VERSION).decode()


def _decoded_key(key: object, number: int) -> SecretBytes:
    text = key.get_secret_value() if isinstance(key, SecretStr) else key
    with suppress(ValueError):
        if isinstance(text, str):
            data = base64.b64decode(text.strip().replace("-", "+").replace("_", "/"), validate=True)
            if len(data) in KEY_SIZES:
                return SecretBytes(data)
    raise Misconfigured(f"Key {number} of Encrypted must be a string with 32, 48 or 64 bytes in base64. {KEY_REMEDY}")
