"""The Raft consensus engine, built around pysyncobj.

Terms used in this package:

- Dump: a Raft snapshot, which replaces a prefix of the log. Elsewhere in HeroCtl, "snapshot" alone
  means a backup.
- Engine thread: the thread that runs the event loop of one node.
- Generation: one Raft history. Every offline restore or forced bootstrap starts a new one.
- Lineage: the list of generations that led to the current one.
- Row N: a numbered pysyncobj defect and its workaround in docs/explanation/pysyncobj.md.
"""
