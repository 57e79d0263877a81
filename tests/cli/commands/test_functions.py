"""Task functions in the commands and the metrics."""

import contextlib
import urllib.request

import pytest

from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.ports import free_port

SHOP = """
import os
from recovery import App
app = App()
@app.task
def export(): ...
@app.task
def crash():
    os.kill(os.getpid(), 9)
@app.task
def idle(): ...
"""


def send(command, function, *options):
    return command.run("send", "--as", "me", "--payload", f'{{"recovery:function": "{function}"}}', *options)


@pytest.mark.slow
@on_sqlite
def test_lists_and_metrics_show_the_function(command):
    """Also after its process has died. Counters begin at 0, and a name that a sender makes up gets none."""
    (command.folder / "shop.py").write_text(SHOP)
    assert "--attempts-max" in send(command, "export", "--max-attempts", "20").err
    assert send(command, "export", "--id", "e-1", "--max-attempts", "20", "--attempts-max", "20").code == 0
    send(command, "made_up")
    send(command, "crash", "--max-attempts", "1")
    port = free_port()
    process = command.start("work", "--app", "shop:app", "--metrics", port)

    def metrics():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
            return answer.read().decode()
        return ""

    of_function = 'recovery_function_attempts_total{{function="{}",outcome="{}",queue="default"}} {}.0'.format
    wait_for(lambda: of_function("crash", "failed", 1) in metrics())
    text = metrics()
    process.terminate()
    assert of_function("export", "done", 1) in text
    assert of_function("idle", "failed", 0) in text
    assert 'recovery_attempts_total{outcome="permanent",queue="default"} 0.0' in text
    assert "made_up" not in text
    assert "done     export() 'e-1'" in command.end(process).out
    listed = command.run("list").out
    assert "export() 'e-1'" in listed
    assert "made_up()" in listed
    assert "function 'export'" in " ".join(command.run("show", "e-1").out.split())
