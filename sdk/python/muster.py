"""A Muster client for Python 3.10 or later, without dependencies. Copy this file into your program.

docs/guides/python-node.md shows how to use it. A Client may be shared by threads.
"""

import asyncio
import base64
import contextlib
import dataclasses
import http.client
import inspect
import json
import logging
import os
import random
import selectors
import signal
import threading
import time
import urllib.parse
import uuid
from collections.abc import Callable, Iterator
from typing import Any

log = logging.getLogger("muster")

TIMEOUT = 10  # seconds for an ordinary request
WAIT = 50  # seconds for a waiting request; many proxies close a silent connection after 60
STALE_AFTER = 3  # seconds after which a first read settles for stale data
REPEAT = 0.25  # seconds within which two signals count as one; timeout(1) sends two


class Error(Exception):
    """A failed request. The status is 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.transient = status in (0, 408, 429, 502, 503, 504)


class Lost(Exception):
    """A lock or claim may now belong to another program."""


class Stopped(Exception):
    """The client was stopped while it waited."""


@dataclasses.dataclass(frozen=True)
class Setting:
    """The state of a key. The value is None if the key does not exist, which is never stale."""

    value: bytes | None
    stale: bool


class Hold:
    """A lock or claim. Pass its token to resources that must reject earlier holders."""

    def __init__(self, grant: dict[str, Any]) -> None:
        self.token: str = grant["token"]
        self.revision: int = grant["revision"]  # the token as a number
        self.lease: str = grant["lease"]
        self.ttl: int = grant["ttl"]
        self.deadline = 0.0  # by time.monotonic

    def held(self) -> bool:
        return time.monotonic() < self.deadline

    def check(self) -> None:
        """Raises Lost unless it is safe to act. Call it before each step of the work."""
        if not self.held():
            raise Lost(f"the lease {self.lease} has ended, or could not be renewed in time")


class Item(Hold):
    """A claimed item of a queue. It can be delivered more than once."""

    def __init__(self, grant: dict[str, Any]) -> None:
        super().__init__(grant)
        self.id: str = grant["id"]
        self.attempt: int = grant["attempt"]
        self.value: bytes = base64.b64decode(grant.get("value_base64", "")) or grant.get("value", "").encode()


class Client:
    """A client of a member or of this host's agent. The arguments default to environment variables:

    url       MUSTER          a member, or the agent's http-listen
    keys_url  MUSTER_KEYS     the agent's etcd-listen; by default url, with port 2379 in place of 8521
    login     MUSTERCTL_USER  NAME:PASSWORD; programs with local roles need none
    """

    def __init__(self, url: str = "", keys_url: str = "", login: str = "") -> None:
        self.url = url or os.environ.get("MUSTER") or "http://127.0.0.1:2379"
        self.keys_url = keys_url or os.environ.get("MUSTER_KEYS") or self.url.replace(":8521", ":2379")
        if not all(u.startswith(("http://", "https://")) for u in (self.url, self.keys_url)):
            raise ValueError("Muster's URLs must begin with http:// or https://")

        login = login or os.environ.get("MUSTERCTL_USER", "")
        if login and ":" not in login:
            login += ":" + os.environ.get("MUSTERCTL_PASSWORD", "")
        self._headers = {"Authorization": "Basic " + _encode(login)} if login else {}
        self._found: dict[str, Any] = {}  # the last lookup of each service
        self._handling: set[Item] = set()
        self.stopped = False

    def stop(self) -> None:
        """Lets running handlers finish. Then work and watch return, and other waiting calls raise Stopped."""
        self.stopped = True

    def stop_on_signal(self) -> None:
        """Calls stop on SIGINT or SIGTERM. A second signal ends the program."""
        times: list[float] = []

        def handle(number: int, _frame: object) -> None:
            times.append(time.monotonic())
            if times[-1] - times[0] > REPEAT:
                os._exit(128 + number)
            self.stop()

        signal.signal(signal.SIGINT, handle)
        signal.signal(signal.SIGTERM, handle)

    def request(self, method: str, path: str, body: Any = None, timeout: float = TIMEOUT) -> Any:
        """Sends one request to any route of /v1/openapi.json. A body other than bytes is sent as JSON."""
        with self._open(method, path, body, timeout) as response:
            return json.loads(response.read() or "null")

    def lookup(self, service: str, port: str = "") -> list[str]:
        """Returns HOST:PORT of each instance that gets traffic. During an outage, they may be outdated."""

        def ask() -> None:
            self._found[service] = self.request("GET", f"/v1/services/{_quote(service)}")

        if service not in self._found:
            self._retry(ask, 2 * TIMEOUT)
        else:
            _try_briefly(ask)  # a late answer serves the next lookup

        addresses = []
        for instance in self._found[service]["instances"]:
            for e in [e for e in instance.get("endpoints") or [] if port in ("", e.get("name"))][:1]:
                addresses.append(f"[{e['addr']}]:{e['port']}" if ":" in e["addr"] else f"{e['addr']}:{e['port']}")
        return addresses

    @contextlib.contextmanager
    def register(self, service: str, instance: str, addr: str, port: int, **fields: Any) -> Iterator[None]:
        """Keeps an instance registered until the block ends. It does not wait for an outage to end."""
        path = f"/v1/services/{_quote(service)}/instances/{_quote(instance)}"
        body = {"endpoints": [{"name": "http", "addr": addr, "port": port}], **fields}
        grant: dict[str, Any] = {}

        def refresh(first: bool = False) -> float:
            try:
                if grant:
                    self.request("POST", f"/v1/leases/{grant['lease']}/renew")
                else:
                    grant.update(self.request("PUT", path, body, STALE_AFTER if first else TIMEOUT))
                return float(grant["renew_every"])
            except Error as error:
                if first and not error.transient:
                    raise
                # After 409, another program has the ID. Registering again would take it away.
                if error.status == 404:
                    grant.clear()
                log.warning("registration of %s: %s", service, error)
                return _pause()

        try:
            with _repeating(refresh(first=True), refresh):
                yield
        finally:
            if grant:
                self._release(f"/v1/leases/{grant['lease']}")

    def watch(self, key: str, allow_stale: bool = True) -> Iterator[Setting]:
        """Yields the key's state, and then the latest one after each change, through any outage."""
        last: Setting | None = None
        began = time.monotonic()

        def read() -> tuple[Setting, int]:
            may_be_stale = allow_stale and last is None
            if may_be_stale and time.monotonic() - began >= STALE_AFTER:
                with contextlib.suppress(Error):
                    setting, revision = self._read(key, True, TIMEOUT)
                    if setting.value is not None:
                        return setting, revision
                may_be_stale = False
            return self._read(key, False, STALE_AFTER if may_be_stale else TIMEOUT)

        with contextlib.suppress(Stopped):
            while not self._must_stop():
                setting, revision = self._retry(read)
                if setting != last:
                    last = setting
                    yield setting
                if not setting.stale:
                    self._await_change(key, revision)

    @contextlib.contextmanager
    def lock(self, name: str, ttl: int = 30) -> Iterator[Hold]:
        """Waits for a lock, and holds it until the block ends. Raises Lost if it was lost meanwhile."""
        path = f"/v1/locks/{_quote(name)}"
        hold = self._acquire(path, ttl)
        try:
            with self._renewing(path, hold):
                yield hold
                hold.check()
        finally:
            hold.deadline = 0
            status = self._release(f"{path}?lease={hold.lease}")
        if status == 404:
            raise Lost(f"the lock {name} was taken away")

    def put(self, queue: str, value: bytes | str) -> str:
        """Adds one item to a queue, even if it must repeat the request, and returns its ID."""
        path = f"/v1/queues/{_quote(queue)}/items?dedup_id={uuid.uuid4()}"
        body = value.encode() if isinstance(value, str) else bytes(memoryview(value))
        return str(self._retry(lambda: self.request("POST", path, body), WAIT)["id"])

    def work(self, queue: str, handle: Callable[[Item], object], ttl: int = 30) -> None:
        """Calls handle for each item until stop is called. After an exception, the item is retried later."""
        with contextlib.suppress(RuntimeError):  # there is no event loop
            asyncio.get_running_loop()
            raise TypeError("work blocks: in an event loop, call it with asyncio.to_thread")

        path = f"/v1/queues/{_quote(queue)}"
        with contextlib.suppress(Stopped), contextlib.closing(asyncio.new_event_loop()) as loop:
            while not self.stopped:
                grant = self._retry(lambda: self._wait_for(f"{path}/claim?ttl={ttl}", WAIT, lambda: self.stopped))
                if not grant:
                    continue
                item = Item(grant)
                if self._confirm(f"{path}/items/{item.id}", item):
                    self._handling.add(item)
                    try:
                        self._process(f"{path}/items/{item.id}", item, lambda i: self._call(handle, i, loop))
                    finally:
                        self._handling.remove(item)

    def _process(self, path: str, item: Item, handle: Callable[[Item], object]) -> None:
        with self._renewing(path, item):
            try:
                handle(item)
                verdict = f"{path}/ack?lease={item.lease}"
            except (Exception, asyncio.CancelledError) as error:
                log.warning("item %s, attempt %d: %r", item.id, item.attempt, error)
                verdict = f"{path}/nack?lease={item.lease}&reason={_quote(repr(error)[:500])}"

            try:
                self._retry(lambda: self.request("POST", verdict), WAIT)
            except Error as error:
                log.warning("item %s may be delivered again: %s", item.id, error)

    def _call(self, handle: Callable[[Item], object], item: Item, loop: asyncio.AbstractEventLoop) -> None:
        result = handle(item)
        if inspect.iscoroutine(result):
            loop.run_until_complete(result)
        elif inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError("the handler must finish its work before it returns")

    def _must_stop(self) -> bool:
        """Waits continue while a handler runs, because it may need them to finish its item."""
        return self.stopped and not self._handling

    def _acquire(self, path: str, ttl: int) -> Hold:
        wait = 0  # the first answer names a key of another name that is in the way
        while True:
            try:
                hold = Hold(self._retry(lambda: self._wait_for(f"{path}?ttl={ttl}", wait, self._must_stop)))
                if self._confirm(path, hold):
                    return hold
            except Error as error:
                if error.status != 409 or "unrelated key" in str(error):
                    raise
                if "behind key" in str(error):
                    log.warning("%s", error)
            wait = WAIT

    def _wait_for(self, path: str, wait: int, stop: Callable[[], bool]) -> Any:
        with self._open("POST", f"{path}&wait={wait}", None, wait + TIMEOUT, stop if wait else None) as response:
            return json.loads(response.read() or "null")

    def _renew(self, path: str, hold: Hold) -> float:
        """Returns the new deadline. It counts from the request, because the response may be late."""
        sent = time.monotonic()
        return sent + float(self.request("POST", f"{path}/renew?lease={hold.lease}", None, hold.ttl / 3)["safe_for"])

    def _confirm(self, path: str, hold: Hold) -> bool:
        """Sets the first deadline. The grant cannot, because its request has waited for an unknown time."""
        try:
            hold.deadline = self._retry(lambda: self._renew(path, hold))
        except Error as error:
            if error.status != 404:
                raise
        return hold.held()

    def _renewing(self, path: str, hold: Hold) -> contextlib.AbstractContextManager[None]:
        def renew() -> float:
            try:
                deadline = self._renew(path, hold) if hold.held() else 0
                hold.deadline = deadline if hold.held() else 0  # a loss is final
            except Error as error:
                if error.transient:
                    return _pause()
                hold.deadline = 0
            return hold.ttl / 4

        return _repeating(hold.ttl / 4, renew)

    def _release(self, path: str) -> int:
        try:
            self.request("DELETE", path)
            return 204
        except Error as error:
            log.warning("DELETE %s: %s", path, error)  # the lease expires by itself
            return error.status

    def _read(self, key: str, stale: bool, timeout: float) -> tuple[Setting, int]:
        found = self.request("POST", "/v3/kv/range", {"key": _encode(key), "serializable": stale}, timeout)
        value = base64.b64decode(found["kvs"][0].get("value", "")) if "kvs" in found else None
        return Setting(value, stale), int(found["header"]["revision"])

    def _await_change(self, key: str, revision: int) -> None:
        """Returns when the key may have changed. Reading it again also covers compactions and restores."""
        body = {"create_request": {"key": _encode(key), "start_revision": revision + 1}}

        def listen() -> None:
            with contextlib.suppress(Error), self._open("POST", "/v3/watch", body, WAIT) as response:
                for line in response:
                    result = json.loads(line).get("result", {})
                    if "events" in result:
                        return
                    if result.get("canceled"):
                        break
            time.sleep(_pause())

        listener = threading.Thread(target=listen, daemon=True)
        listener.start()
        while listener.is_alive() and not self._must_stop():
            listener.join(0.1)

    def _retry(self, call: Callable[[], Any], limit: float | None = None) -> Any:
        """Repeats a call through an outage: for limit seconds if that is set, and otherwise until stop."""
        began, warned = time.monotonic(), False
        while True:
            try:
                return call()
            except Error as error:
                if not error.transient or (limit and time.monotonic() - began > limit):
                    raise
                if self._must_stop() and not limit:
                    raise Stopped from error
                if not warned:
                    log.warning("%s; trying again", error)
                warned = True
            time.sleep(_pause())

    @contextlib.contextmanager
    def _open(
        self, method: str, path: str, body: Any, timeout: float, stop: Callable[[], bool] | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        url = urllib.parse.urlsplit(self.keys_url if path.startswith("/v3/") else self.url)
        connect = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()

        try:
            with contextlib.closing(connect(url.netloc, timeout=timeout)) as connection:
                connection.request(method, path, body, self._headers)
                if stop:
                    self._await_response(connection, timeout, stop)
                response = connection.getresponse()
                if response.status >= 300:
                    raise Error(response.status, response.read().decode(errors="replace").strip())
                yield response
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            raise Error(0, f"{url.netloc}: {error}") from error

    def _await_response(self, connection: http.client.HTTPConnection, timeout: float, stop: Callable[[], bool]) -> None:
        deadline = time.monotonic() + timeout
        with selectors.DefaultSelector() as selector:
            selector.register(connection.sock, selectors.EVENT_READ)
            while not selector.select(0.1):
                if stop():
                    raise Stopped
                if time.monotonic() > deadline:
                    raise TimeoutError("timed out")


@contextlib.contextmanager
def _repeating(delay: float, step: Callable[[], float]) -> Iterator[None]:
    """Calls step in a thread until the block ends. Each call returns the delay before the next."""
    done = threading.Event()

    def repeat(delay: float) -> None:
        while not done.wait(delay):
            delay = step()

    thread = threading.Thread(target=repeat, args=(delay,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _try_briefly(call: Callable[[], None]) -> None:
    """Waits up to STALE_AFTER for a call, which then continues in a thread. Ignores an outage."""
    errors: list[Error] = []

    def run() -> None:
        try:
            call()
        except Error as error:
            errors.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(STALE_AFTER)
    if errors and not errors[0].transient:
        raise errors[0]


def _pause() -> float:
    return random.uniform(0.5, 1.5)


def _quote(name: str) -> str:
    return urllib.parse.quote(name, safe="")


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
