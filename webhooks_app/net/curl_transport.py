"""The blocking interface of the `curl` transport, for requests outside a worker's loop."""

import threading

import pycurl

from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from ..runtime.process import PerProcess
from .curl import Loop
from .local_faults import report_local_fault
from .request import NetOptions, Request


class CurlTransport:
    """A blocking transport. Each thread of each process has its own loop."""

    def __init__(self, options: NetOptions) -> None:
        self._options = options
        self._thread_state = PerProcess(threading.local)

    def post(self, request: Request) -> AttemptResult:
        """Send one request. Network errors are returned in the result.

        Raises OutOfResources if a local problem prevents the request from being sent.
        """
        loop, results = self._get_loop(), list[AttemptResult | OutOfResources]()
        loop.start(request, results.append)
        while not results:
            loop.run(1.0)
        if isinstance(results[0], OutOfResources):
            self.close()  # Closing the idle connections may free the missing resource.
            raise results[0]
        return results[0]

    def close(self) -> None:
        """Close the idle connections of this thread. The transport stays usable."""
        loop = self._thread_state.get().__dict__.pop("loop", None)
        if loop is not None:
            loop.close()

    def _get_loop(self) -> Loop:
        state = self._thread_state.get().__dict__
        if "loop" not in state:
            try:
                state["loop"] = Loop(self._options)
            except (OSError, RuntimeError, pycurl.error) as error:  # A loop needs descriptors and a thread.
                raise report_local_fault(error) from error
        loop: Loop = state["loop"]
        return loop
