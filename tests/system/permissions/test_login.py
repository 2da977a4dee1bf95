"""The caller's identity when operators work as root."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
from pathlib import Path
from heroctl_core.client.local_socket import get_login_name

Path("/proc/self/loginuid").write_text("1234")  # as pam_loginuid does
print(get_login_name())
"""


def test_login_name_is_original_user_under_sudo() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.stdout == "local:1234\n", done.stderr
