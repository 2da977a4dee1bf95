"""The rule that keeps one token from using all of a limit that it shares with others.

It applies to locks, lock waiters, and the connections of watches and long polls. Watchers and
metric series are stricter: as many must stay free as the token has, so one token gets half, and two
get a third each. A token's series are all those that it may write. The operator is exempt.
"""

from __future__ import annotations


def exceeds_share(own: int, free: int, limit: int) -> bool:
    """Return whether a token that has `own` units of `limit` may not take one of the `free` ones.

    It may take any of the first nine tenths. After that, as many must stay free as it would have.
    """
    return free - 1 < min(own + 1, limit // 10)
