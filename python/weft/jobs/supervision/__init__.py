"""The parts of `supervisor.py`: everything around a job's pager that no page fault waits for.

processes ── faults ──► the pager (Rust threads) ◄── pager_channel ──► Supervisor
                                                                         ├─ temporary_regions  remote memory
                                                                         ├─ cluster_link       the client, loaded late
                                                                         ├─ budget_keeper      local memory
                                                                         └─ summary, excess, watchdog
"""
