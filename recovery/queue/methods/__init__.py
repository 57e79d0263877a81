"""The methods of the queue that are one transaction each.

What they do is in `repositories/`, how a transaction begins and commits in `transactions`.
"""

from recovery.compat.methods import FormerMethods
from recovery.queue.methods.operating import Operating
from recovery.queue.methods.reading import Reading
from recovery.queue.methods.replying import Replying
from recovery.queue.methods.scheduling import Scheduling
from recovery.queue.methods.sending import Sending
from recovery.queue.methods.waiting import Waiting
from recovery.queue.methods.webhooks import Webhooks
from recovery.queue.methods.working import Working


class Methods(Sending, Working, Waiting, Replying, Operating, Scheduling, Reading, Webhooks, FormerMethods):
    """The methods that are one transaction, or one savepoint in a transaction of the caller."""
