"""An executor for the library's calls, which must also work while the program exits.

`ThreadPoolExecutor` refuses work once the main thread has returned: in the threads that still run, and in `atexit`
handlers.
"""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import override


class CallThreads(Executor):
    """Starts a thread for each call. With `count_max` running, `submit` waits for the oldest. Not for sharing."""

    def __init__(self, count_max: int, name: str) -> None:
        self._count_max, self._name = count_max, name
        self._threads: deque[threading.Thread] = deque()

    @override
    def submit[**P, T](self, call: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(call(*arguments, **named))
            except BaseException as error:
                future.set_exception(error)

        if len(self._threads) == self._count_max:
            self._threads.popleft().join()
        thread = threading.Thread(target=run, name=self._name)
        thread.start()
        self._threads.append(thread)
        return future

    @override
    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        while wait and self._threads:
            self._threads.popleft().join()
