"""Prints the settings that a Django project would serve with, as one line of JSON.

The first argument is the module with the application, or empty for manage.py. Both choose the
settings and then call django.setup, which would load the applications. This script ends there,
unless a second argument asks for the routes. It then prints a second line that has more facts.
"""

from __future__ import annotations

import importlib
import importlib.util
import json
import os
import runpy
import signal
import sys

STATIC_SERVERS = ("whitenoise", "servestatic", "dj_static")
ROUTES_TIMEOUT_SECONDS = 10
CHECKS_ROUTES = len(sys.argv) > 2
SETUP = importlib.import_module("django").setup


def sends_uploads(media_url: str) -> bool:
    """Loads the applications, and returns whether a route leads to an uploaded file."""
    signal.signal(signal.SIGALRM, lambda *_: os._exit(0))
    signal.alarm(ROUTES_TIMEOUT_SECONDS)
    SETUP()
    return bool(importlib.import_module("django.urls").is_valid_path(media_url + "a/b.png"))


def report(*_arguments: object, **_options: object) -> None:
    settings = importlib.import_module("django.conf").settings
    storage = getattr(settings, "STORAGES", {}).get("default", {}).get("BACKEND")
    storage = storage or getattr(settings, "DEFAULT_FILE_STORAGE", "")
    media = settings.MEDIA_ROOT if str(storage).endswith("FileSystemStorage") else None
    sqlite = [it for it in settings.DATABASES.values() if "sqlite" in str(it.get("ENGINE"))]
    databases = [str(it.get("NAME") or "") for it in sqlite]
    has_static = "django.contrib.staticfiles" in settings.INSTALLED_APPS
    static = str(settings.STATIC_ROOT or "")
    facts = {
        "debug": bool(settings.DEBUG),
        "hosts": [str(host) for host in settings.ALLOWED_HOSTS],
        "uploads": os.path.abspath(media) if media else None,
        "databases": [os.path.abspath(it) for it in databases if it and "memory" not in it],
        "has_static": has_static and "//" not in str(settings.STATIC_URL),
        "sends_static": any(importlib.util.find_spec(name) for name in STATIC_SERVERS),
        "finds_static": bool(getattr(settings, "WHITENOISE_USE_FINDERS", False))
        or (os.path.isdir(static) and bool(os.listdir(static))),
    }
    print("\nbaton-django " + json.dumps(facts), flush=True)
    try:
        media_url = str(settings.MEDIA_URL)
        if CHECKS_ROUTES and media and media_url != "/" and "//" not in media_url:
            facts["lacks_upload_route"] = not sends_uploads(media_url)
            print("\nbaton-django " + json.dumps(facts), flush=True)
    finally:
        # An application may need its database to load. The first line then stands.
        os._exit(0)


def main() -> None:
    vars(importlib.import_module("django"))["setup"] = report
    module, sys.argv = sys.argv[1], ["manage.py", "check"]
    if module:
        importlib.import_module(module)
    runpy.run_path("manage.py", run_name="__main__")


main()
