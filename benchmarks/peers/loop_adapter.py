"""No queue at all: threads or coroutines call a handler in a loop. Coroutines run on uvloop, as under pgqueuer."""

import inspect
import signal

import psycopg
import uvloop
from driver import counter, in_coroutines, in_threads, serving
from order_handlers import committing_handler
from workloads import CREATE_ORDERS, FILL_ORDERS, UNCONFIRMED_ORDERS, backlog_size, measure_backlog


def backlog(url, tasks, handler, slots, **options):
    with psycopg.connect(url) as connection:
        connection.execute(CREATE_ORDERS)
        connection.execute(FILL_ORDERS.format(count=backlog_size(tasks)))
    with serving(__name__, "serve_handler", tasks=tasks, handler=handler, slots=slots) as worker:
        yield from measure_backlog(url, worker, counter(url, UNCONFIRMED_ORDERS), tasks=tasks, **options)


def serve_handler(url, tasks, handler, slots):
    function = committing_handler(handler, url, slots, tasks)
    if inspect.iscoroutinefunction(function):
        uvloop.run(in_coroutines(function, backlog_size(tasks), slots))
    else:
        in_threads(function, backlog_size(tasks), slots)
    signal.pause()  # Like a worker, it runs until it is stopped.
