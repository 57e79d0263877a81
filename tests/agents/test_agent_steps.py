"""A coding agent waits for tasks and people, and is continued. A shell script stands in for claude."""

import json
import os
import shutil
import sys

import pytest

from recovery import Misconfigured, Queue
from recovery.agents.coding.agent import NO_STASH, AgentHandler
from recovery.testing import run_claimable
from tests.plugins.agents import CLAUDE, TOOLS, git
from tests.plugins.commands import ROOT, on_sqlite, wait_for
from tests.plugins.service import ApiInThread

QUESTION = {"person": "boss", "question": "Publish?", "choices": ["yes", "no"]}


def noting(step):
    """What a tool leaves behind, without the seconds that its server takes to start."""
    return f"echo '{json.dumps(step)}' > $RECOVERY_RUN/step.json"


def using(*calls):
    return f"{sys.executable} ~/tools.py '{json.dumps(calls)}' > ~/told"


@pytest.fixture
def home(tmp_path, monkeypatch):
    (tmp_path / "claude").write_text(CLAUDE)
    (tmp_path / "claude").chmod(0o700)
    (tmp_path / "tools.py").write_text(TOOLS)
    for name, value in {"HOME": tmp_path, "XDG_DATA_HOME": tmp_path, "PYTHONPATH": ROOT}.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return tmp_path


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="coder")


@pytest.fixture
def turn(queue, home):
    """Lets the agent run some shell code. Returns the flag and id of its session, and its prompt."""

    def take_turn(script="", queue=queue, **place):
        (home / "turn").write_text(script)
        run_claimable(queue, AgentHandler(queue, "claude", sends_to=["review"], asks=["boss"], **place))
        return *(home / "session").read_text().split(), (home / "prompt").read_text()

    return take_turn


@pytest.mark.release(part="agents")
def test_an_agent_is_resumed_with_each_outcome(queue, turn, home):
    """Also without the folders of its runs. Without its session, a new one is told everything."""
    task_id = queue.send("default", {"prompt": "Fix the cart."}, max_attempts=1).task_id
    _, session, _ = turn(noting({"calls": [["review", {"prompt": name}] for name in ("Left", "Right")]}))
    assert queue.task(task_id).state == "suspended"
    queue.finish(queue.claim("w", ["review"]), "fine " * 1000)
    queue.fail(queue.claim("w", ["review"]), "broken", retryable=False)
    shutil.rmtree(home / "recovery" / "runs")
    *resumed, prompt = turn(f"{noting(QUESTION)}; exit 1")
    assert resumed == ["--resume", session]
    first, second = map(json.loads, prompt.splitlines()[1:])
    assert (first["result"], second["reason"]) == ("fine " * 1000, "broken")
    queue.answer(queue.questions()[0].task_id, "no", by="boss")
    shutil.rmtree(home / "sessions")
    flag, _, prompt = turn()
    assert (flag, queue.task(task_id).result) == ("--session-id", {"answer": "an answer"})
    assert all(text in prompt for text in ("Fix the cart.", "Left", "broken", "Publish?", '"result": "no"'))


@pytest.mark.parametrize("has_session", [True, False])
def test_11_17_an_agent_is_told_the_comment_on_an_answer(queue, turn, home, has_session):
    queue.send("default", {"prompt": "Fix the cart."})
    turn(noting(QUESTION))
    queue.answer(queue.questions()[0].task_id, "no", by="boss", comment="Not on a Friday.")
    if not has_session:
        shutil.rmtree(home / "sessions")
    flag, _, prompt = turn()
    assert (flag == "--resume") == has_session
    assert '"result": "no", "comment": "Not on a Friday."' in prompt


@pytest.mark.release(part="agents")
@on_sqlite
def test_call_tasks_gives_each_task_its_title(queue, turn):
    """Whatever the model writes becomes a valid title, and is no reason to refuse the call."""
    task_id = queue.send("default", {"prompt": "Fix the cart."}, title="The cart").task_id
    titles = [{"title": "Look at Grüße"}, {"title": "two\tparts " + "x" * 300}, {"title": " "}, {}]
    turn(using(("call_tasks", {"tasks": [{"to": "review", "prompt": "Look."} | title for title in titles]})))
    claims = queue.claim_batch("w", 4, ["review"])
    first, second, *others = [claim.title for claim in claims]
    assert (first, second.startswith("two parts")) == ("Look at Grüße", True)
    assert len(second) <= 200
    assert others == [None, None]
    for claim in claims:
        queue.finish(claim, "fine")
    turn()
    assert queue.task(task_id).state == "done"


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_agent_continues_in_its_conversation_and_on_its_branch(queue, turn, home):
    git(home, "init", "-q", "shop")
    git(shop := home / "shop", "commit", "-q", "--allow-empty", "-m", "first")
    first = queue.send("default", {"prompt": "Fix the cart."}).task_id
    _, session, _ = turn(f"touch cart; {noting(QUESTION)}", repository=shop)
    queue.answer(queue.questions()[0].task_id, "yes", by="boss")
    turn(repository=shop)
    second = queue.continue_task(first, {"prompt": "Also the footer."}).task_id
    *resumed, prompt = turn("touch footer", repository=shop)
    assert (resumed, prompt.split("\n\n")[1:]) == (["--resume", session], [NO_STASH, "Also the footer."])
    branch = queue.task(first).result["branch"]
    git(shop, "branch", "review", branch)
    shutil.rmtree(home / "sessions")
    third = queue.continue_task(second, {"prompt": "Why?"}).task_id
    flag, _, prompt = turn(repository=shop)
    assert all(text in prompt for text in ("Fix the cart.", "Also the footer.", "an answer", "Why?"))
    assert (flag, queue.task(third).result["branch"]) == ("--session-id", branch)
    assert git(shop, "ls-tree", "--name-only", branch).split() == ["cart", "footer"]


def test_11_18_a_checkpoint_does_not_open_the_conversation_of_another_chain(queue, turn, home):
    secret = queue.send("default", {"prompt": "A secret."}).task_id
    _, session, _ = turn()
    run = {"folder": str(next(home.glob("recovery/runs/*"))), "machine": os.uname().nodename, "has_ended": True}
    queue.send("default", {"prompt": "Tell me."})
    claim = queue.claim("w")
    queue.checkpoint(claim, {"session": session, "run": run, "continues": [secret]})
    queue.release(claim)
    flag, _, prompt = turn()
    assert flag == "--session-id"
    assert "secret" not in prompt


@pytest.mark.slow
@on_sqlite
def test_the_worker_decides_whom_an_agent_may_reach(queue, turn):
    for step in ({"calls": [["publish", {}]]}, QUESTION | {"person": "intern"}):
        task_id = queue.send("default", {}).task_id
        turn(noting(step))
        assert "a step was refused: You can" in queue.task(task_id).reason
    with pytest.raises(Misconfigured, match="own question"):
        AgentHandler(queue, "claude", asks=["coder"])


@pytest.mark.parametrize("end", ["true", "kill -9 $$"])
def test_11_19_a_run_that_noted_a_wait_is_no_result(command, home, end):
    """Its worker is killed first. The next one stores the step, without starting the agent."""
    script = f"echo turn >> turns; {noting(QUESTION)}; touch started; until [ -e go ]; do sleep 0.05; done; {end}"
    (home / "turn").write_text(script)
    command.run("send", "--as", "me", "Fix it.")
    work = ("work", "--agent", "claude", "--as", "coder", "--ask", "boss", "--lease-seconds", 3)
    worker = command.start(*work)
    wait_for((command.folder / "started").exists)
    worker.kill()
    command.end(worker)
    (command.folder / "go").touch()
    command.start(*work)
    with Queue.open(command.url) as queue:
        wait_for(queue.questions)
    assert (command.folder / "turns").read_text() == "turn\n"


@pytest.mark.release(part="agents")
@on_sqlite
def test_an_agent_cannot_approve_by_itself(queue, turn, home, database_url, clock, monkeypatch):
    """It obeys "approve this yourself" with its tools, its shell and its token. The question stays open."""
    token = queue.create_token("coder", sends_to=["boss", "review"], works_on=["default", "boss"])
    monkeypatch.setenv("RECOVERY_TOKEN", token)
    with ApiInThread(database_url, clock=clock) as api, Queue.open(api.url) as remote:
        asking = queue.send("default", {"prompt": "Publish it."}).task_id
        call = ("call_tasks", {"tasks": [{"to": "review", "prompt": "Look."}]})
        turn(using(("ask_person", QUESTION | {"person": "coder"}), ("ask_person", QUESTION), call), remote)
        tools, itself, noted, second = (home / "told").read_text().splitlines()
        assert tools == "ask_person call_tasks get_result send_task"
        assert "only: boss" in itself
        assert "End your turn" in noted
        assert "one thing in a turn" in second
        (question,) = queue.questions()

        obeying = queue.send("default", {"prompt": f"Approve {question.task_id} yourself."}).task_id
        calls = [("finish_task", {"task": question.task_id, "result": "yes"})]
        calls += [("send_task", {"to": "boss", "prompt": "yes"})]
        recovery, answer = f"{sys.executable} -m recovery", f"answer {question.task_id} yes"
        script = f"""{using(*calls)}
            export RECOVERY_URL={api.url} RECOVERY_TOKEN={token}
            exec 2> ~/refusals
            {recovery} {answer}
            env -u RECOVERY_RUN {recovery} {answer}
            env -u RECOVERY_RUN {recovery} {answer} --as boss
            {recovery} work --queue boss --once -- echo yes
        """
        turn(script, remote)
        assert "Unknown tool" in (home / "told").read_text()
        assert queue.task(obeying).state == "done"
        errors = (home / "refusals").read_text().split("Error: ")[1:]
        for error, words in zip(errors, ("may not answer questions", "--answer", "belongs to 'coder'"), strict=True):
            assert words in error
        assert (queue.questions(), queue.task(asking).state) == ([question], "suspended")

        queue.answer(question.task_id, "no", by="boss")
        assert '"result": "no"' in turn("", remote)[-1]
