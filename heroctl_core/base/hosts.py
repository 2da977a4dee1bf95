"""Facts about the program that hosts the library, such as an application or development server."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from pathlib import Path


def find_interpreter() -> str:
    """Return the Python of this environment. Under uWSGI, `sys.executable` is the server."""
    if Path(sys.executable or "").name.startswith("python"):
        return sys.executable
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    directories = [f"{sys.prefix}/bin", f"{sys.base_prefix}/bin", *os.get_exec_path()]
    return shutil.which(name, path=os.pathsep.join(directories)) or sys.executable


def is_reloader_parent() -> bool:
    """Check whether this process only restarts a development server, and so never gets new code.

    Django's reloader is known from the start. Flask's is known once the application is loaded and
    the main thread has entered Werkzeug's `restart_with_reloader`.
    """
    if "django.utils.autoreload" in sys.modules and sys.argv[1:2] == ["runserver"]:
        return "--noreload" not in sys.argv and os.environ.get("RUN_MAIN") != "true"
    if "werkzeug._reloader" not in sys.modules:
        return False
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and frame.f_code.co_name != "restart_with_reloader":
        frame = frame.f_back
    return frame is not None
