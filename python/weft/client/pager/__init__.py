"""`start_pager`: a range of memory that the processes of several machines share."""
