"""`weft run`: any program, unchanged, with more memory than this machine gives it.

Library mode is `preload_library.py`, `supervisor.py` and `supervision/`. Swap mode is:

    weft run (command.py) ── starts ──► swap_keeper.py ── starts ──► swap_file_server.py ── pages ──► lenders
       │ the program, in a control group        │ group, swap area, their removal

The kernel swaps the program's pages to a file that `swap_file_server` shows and lenders hold. Three processes, so that
whichever is killed, another one removes what was set up.
"""
