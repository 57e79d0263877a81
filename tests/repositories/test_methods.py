"""A queue has the repositories' own methods, and nothing else of them."""

import inspect

from recovery import InboxRepository, OutboxRepository, Queue, TaskRepository


def test_an_editor_finds_the_body_of_each_method_of_a_queue():
    """A method that is assigned, or wrapped, leads "go to definition" to that plumbing."""
    for name, method in inspect.getmembers(Queue, inspect.isfunction):
        assert method.__code__.co_name == name or name.startswith("_")
    for repository in (InboxRepository, TaskRepository, OutboxRepository):
        for name, method in inspect.getmembers(repository, inspect.isfunction):
            assert getattr(Queue, name, None) is method or name.startswith("_")


def test_a_subclass_of_queue_may_use_ordinary_private_names(open_queue):
    class OwnQueue(Queue):
        _store = _claim = _cancel = _cancel_task = _list = _count = None

    with OwnQueue(open_queue().engine, principal="shop") as queue:
        task_id = queue.send("default", {}).task_id
        assert queue.claim("worker").task_id == task_id
        assert queue.cancel(task_id)
        assert len(queue.tasks()) == queue.count_tasks() == 1
