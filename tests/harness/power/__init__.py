"""Start the real product on each state that a power failure could leave on its disk.

A scenario runs real commands under strace. A model of the disk then keeps only what POSIX
promises, and builds the states. Each of them is written to the same directory, and must follow two
rules:

1. Once a command or call has reported success, its result survives.
2. At any earlier instant, the user has the old or the new state. The node starts, or prints a
   command that works.

On each state, the test starts the node, runs any `chown` command that the node prints, and repeats
the interrupted command. The system tier checks a seeded sample of the states, which includes the
worst one after each reported success. The thresholds of compaction are lowered.

| Module | Job |
|---|---|
| `recorder` | Runs commands under strace |
| `trace` | Parses the output of strace |
| `model` | Turns system calls into changes, and knows when each became durable |
| `states` | Chooses the changes that a power failure loses, and writes the result |
| `machine` | Runs commands and servers on the recorded directory |
| `service` | A service whose hooks save and load its own file |
| `scenarios` | The commands, and what each state must then hold |
"""
