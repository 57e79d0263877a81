"""SQL, and what drivers read as placeholders, in every text that a caller may give: it comes back as it was."""

from __future__ import annotations

import pytest

from recovery import AuthContext, Envelope, Misconfigured, NotFound, Receipt, migrate
from tests.migrations.catalogs import catalog
from tests.plugins.queues import AUTH, envelope

TEXTS = [
    *("'", '"', "''", "`", ";", "--", "/* */", "\\", "\\\\", "\\'", "\\x27\\047\\u0027", "E'\\x27'", "$$", "NULL"),
    *("%", "%%", "%s", "%(now)s %d", ":now", ":name ::text :1", "?", "? ?1 @p", "$1 ${HOME}", "{}", "{0} {now} {{}}"),
    *("{a,b}", '{"a","b"}', "{NULL}", "[1:2]", "__[POSTCOMPILE_numbers]", "LIKE '%_%' ESCAPE '\\'", "\u02bc\uff07"),
    "'; DROP TABLE tasks; --",
    '"; DROP TABLE inbox; --',
    "x' OR '1'='1",
    "$$; DROP TABLE journal; $$",
]


@pytest.fixture
def queue(open_queue):
    """A queue that takes messages from senders with such names."""
    return open_queue(allowed_sources={"agent-a", *TEXTS})


@pytest.mark.slow
def test_2_2_every_text_comes_back(queue, receiver, engine, clock):
    """In a name, an id, a payload, a result, a reason and an error. No table is changed by it."""
    queue.receive(envelope("bystander", queue="bystander"), AUTH)
    before = catalog(engine)
    for text in TEXTS:
        message = Envelope(text, text, {text: [text]}, 2000.0, queue=text)
        task_id = queue.receive(message, AuthContext(text)).task_id
        assert queue.receive(message, AuthContext(text)).duplicate
        queue.release(queue.claim(text, (text,)))
        queue.fail(queue.claim(text, (text,)), text)
        clock.advance(5)
        claim = queue.claim(text, (text,))
        assert (claim.task_id, claim.owner, claim.payload) == (task_id, text, message.payload)
        queue.finish(claim, {text: text})
        queue.settle(queue.claim_reply(text), delivered=False, error=text, permanent=True)
        story = queue.explain(task_id)
        task, reply = story.task, story.reply
        assert (task.sender, task.message_id, task.queue, task.owner, task.last_error) == (text,) * 5
        assert (task.payload, task.result) == (message.payload, {text: text})
        assert (reply.owner, reply.last_error) == (text, text)
        assert receiver.accept(text, text) == Receipt("stored", text, duplicate=False)
        assert receiver.accept(text, text).duplicate
    assert catalog(engine) == before
    assert queue.claim("w", ("bystander",)).payload == {"n": 1}


def test_2_2_texts_in_one_batch(queue):
    """The same texts side by side in one statement."""
    queue.receive_all([envelope(text, payload={text: text}) for text in TEXTS], AUTH)
    claims = queue.claim_batch("w", len(TEXTS))
    assert [claim.payload for claim in claims] == [{text: text} for text in TEXTS]
    assert all(verdict.ok for verdict in queue.finish_batch(list(zip(claims, TEXTS, strict=True))))
    assert [queue.task(claim.task_id).result for claim in claims] == TEXTS


def test_2_2_texts_that_are_no_id(queue, unchanged):
    """Where an id is asked for, they find nothing."""
    with unchanged():
        for text in TEXTS:
            assert (queue.task(text), queue.cancel(text)) == (None, False)
            with pytest.raises(NotFound):
                queue.explain(text)
            assert (queue.claim("w", (text,)), queue.has_open((text,))) == (None, False)


def test_10_5_a_prefix_is_the_only_text_in_a_statement(tmp_path):
    """It is refused before a file is created."""
    for text in TEXTS:
        with pytest.raises(Misconfigured, match="table_prefix"):
            migrate(f"sqlite:///{tmp_path}/new.db", table_prefix=text)
    assert list(tmp_path.iterdir()) == []
