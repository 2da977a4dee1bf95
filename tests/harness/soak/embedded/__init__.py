"""Age the README's program on small volumes. `scripts/soak --embedded` runs this package.

Three members run the program, with logging and monthly restore tests turned on. The state is 20 MB,
of which 1 MB is rewritten every day. Each member has the malloc arenas of a host with 64 cores, and
a volume of 384 MiB, which is too small for 30 snapshots. `scripts/test --long` runs 60 days.

calendar.py schedules rolling deploys, and damage to the backups that the members must report and
repair. At the end, once the last changes are uploaded, the members are killed and lose all disks.
They must recover every write by themselves, and run for another day. The operator's only command is
`heroctl key confirm`, after the setup and the recovery.

The last stage checks locks under a leader that stalls. It runs in real time, on a new cluster.
results.py has the requirements of all stages.
"""
