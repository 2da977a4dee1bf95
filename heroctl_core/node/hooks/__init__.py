"""Call the hooks of a service's extensions.

    extension_hooks.py   The thread that notices a restore or a change of the node's mode
    restore_hooks.py     Calling `after_restore` until it succeeds
    save_hooks.py        Calling `before_save` and `after_save` around a snapshot
    calls.py             Running one hook, and noticing that it hangs
    waits.py             Waiting for `open` to return, and for other threads

The other modules save and load the data of a `SnapshotHooks`. `state/saved_copy.py` defines the
rows of its copy, and `raft/datadir/data_marker.py` the file that each member keeps.

    data_rules.py        Deciding whether a member loads, saves or waits
    service_data.py      What snapshots, restores, `open` and `close` call
    data_thread.py       The thread of one extension, and its retries
    member_data.py       One load or save
    copy_writer.py       Writing the rows
    replaced_files.py    Keeping the data that a load replaces
"""
