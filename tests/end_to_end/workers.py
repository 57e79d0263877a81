"""Starts a worker whose output nobody reads."""

import os
import threading


def start_quietly(command, arguments):
    """Start a worker, and discard what it prints, which would otherwise fill its pipes."""
    worker = command.start(*arguments, SHOP_URL=command.url)
    for pipe in (worker.stdout, worker.stderr):
        threading.Thread(target=discard, args=[os.dup(pipe.fileno())], daemon=True).start()
    return worker


def discard(descriptor):
    with os.fdopen(descriptor, "rb") as pipe:
        while pipe.read1():
            pass
