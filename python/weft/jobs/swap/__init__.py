"""Swap mode of `weft run`.

    weft run (launch.py) ── starts ──► swap_keeper.py ── starts ──► swap_file_server.py ── pages ──► lenders
       │ the program, in a cgroup               │ cgroup, swap area, their removal

The kernel swaps the program's pages to a file that `swap_file_server` shows and lenders hold. Three processes, so that
whichever is killed, another one removes what was set up.
"""
