"""A WSGI application for Gunicorn's --preload, which answers with the setting "rate"."""
import importlib
import os
from collections.abc import Callable

if os.environ.get("PATCH_EARLY"):
    importlib.import_module("gevent.monkey").patch_all()


def apply(data: bytes) -> None:
    global rate
    rate = data


def app(environ: dict[str, object], start_response: Callable[[str, list[object]], object]) -> list[bytes]:
    start_response("200 OK", [])
    return [b"rate " + rate]


rate = b""
importlib.import_module("muster").Client().config("rate", apply)
