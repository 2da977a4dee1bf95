"""Open a node with a key file, and kill the process before its n-th change to the file system.

Usage: key_adoption.py DATA_DIR KEY_FILE N. The exit status is 0 if there are fewer changes.
"""

import itertools
import os
import signal
import sys

from heroctl_core import ControlPlane

data_dir, key_file, fatal_step = sys.argv[1:]
steps = itertools.count(1)


def make_fatal(function):
    def call(*arguments, **options):
        if next(steps) == int(fatal_step):
            os.kill(os.getpid(), signal.SIGKILL)
        return function(*arguments, **options)

    return call


for name in ("fsync", "fdatasync", "replace", "link", "unlink"):
    setattr(os, name, make_fatal(getattr(os, name)))
with ControlPlane.open(data_dir=data_dir, key_file=key_file):
    os._exit(0)
