"""The benchmarks that ../run.py runs. A cell is one load on one table, and each file has the cells that answer one question.

A file says which setups, rows, loads and targets it needs, and leaves the method to ../runner. Each file defines:

parse(words)  returns the options of a command line
measure(run)  measures the cells, and prints their tables
BRIEF         the flags of short runs, which together reach every cell of the file
"""

from perf.cells import backups, clients, connections, imports, jobs, ledger, limits, ranges, tables, ycsb

BENCHMARKS = {
    "tables": tables,
    "ledger": ledger,
    "ranges": ranges,
    "backups": backups,
    "imports": imports,
    "jobs": jobs,
    "limits": limits,
    "connections": connections,
    "clients": clients,
    "ycsb": ycsb,
}
