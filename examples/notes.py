"""Append a line to a file of the dfs server that DFS_SERVER names, and print the file.

Usage: DFS_SERVER=HOST:PORT notes.py FILE LINE
"""

import sys

import dfs

_, name, line = sys.argv

# No other client can write the file until it is closed.
with dfs.open(name, "a") as notes:
    notes.write(line + "\n")

with dfs.open(name) as notes:
    sys.stdout.writelines(notes)
