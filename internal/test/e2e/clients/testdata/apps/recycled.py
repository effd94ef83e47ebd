"""A WSGI application for Gunicorn, which reads the setting "rate". With a rate of 0, its health check fails."""
from collections.abc import Callable

import muster

rate = 0


def apply(data: bytes) -> None:
    global rate
    rate = int(data)


def app(environ: dict[str, object], start_response: Callable[[str, list[object]], object]) -> list[bytes]:
    start_response("500 No rate" if rate == 0 and environ["PATH_INFO"] == "/health" else "200 OK", [])
    return [f"rate {rate}".encode()]


muster.Client().config("rate", apply)
