"""An agent gets its whole prompt, which attaches no file from outside the project (15.25 and 15.26)."""

import os
import sys
from pathlib import Path

import pytest

from recovery.agents.coding.agent import AgentHandler
from recovery.worker import Worker
from tests.plugins.agents import git, heard
from tests.plugins.commands import ROOT, on_sqlite

ACP_AGENT = [sys.executable, "-S", str(ROOT / "tests/plugins/acp_agent.py")]
OUTSIDE = (
    "@{home}/private", "@../private", "@~/private", '@"../a b"', '@" ../a b "', "@ ../private", "@../private.",
    "@../private:L1-L2", "@../private#L1", "@missing/../../private", "@up/private", "@../folder", "@../private\ufeffa",
    "@a\x1c/../../private", "@../cafe\u0301s", "@/proc/self/cwd/../private", "@/dev/fd/99", f"@{'./' * 3000}../private",
)  # fmt: skip
HARMLESS = (
    'import Button from "@/components/Button"', "'@/lib'", "the @/ alias", "@/missing", "@~/missing", "@../missing",
    "me@{home}/private", "@README", "@{home}/shop/README", "@../shop/README", "@property", "a @ / b", "@\0", "@~\0a",
    "@/components/proc/fd/a", f'"@{"a" * 5000}"', "@",
)  # fmt: skip


@pytest.fixture
def queue(open_queue, tmp_path, monkeypatch):
    for folder in ("shop", "folder"):
        (tmp_path / folder).mkdir()
    for file in ("private", "a b", "caf\xe9s", "shop/README"):
        (tmp_path / file).touch()
    (tmp_path / "shop/up").symlink_to(tmp_path)
    for agent in ("claude", "grok", "codex"):
        (tmp_path / agent).write_text('#!/bin/sh\ncat > ~/prompt; echo "$@" > ~/arguments\n')
        (tmp_path / agent).chmod(0o700)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path / "shop")
    return open_queue(clock=None, principal="me", lease_seconds=60)


def prompt_for(queue, agent, text, arguments=(), **options):
    """Send a prompt, and return what the agent gets."""
    queue.send("default", {"prompt": text})
    Worker(queue, AgentHandler(queue, agent, ACP_AGENT if agent == "acp" else arguments, **options)).run(once=True)
    if agent == "acp":
        return heard(Path(), "session/prompt")[0]["prompt"][0]["text"]
    return (Path.home() / "prompt").read_text()


@pytest.mark.parametrize("agent", ["claude", "grok", pytest.param("acp", marks=pytest.mark.release(part="agents"))])
def test_15_25_only_a_mention_of_an_existing_path_outside_the_project_is_escaped(queue, tmp_path, agent):
    outside = [mention.format(home=tmp_path) for mention in OUTSIDE]
    outside += [f"{before}@../private" for before in ("(", "\\", "。")]
    harmless = [mention.format(home=tmp_path) for mention in HARMLESS]
    prompt = prompt_for(queue, agent, "\n".join([*outside, *harmless]), instructions="Follow @~/private")
    *_, instructions, text = prompt.split("\n\n")
    assert instructions == "Follow @~/private"
    assert text.split("\n") == [*(mention.replace("@", "\\@\\") for mention in outside), *harmless]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_25_the_users_own_checkout_is_outside_a_worktree(queue, tmp_path):
    git(".", "init", "-q")
    git(".", "add", "README")
    git(".", "commit", "-qm", "First")
    prompt = prompt_for(queue, "claude", f"@README @{tmp_path}/shop/README", repository=".")
    assert prompt.endswith(f"\n@README \\@\\{tmp_path}/shop/README")


@on_sqlite
def test_15_25_a_prompt_for_codex_is_not_changed(queue):
    assert prompt_for(queue, "codex", "@../private").endswith("\n@../private")


@pytest.mark.parametrize("arguments", [[], ["--verbatim"]])
def test_15_26_grok_is_told_once_to_take_the_prompt_as_it_is(queue, tmp_path, arguments):
    prompt_for(queue, "grok", "Work.", arguments)
    assert (tmp_path / "arguments").read_text().split().count("--verbatim") == 1


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_26_so_is_an_acp_agent(queue):
    prompt_for(queue, "acp", "Work.")
    assert heard(Path(), "session/prompt")[0]["_meta"] == {"verbatim": True}
