"""Call the hooks of a service's extensions.

extension_hooks.py   The thread that notices a restore or a change of the node's mode
restore_hooks.py     Calling `after_restore` until it succeeds
save_hooks.py        Calling `before_save` and `after_save` around a snapshot
calls.py             Running one hook, and noticing that it hangs
waits.py             Waiting for `open` to return, and for other threads
"""
