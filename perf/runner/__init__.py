"""What all benchmarks of tables share. A change of the method belongs here, and a new question belongs in ../cells.

run.py      one run: its common flags, its directory, its sides, its verdicts and its exit code
servers.py  the processes of each setup, and their rows
turns.py    alternating turns, deferred work and steal
loads.py    the programs that make the load, and timed commands
"""
