"""`recovery schedule`."""

from recovery import ManualClock, Queue
from tests.plugins.commands import on_sqlite

pytestmark = on_sqlite
ADD = ("schedule", "add", "nightly", "--cron", "0 2 * * *", "--zone", "Asia/Tokyo", "--as", "me", "--to", "code")


def test_from_add_to_remove(command):
    (added,) = command.run(*ADD, "Update.", "--expires-in", "3d", "--json").json_lines()
    assert (added["payload"], added["options"]) == ({"prompt": "Update."}, {"expires_in": 259_200})
    clock = ManualClock(added["next_at"] + 2 * 86_400)
    with Queue.open(command.url, clock=clock) as queue:
        queue.fire_schedules()
        clock.advance(86_400)
        queue.fire_schedules()
    listed = command.run("schedule", "list").out
    for text in ("At 02:00 every day", "02:00 JST (2 times): missed", "the last task was open", "pending: nightly@"):
        assert text in listed
    refused = command.run(*ADD, "Other.")
    assert refused.code == 1
    assert "--replace" in refused.err
    assert command.run(*ADD, "--payload", '{"n": 1}', "--replace", "--json").json_lines()[0]["payload"] == {"n": 1}
    assert "recovery schedule unpause nightly" in command.run("schedule", "pause", "nightly", "--why", "\x1b[2J").out
    assert "paused: \\x1b[2J" in command.run("schedule", "list").out
    assert [command.run("schedule", verb, "nightly").code for verb in ("unpause", "remove", "remove")] == [0, 0, 1]


def test_mistakes(command):
    for option, value in (("cron", "0 25 * * *"), ("payload", "{"), ("zone", "Mars"), ("expires-in", "1h30")):
        ran = command.run(*ADD, f"--{option}", value)
        assert ran.code == 2
        assert option in ran.err
    assert command.run("schedule", "list").out == "There are no schedules.\n"
