"""Run automatic recovery (`cluster.recover`) in a node.

Start with `recovery/automatic/__init__.py`, which has the rules, defines the terms, and follows a
deploy through the files.

    runner.py             The thread that recovers an empty node
    handover.py           The extra steps of opening and closing a node
    start_mark.py         For how long the sign of life says that the node is still starting
    founder_check.py      How one of two overlapping first starts gives way
    sign_writer.py        The threads that store the sign of life, a cluster's heartbeat
    sign_destination.py   Storing that sign at one destination, and noticing a successor
    signing_member.py     What those threads need from the engine and the data directory
    forecast.py           Whether empty machines would recover if the cluster were lost now
    monitor.py            What keeps a node from recovering, for its alert
"""
