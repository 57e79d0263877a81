"""Properties of the reader of messages, whatever the bytes are and however they arrive."""

import io
import itertools
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from recovery import InvalidEnvelope
from recovery.cli.input.files import text_chunks
from recovery.cli.input.reader import MessageReader

seeded = settings(
    derandomize=True, database=None, deadline=None, max_examples=80, suppress_health_check=list(HealthCheck)
)
VALUES = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text()
PAYLOADS = st.lists(st.dictionaries(st.text(max_size=3), VALUES, max_size=3), min_size=1, max_size=3)
ENCODINGS = st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
SAMPLE = '[{"to": "é", "run_at": "2030-01-05T08:00Z",\r\n"payload": {"a": [1e3, "\\ud83d\\ude00"]}}]\n{"payload": {}}'


class Trickle(io.BytesIO):
    def __init__(self, data, size):
        super().__init__(data)
        self.size = size

    def read1(self, _):
        return super().read1(self.size)


def read(data, size):
    """Return the payloads as JSON, and the line that was refused."""
    reader, payloads = MessageReader({"sender": "me"}), []
    try:
        for batch in reader.batches(text_chunks(Trickle(data, size))):
            payloads += [entry.envelope.payload for entry in batch]
    except InvalidEnvelope as error:
        assert str(error).isprintable()
        return json.dumps(payloads), reader.line
    return json.dumps(payloads), None


@pytest.mark.slow
@seeded
@given(PAYLOADS, ENCODINGS, st.sampled_from(["\n", "\r\n", "\r"]), st.integers(1, 50), st.booleans())
def test_every_form_gives_the_same_messages(payloads, encoding, newline, size, escapes):
    messages = [{"payload": payload} for payload in payloads]
    for values, indent in itertools.product((messages, [messages]), (None, 2)):
        text = "\n".join(json.dumps(value, indent=indent, ensure_ascii=escapes) for value in values)
        assert read(text.replace("\n", newline).encode(encoding), size) == (json.dumps(payloads), None)


@pytest.mark.slow
@seeded
@given(ENCODINGS, st.integers(0, 250), st.integers(0, 250), st.binary(max_size=8), st.integers(1, 9))
def test_any_bytes_give_messages_or_a_refusal_however_they_arrive(encoding, at, length, damage, size):
    data = SAMPLE.encode(encoding)
    data = data[:at] + damage + data[at + length :]
    assert read(data, size) == read(data, 10_000)


@pytest.mark.slow
def test_an_endless_line_is_refused():
    chunks = itertools.chain(['{"payload": {"text": "'], itertools.repeat("a" * 2**20))
    with pytest.raises(InvalidEnvelope, match="at most 33554432 bytes"):
        list(MessageReader({}).batches(chunks))
