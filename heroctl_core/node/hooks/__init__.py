"""Call the hooks of a service's extensions.

    extension_hooks.py   The thread that notices a restore or a change of the node's mode
    restore_hooks.py     Calling `after_restore` until it succeeds
    save_hooks.py        Calling `before_save` and `after_save` around a snapshot
    closing_save.py      The last call of `before_save`, when a sole node closes
    calls.py             Running one hook, and noticing that it hangs
    waits.py             Waiting for `open` to return, and for other threads

The other modules save and load the data of a `SnapshotHooks`. `state/saved_copy.py` defines the
rows of its copy, and `raft/datadir/data_marker.py` the file that each member keeps.

    snapshot_hooks.py    The class that a service passes to `open`
    data_rules.py        Deciding whether a member loads, saves or waits
    service_data.py      What snapshots, restores, `open` and `close` call
    data_thread.py       The thread of one extension, and its retries
    member_data.py       One load or save
    data_adapter.py      Calling `serialize` and `deserialize`
    sqlite/              The built-in hooks for a SQLite file
    file_record.py       Recording that the member has had data
    copy_writer.py       Writing the rows
    replaced_files.py    Keeping the data that a load replaces
"""
